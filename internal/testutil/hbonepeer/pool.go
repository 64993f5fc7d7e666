package hbonepeer

import (
	"net"
	"slices"
	"sync"
)

// A Pool opens tunnels from one client to one waypoint, using as few
// connections as possible. It is safe for concurrent use.
type Pool struct {
	// Dial returns a new connection whose TLS handshake is complete.
	Dial func() (net.Conn, error)

	mu    sync.Mutex
	conns []*Conn
}

// Connect opens a tunnel and waits for the response, like [Conn.Connect]. It
// uses an existing connection that has capacity, or else dials a new one.
func (p *Pool) Connect(authority string, fields ...[2]string) (*Stream, error) {
	s, err := p.openStream(authority, fields)
	if err == nil {
		err = s.AwaitResponse()
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (p *Pool) openStream(authority string, fields [][2]string) (*Stream, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		if s, err := c.Open(authority, fields...); err == nil {
			return s, nil
		}
	}
	nc, err := p.Dial()
	if err != nil {
		return nil, err
	}
	c, err := NewClientConn(nc)
	if err != nil {
		return nil, err
	}
	p.conns = append(slices.DeleteFunc(p.conns, (*Conn).isClosed), c)
	return c.Open(authority, fields...)
}

// Close closes all connections in the pool. A later call to [Pool.Connect]
// dials a new connection.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		c.Close()
	}
	p.conns = nil
}
