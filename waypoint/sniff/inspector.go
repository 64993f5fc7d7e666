package sniff

import (
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// ErrLate tells that the time for inspection is over and the client has said too little. The connection is as it was, and can go on.
var ErrTimeout = errors.New("timed out waiting for enough client data to detect the protocol")

// Opening is how a client begins a connection. It belongs to one goroutine.
type Inspector struct {
	conn     message.Conn
	deadline time.Time // no limit if zero
	buf      []byte
	parser   helloParser
}

// Open begins to look at a connection. within limits all waiting for the client together (xDS: listener_filters_timeout); 0: no limit.
func NewInspector(conn message.Conn, timeout time.Duration) *Inspector {
	o := &Inspector{conn: conn}
	o.SetTimeout(timeout)
	return o
}

// Extend begins a new limit.
func (o *Inspector) SetTimeout(timeout time.Duration) {
	o.deadline = time.Time{}
	if timeout > 0 {
		o.deadline = time.Now().Add(timeout)
	}
}

// Bytes are those that have been read off the connection; none if o is nil.
func (o *Inspector) Bytes() []byte {
	if o == nil {
		return nil
	}
	return o.buf
}

// Begin waits until the client has said something.
func (o *Inspector) WaitForData() error {
	if len(o.buf) > 0 {
		return nil
	}
	return o.readMore()
}

// firstRead is the first read's size: idle tunnels wait in it.
const firstReadSize = 64

// patient is a connection that can be waited for without an end to it.
type timedWaiter interface {
	// AwaitFor waits until Read would not block, and returns false after d.
	AwaitFor(d time.Duration) bool
}

// more reads on. It returns an error only if nothing came.
func (o *Inspector) readMore() error {
	if len(o.buf) == cap(o.buf) {
		grown := make([]byte, len(o.buf), max(firstReadSize, 4*cap(o.buf)))
		copy(grown, o.buf)
		o.buf = grown
	}
	if p, ok := o.conn.(timedWaiter); ok && !o.deadline.IsZero() && !p.AwaitFor(time.Until(o.deadline)) {
		return ErrTimeout
	}
	n, err := o.conn.Read(o.buf[len(o.buf):cap(o.buf)])
	o.buf = o.buf[:len(o.buf)+n]
	if n > 0 {
		return nil // an error comes again
	}
	return err
}
