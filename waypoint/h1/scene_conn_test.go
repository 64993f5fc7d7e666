package h1

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// A sceneConn is the in-memory connection of a scene. It has only the
// capabilities of a TCP connection.
type sceneConn struct {
	sc *scene

	mu            sync.Mutex
	changed       sync.Cond
	in            []byte
	inErr, outErr error
	writesLeft    int // writes that succeed before outErr applies
	emptyReads    int // reads that return no bytes and no error
	closed        bool
	onReset       func(*message.ResetError)
}

var errConnBroken = errors.New("the wire is broken")

func newSceneConn(sc *scene) *sceneConn {
	c := &sceneConn{sc: sc}
	c.changed.L = &c.mu
	return c
}

func (c *sceneConn) update(f func(*sceneConn)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(c)
	c.changed.Broadcast()
}

// runPeerAction performs the peer's action from a "*" line.
func (c *sceneConn) runPeerAction(description string) {
	verb, arg, _ := strings.Cut(description, " ")
	switch verb {
	case "ends":
		c.update(func(c *sceneConn) { c.inErr = io.EOF })
	case "fails": // reads fail
		c.update(func(c *sceneConn) { c.inErr = errConnBroken })
	case "aborts": // a reset that only Read reports
		c.update(func(c *sceneConn) { c.inErr = &message.ResetError{Code: message.RefusedStream, Remote: true} })
	case "breaks": // writes fail after the given number
		c.update(func(c *sceneConn) { c.outErr, c.writesLeft = errConnBroken, c.sc.parseInt(arg) })
	case "mends":
		c.update(func(c *sceneConn) { c.outErr = nil })
	case "stutters":
		c.update(func(c *sceneConn) { c.emptyReads = c.sc.parseInt(arg) })
	case "resets", "vanishes": // received data can still be read
		c.mu.Lock()
		f := c.onReset
		c.mu.Unlock()
		if f != nil {
			f(&message.ResetError{Code: message.Cancel, Remote: verb == "resets", ConnLost: verb == "vanishes"})
		}
		c.update(func(c *sceneConn) { c.inErr, c.outErr = errConnBroken, errConnBroken })
	default:
		c.sc.t.Fatal("unknown line ", description)
	}
}

// awaitLocked blocks until the connection has data or an error. The caller must
// hold c.mu.
func (c *sceneConn) awaitLocked() error {
	for ; ; c.changed.Wait() {
		switch {
		case c.closed:
			return io.ErrClosedPipe
		case len(c.in) > 0:
			return nil
		case c.inErr != nil:
			return c.inErr
		}
	}
}

func (c *sceneConn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.emptyReads > 0 {
		c.emptyReads--
		return 0, nil
	}
	err := c.awaitLocked()
	if err != nil {
		return 0, err
	}
	n := copy(p, c.in)
	c.in = c.in[n:]
	return n, nil
}

func (c *sceneConn) send(description string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return io.ErrClosedPipe
	case c.outErr != nil && c.writesLeft == 0:
		return c.outErr
	case c.outErr != nil:
		c.writesLeft--
	}
	c.sc.recordOutput("< %s", description)
	return nil
}

func (c *sceneConn) Write(p []byte) (int, error) {
	if err := c.send(formatBytes(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (c *sceneConn) CloseWrite() error { return c.send("half-closed") }

func (c *sceneConn) Close() error {
	c.closeWith("closed")
	return nil
}

func (c *sceneConn) Reset(code message.ResetCode) { c.closeWith(fmt.Sprint("reset ", code)) }

func (c *sceneConn) closeWith(how string) {
	c.update(func(c *sceneConn) {
		if !c.closed {
			c.closed = true
			c.sc.recordOutput("< %s", how)
		}
	})
}

func (c *sceneConn) OnReset(f func(*message.ResetError)) {
	c.update(func(c *sceneConn) { c.onReset = f })
}

// A sceneTunnel is a sceneConn with the additional capabilities of an HTTP/2
// stream.
type sceneTunnel struct{ *sceneConn }

func (c sceneTunnel) Await() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.awaitLocked()
}

func (c sceneTunnel) Readable() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.in) > 0 || c.inErr != nil
}

func (c sceneTunnel) StopReading() bool {
	c.update(func(c *sceneConn) { c.in, c.inErr = nil, io.ErrClosedPipe })
	return true
}

// ReadBlock returns all received bytes as one block, or nil if they exceed
// limit.
func (c sceneTunnel) ReadBlock(limit int64) (b message.Block, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err = c.awaitLocked(); err == nil && int64(len(c.in)) <= limit {
		b, c.in = c.sc.newBlock(c.in), nil
	}
	return b, err
}

func (c sceneTunnel) WriteBlock(b message.Block) error {
	defer b.Free()
	return c.send("block " + formatBytes(b.Bytes()))
}

func (c sceneTunnel) WriteFramed(before, p []byte, b message.Block, after []byte) error {
	description := "framed "
	if b != nil {
		defer b.Free()
		description = "framed block "
	}
	return c.send(description + formatBytes(bytes.Join([][]byte{before, p, after}, nil)))
}

type sceneBlock struct {
	sc   *scene
	data []byte
}

func (sc *scene) newBlock(p []byte) message.Block {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.unfreedBlocks++
	return sceneBlock{sc, p}
}

func (b sceneBlock) Bytes() []byte { return b.data }

func (b sceneBlock) Free() {
	b.sc.mu.Lock()
	defer b.sc.mu.Unlock()
	b.sc.unfreedBlocks--
}
