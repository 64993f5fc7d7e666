package ztun

import (
	"errors"
	"io"
	"net"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
)

// tunnel is a stream as the connection that an application has of it.
type tunnelConn struct {
	*hbonepeer.Stream
	authority string
}

// Read takes a reset with NO_ERROR or CANCEL for an end, as ztunnel does.
func (t tunnelConn) Read(p []byte) (int, error) {
	n, err := t.Stream.Read(p)
	var reset *hbonepeer.ResetError
	if errors.As(err, &reset) && (reset.Code == http2.ErrCodeNo || reset.Code == http2.ErrCodeCancel) {
		err = io.EOF
	}
	return n, err
}

// Close is what ztunnel makes of an application that has gone: the end of our
// direction, and CANCEL if more comes for it.
func (t tunnelConn) Close() error {
	err := t.CloseWrite()
	go func() {
		if n, _ := t.Stream.Read(make([]byte, 1)); n > 0 {
			t.Reset(http2.ErrCodeCancel)
		}
	}()
	return err
}

func (t tunnelConn) LocalAddr() net.Addr  { return tunnelAddr("tunnel") }
func (t tunnelConn) RemoteAddr() net.Addr { return tunnelAddr(t.authority) }

// Deadlines are not kept: net/http's client has timers of its own.
func (t tunnelConn) SetDeadline(time.Time) error      { return nil }
func (t tunnelConn) SetReadDeadline(time.Time) error  { return nil }
func (t tunnelConn) SetWriteDeadline(time.Time) error { return nil }

type tunnelAddr string

func (tunnelAddr) Network() string  { return "hbone" }
func (a tunnelAddr) String() string { return string(a) }
