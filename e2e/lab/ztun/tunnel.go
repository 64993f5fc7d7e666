package ztun

import (
	"errors"
	"io"
	"net"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
)

// A tunnelConn adapts an HBONE stream to [net.Conn].
type tunnelConn struct {
	*hbonepeer.Stream
	authority string
}

// Read treats a reset with NO_ERROR or CANCEL as EOF, as ztunnel does.
func (t tunnelConn) Read(p []byte) (int, error) {
	n, err := t.Stream.Read(p)
	var reset *hbonepeer.ResetError
	if errors.As(err, &reset) && (reset.Code == http2.ErrCodeNo || reset.Code == http2.ErrCodeCancel) {
		err = io.EOF
	}
	return n, err
}

// Close half-closes the HBONE stream, and resets it with CANCEL if more data
// arrives. ztunnel does the same when an application closes its connection.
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

// SetDeadline does nothing, and neither do the other deadline methods. The
// net/http client has separate timers.
func (t tunnelConn) SetDeadline(time.Time) error      { return nil }
func (t tunnelConn) SetReadDeadline(time.Time) error  { return nil }
func (t tunnelConn) SetWriteDeadline(time.Time) error { return nil }

type tunnelAddr string

func (tunnelAddr) Network() string  { return "hbone" }
func (a tunnelAddr) String() string { return string(a) }
