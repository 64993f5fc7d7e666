package sniff

import (
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// ErrLate tells that the time for inspection is over and the client has said too little. The connection is as it was, and can go on.
var ErrLate = errors.New("timed out waiting for enough client data to detect the protocol")

// Opening is how a client begins a connection. It belongs to one goroutine.
type Opening struct {
	conn  message.Conn
	until time.Time // no limit if zero
	read  []byte
	hello helloReader
}

// Open begins to look at a connection. within limits all waiting for the client together (xDS: listener_filters_timeout); 0: no limit.
func Open(conn message.Conn, within time.Duration) *Opening {
	o := &Opening{conn: conn}
	o.Extend(within)
	return o
}

// Extend begins a new limit.
func (o *Opening) Extend(within time.Duration) {
	o.until = time.Time{}
	if within > 0 {
		o.until = time.Now().Add(within)
	}
}

// Bytes are those that have been read off the connection; none if o is nil.
func (o *Opening) Bytes() []byte {
	if o == nil {
		return nil
	}
	return o.read
}

// Begin waits until the client has said something.
func (o *Opening) Begin() error {
	if len(o.read) > 0 {
		return nil
	}
	return o.more()
}

// firstRead is the first read's size: idle tunnels wait in it.
const firstRead = 64

// patient is a connection that can be waited for without an end to it.
type patient interface {
	// AwaitFor waits until Read would not block, and returns false after d.
	AwaitFor(d time.Duration) bool
}

// more reads on. It returns an error only if nothing came.
func (o *Opening) more() error {
	if len(o.read) == cap(o.read) {
		grown := make([]byte, len(o.read), max(firstRead, 4*cap(o.read)))
		copy(grown, o.read)
		o.read = grown
	}
	if p, ok := o.conn.(patient); ok && !o.until.IsZero() && !p.AwaitFor(time.Until(o.until)) {
		return ErrLate
	}
	n, err := o.conn.Read(o.read[len(o.read):cap(o.read)])
	o.read = o.read[:len(o.read)+n]
	if n > 0 {
		return nil // an error comes again
	}
	return err
}
