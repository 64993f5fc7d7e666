package cluster

import (
	"context"
	"io"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A closedConn is a connection that the peer has already closed, as a peer does
// when it rejects the client's certificate.
type closedConn struct{}

func (closedConn) Read([]byte) (int, error)          { return 0, io.EOF }
func (closedConn) Write([]byte) (int, error)         { return 0, io.ErrClosedPipe }
func (closedConn) CloseWrite() error                 { return nil }
func (closedConn) Close() error                      { return nil }
func (closedConn) Reset(message.ResetCode)           {}
func (closedConn) OnReset(func(*message.ResetError)) {}

// TestPoolDropsImmediatelyClosedConnections verifies that a connection that
// ends before it is added to the pool does not stay there.
func TestPoolDropsImmediatelyClosedConnections(t *testing.T) {
	m := NewManager(Options{})
	defer m.Close()
	p := newPool(m)
	for range 2000 {
		s, _, err := p.openStream(context.Background(), "k",
			func(context.Context) (message.TransportConn, error) { return closedConn{}, nil },
			poolConfig{}, nil)
		if err == nil {
			s.Reset(message.Cancel)
		}
	}
	testutil.WaitFor(t, "the closed connections to leave the pool", func() bool { return p.NumConns() == 0 })
}
