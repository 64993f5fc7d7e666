package hbonepeer

import (
	"net"
	"slices"
	"sync"
)

// Pool opens the tunnels of one client to one waypoint, on as few connections as they fit on. Its methods may be called from any goroutine.
type Pool struct {
	// Dial makes a connection whose TLS handshake is done.
	Dial func() (net.Conn, error)

	mu    sync.Mutex
	conns []*Conn
}

// Connect opens a tunnel on a connection that takes one more, or else on a new one, and waits for its answer; see [Conn.Connect].
func (p *Pool) Connect(authority string, fields ...[2]string) (*Stream, error) {
	s, err := p.open(authority, fields)
	if err == nil {
		err = s.AwaitResponse()
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (p *Pool) open(authority string, fields [][2]string) (*Stream, error) {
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

// Close ends all connections. The next tunnel opens another one.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		c.Close()
	}
	p.conns = nil
}
