package load

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
)

// Entry is the client's side of HBONE for programs that know nothing of it: it carries each connection to a TCP port in a tunnel
// of its own, as a ztunnel does, and opens another HBONE connection when those that there are have no room.
type Forwarder struct {
	target   Target
	listener net.Listener
	serving  sync.WaitGroup

	mu        sync.Mutex
	conns     []*Conn
	tunnelErr error
}

// NewEntry listens on addr until Close.
func NewForwarder(addr string, t Target) (*Forwarder, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	e := &Forwarder{target: t, listener: l}
	e.serving.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return // closed
			}
			e.serving.Go(func() { e.forward(c) })
		}
	})
	return e, nil
}

// Addr is the address that it listens on.
func (e *Forwarder) Addr() string { return e.listener.Addr().String() }

// Close ends it, with all connections.
func (e *Forwarder) Close() {
	_ = e.listener.Close() // nothing else can be done
	e.mu.Lock()
	conns := e.conns
	e.mu.Unlock()
	CloseAll(conns)
	e.serving.Wait()
}

// Err is the first connection that could not be carried; nil if there was none.
func (e *Forwarder) Err() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.tunnelErr
}

func (e *Forwarder) forward(c net.Conn) {
	t, err := e.openTunnel()
	if err != nil {
		_ = c.Close() // its client sees the end
		e.mu.Lock()
		e.tunnelErr = errors.Join(e.tunnelErr, err)
		e.mu.Unlock()
		return
	}
	var up sync.WaitGroup
	up.Go(func() {
		_, _ = io.Copy(t.stream, c) // the client ends when it likes
		_ = t.stream.CloseWrite(nil)
	})
	_, _ = io.Copy(struct{ io.Writer }{c}, t.stream) // as above; without the wrapper c would read for itself, by buffers of its own
	_ = c.Close()
	up.Wait()
	t.Reset() // what is not ended yet
}

// tunnel opens one on a connection that has room.
func (e *Forwarder) openTunnel() (*Tunnel, error) {
	e.mu.Lock()
	defer e.mu.Unlock() // also while it dials: others may find room there
	for _, c := range e.conns {
		if c.h2.CanOpen() {
			return c.OpenTunnel()
		}
	}
	c, err := Dial(context.Background(), e.target)
	if err != nil {
		return nil, err
	}
	e.conns = append(e.conns, c)
	return c.OpenTunnel()
}
