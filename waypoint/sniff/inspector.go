package sniff

import (
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// ErrTimeout means that the inspection timeout expired before the client sent
// enough data. The connection is still usable.
var ErrTimeout = errors.New("timed out waiting for enough client data to detect the protocol")

// An Inspector reads and retains the first bytes of a connection, to detect its
// protocol and TLS server name. It is not safe for concurrent use.
type Inspector struct {
	conn        message.TransportConn
	deadline    time.Time // zero for no limit
	buf         []byte
	helloParser helloParser
}

// NewInspector returns an Inspector for conn. timeout limits the total time
// spent waiting for the client (listener_filters_timeout), and 0 means no
// limit.
func NewInspector(conn message.TransportConn, timeout time.Duration) *Inspector {
	in := &Inspector{conn: conn}
	in.SetTimeout(timeout)
	return in
}

// SetTimeout sets the inspection deadline to the current time plus timeout.
// Zero means no limit.
func (in *Inspector) SetTimeout(timeout time.Duration) {
	in.deadline = time.Time{}
	if timeout > 0 {
		in.deadline = time.Now().Add(timeout)
	}
}

// BufferedBytes returns the initial bytes that the Inspector has read from the
// connection to detect its protocol. It returns nil if in is nil.
func (in *Inspector) BufferedBytes() []byte {
	if in == nil {
		return nil
	}
	return in.buf
}

// WaitForData blocks until at least one byte has been read from the client.
func (in *Inspector) WaitForData() error {
	if len(in.buf) > 0 {
		return nil
	}
	return in.readMore()
}

// firstReadSize is the size of the first read from a tunnel. It is small
// because idle tunnels block in that read.
const firstReadSize = 64

// A timeoutWaitingConn is a connection that can wait for data with a timeout,
// and stays usable if the timeout expires.
type timeoutWaitingConn interface {
	// WaitReadableWithTimeout waits until Read would not block, and returns
	// false after d.
	WaitReadableWithTimeout(d time.Duration) bool
}

// readMore reads more bytes from the connection. It returns an error only if it
// read none.
func (in *Inspector) readMore() error {
	if len(in.buf) == cap(in.buf) {
		grown := make([]byte, len(in.buf), max(firstReadSize, 4*cap(in.buf)))
		copy(grown, in.buf)
		in.buf = grown
	}
	p, ok := in.conn.(timeoutWaitingConn)
	if ok && !in.deadline.IsZero() && !p.WaitReadableWithTimeout(time.Until(in.deadline)) {
		return ErrTimeout
	}
	n, err := in.conn.Read(in.buf[len(in.buf):cap(in.buf)])
	in.buf = in.buf[:len(in.buf)+n]
	if n > 0 {
		return nil // the next Read repeats any error
	}
	return err
}
