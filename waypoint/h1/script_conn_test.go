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

// A scriptConn is the in-memory connection of a test script. It has only the
// capabilities of a TCP connection.
type scriptConn struct {
	runner *scriptRunner

	mu                sync.Mutex
	changed           sync.Cond
	in                []byte
	readErr, writeErr error
	writesLeft        int // writes that succeed before writeErr applies
	emptyReads        int // reads that return no bytes and no error
	closed            bool
	onReset           func(*message.ResetError)
}

var errConnBroken = errors.New("the wire is broken")

func newScriptConn(sc *scriptRunner) *scriptConn {
	c := &scriptConn{runner: sc}
	c.changed.L = &c.mu
	return c
}

func (c *scriptConn) update(f func(*scriptConn)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(c)
	c.changed.Broadcast()
}

// runPeerAction executes a test script line that starts with "*", which
// describes an action of the remote peer other than sending data.
func (c *scriptConn) runPeerAction(description string) {
	verb, arg, _ := strings.Cut(description, " ")
	switch verb {
	case "ends":
		c.update(func(c *scriptConn) { c.readErr = io.EOF })
	case "fails": // reads fail
		c.update(func(c *scriptConn) { c.readErr = errConnBroken })
	case "aborts": // a reset that only Read reports
		c.update(func(c *scriptConn) { c.readErr = &message.ResetError{Code: message.RefusedStream, Remote: true} })
	case "breaks": // writes fail after the given number
		c.update(func(c *scriptConn) { c.writeErr, c.writesLeft = errConnBroken, c.runner.parseInt(arg) })
	case "mends":
		c.update(func(c *scriptConn) { c.writeErr = nil })
	case "stutters":
		c.update(func(c *scriptConn) { c.emptyReads = c.runner.parseInt(arg) })
	case "resets", "vanishes": // received data can still be read
		c.mu.Lock()
		f := c.onReset
		c.mu.Unlock()
		if f != nil {
			f(&message.ResetError{Code: message.Cancel, Remote: verb == "resets", ConnLost: verb == "vanishes"})
		}
		c.update(func(c *scriptConn) { c.readErr, c.writeErr = errConnBroken, errConnBroken })
	default:
		c.runner.t.Fatal("unknown line ", description)
	}
}

// awaitLocked blocks until the connection has data or an error. The caller must
// hold c.mu.
func (c *scriptConn) awaitLocked() error {
	for ; ; c.changed.Wait() {
		switch {
		case c.closed:
			return io.ErrClosedPipe
		case len(c.in) > 0:
			return nil
		case c.readErr != nil:
			return c.readErr
		}
	}
}

func (c *scriptConn) Read(p []byte) (int, error) {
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

func (c *scriptConn) recordWrite(description string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return io.ErrClosedPipe
	case c.writeErr != nil && c.writesLeft == 0:
		return c.writeErr
	case c.writeErr != nil:
		c.writesLeft--
	}
	c.runner.recordOutput("< %s", description)
	return nil
}

func (c *scriptConn) Write(p []byte) (int, error) {
	if err := c.recordWrite(formatBytes(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (c *scriptConn) CloseWrite() error { return c.recordWrite("half-closed") }

func (c *scriptConn) Close() error {
	c.closeWith("closed")
	return nil
}

func (c *scriptConn) Reset(code message.ResetCode) { c.closeWith(fmt.Sprint("reset ", code)) }

func (c *scriptConn) closeWith(how string) {
	c.update(func(c *scriptConn) {
		if !c.closed {
			c.closed = true
			c.runner.recordOutput("< %s", how)
		}
	})
}

func (c *scriptConn) OnReset(f func(*message.ResetError)) {
	c.update(func(c *scriptConn) { c.onReset = f })
}

// A scriptTunnel is a scriptConn with the additional capabilities of an HTTP/2
// stream.
type scriptTunnel struct{ *scriptConn }

func (c scriptTunnel) Await() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.awaitLocked()
}

func (c scriptTunnel) Readable() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.in) > 0 || c.readErr != nil
}

func (c scriptTunnel) StopReading() bool {
	c.update(func(c *scriptConn) { c.in, c.readErr = nil, io.ErrClosedPipe })
	return true
}

// ReadBlock returns all received bytes as one block, or nil if they exceed
// limit.
func (c scriptTunnel) ReadBlock(limit int64) (b message.Block, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err = c.awaitLocked(); err == nil && int64(len(c.in)) <= limit {
		b, c.in = c.runner.newBlock(c.in), nil
	}
	return b, err
}

func (c scriptTunnel) WriteBlock(b message.Block) error {
	defer b.Free()
	return c.recordWrite("block " + formatBytes(b.Bytes()))
}

func (c scriptTunnel) WriteFramed(before, p []byte, b message.Block, after []byte) error {
	description := "framed "
	if b != nil {
		defer b.Free()
		description = "framed block "
	}
	return c.recordWrite(description + formatBytes(bytes.Join([][]byte{before, p, after}, nil)))
}

type scriptBlock struct {
	runner *scriptRunner
	data   []byte
}

func (sc *scriptRunner) newBlock(p []byte) message.Block {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.unfreedBlocks++
	return scriptBlock{sc, p}
}

func (b scriptBlock) Bytes() []byte { return b.data }

func (b scriptBlock) Free() {
	b.runner.mu.Lock()
	defer b.runner.mu.Unlock()
	b.runner.unfreedBlocks--
}
