package load

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
)

// A Forwarder is an HBONE client for programs that do not support HBONE. Like
// ztunnel, it accepts TCP connections and carries each in a separate tunnel. It
// opens another HBONE connection when the existing ones are at their stream
// limit.
type Forwarder struct {
	target     Target
	listener   net.Listener
	goroutines sync.WaitGroup

	mu            sync.Mutex
	conns         []*HBONEConn
	tunnelOpenErr error
}

// NewForwarder returns a Forwarder that listens on addr and opens tunnels to t
// until it is closed.
func NewForwarder(addr string, t Target) (*Forwarder, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	f := &Forwarder{target: t, listener: l}
	f.goroutines.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return // the listener was closed
			}
			f.goroutines.Go(func() { f.forward(c) })
		}
	})
	return f, nil
}

// Addr returns the address that the forwarder listens on.
func (f *Forwarder) Addr() string { return f.listener.Addr().String() }

// Close stops the forwarder and closes all of its connections.
func (f *Forwarder) Close() {
	_ = f.listener.Close()
	f.mu.Lock()
	conns := f.conns
	f.mu.Unlock()
	CloseAll(conns)
	f.goroutines.Wait()
}

// Err returns the errors from all tunnels that could not be opened, or nil if
// there were none.
func (f *Forwarder) Err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.tunnelOpenErr
}

func (f *Forwarder) forward(c net.Conn) {
	t, err := f.openTunnel()
	if err != nil {
		_ = c.Close() // the client sees EOF
		f.mu.Lock()
		f.tunnelOpenErr = errors.Join(f.tunnelOpenErr, err)
		f.mu.Unlock()
		return
	}
	var up sync.WaitGroup
	up.Go(func() {
		_, _ = io.Copy(t.connectStream, c) // the client may close at any time
		_ = t.connectStream.CloseWrite(nil)
	})
	// The client may close at any time. The wrapper hides c's ReadFrom method,
	// which would use separate buffers.
	_, _ = io.Copy(struct{ io.Writer }{c}, t.connectStream)
	_ = c.Close()
	up.Wait()
	t.Reset() // abort the stream if it is still open
}

// openTunnel opens a tunnel on a connection that has capacity, and dials a new
// connection if none has.
func (f *Forwarder) openTunnel() (*Tunnel, error) {
	f.mu.Lock()
	defer f.mu.Unlock() // held while dialing, to share the result
	for _, c := range f.conns {
		if c.h2Conn.CanOpenStream() {
			return c.OpenTunnel()
		}
	}
	c, err := Dial(context.Background(), f.target)
	if err != nil {
		return nil, err
	}
	f.conns = append(f.conns, c)
	return c.OpenTunnel()
}
