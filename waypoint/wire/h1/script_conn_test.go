package h1

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A scriptConn is the in-memory connection of a test script. It has only the
// capabilities of a TCP connection.
type scriptConn struct {
	runner *scriptRunner

	mu                sync.Mutex
	stateChanged      sync.Cond
	unreadInput       []byte
	readErr, writeErr error
	writesBeforeError int // writes that succeed before writeErr applies
	pendingEmptyReads int // reads that return no bytes and no error
	closed            bool
	onReset           func(*message.ResetError)
}

var errConnBroken = errors.New("the wire is broken")

func newScriptConn(sc *scriptRunner) *scriptConn {
	c := &scriptConn{runner: sc}
	c.stateChanged.L = &c.mu
	return c
}

func (c *scriptConn) mutateAndWakeWaiters(f func(*scriptConn)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(c)
	c.stateChanged.Broadcast()
}

// runPeerAction executes a test script line that starts with "*", which
// describes an action of the remote peer other than sending data.
func (c *scriptConn) runPeerAction(description string) {
	verb, arg, _ := strings.Cut(description, " ")
	switch verb {
	case "ends":
		c.mutateAndWakeWaiters(func(c *scriptConn) { c.readErr = io.EOF })
	case "fails": // reads fail
		c.mutateAndWakeWaiters(func(c *scriptConn) { c.readErr = errConnBroken })
	case "aborts": // a reset that only Read reports
		c.mutateAndWakeWaiters(func(c *scriptConn) {
			c.readErr = &message.ResetError{Code: message.RefusedStream, ResetByPeer: true}
		})
	case "breaks": // writes fail after the given number
		c.mutateAndWakeWaiters(func(c *scriptConn) {
			c.writeErr = errConnBroken
			c.writesBeforeError = c.runner.parseInt(arg)
		})
	case "mends":
		c.mutateAndWakeWaiters(func(c *scriptConn) { c.writeErr = nil })
	case "stutters":
		c.mutateAndWakeWaiters(func(c *scriptConn) { c.pendingEmptyReads = c.runner.parseInt(arg) })
	case "resets", "vanishes": // received data can still be read
		c.mu.Lock()
		f := c.onReset
		c.mu.Unlock()
		if f != nil {
			f(&message.ResetError{Code: message.Cancel, ResetByPeer: verb == "resets", ConnLost: verb == "vanishes"})
		}
		c.mutateAndWakeWaiters(func(c *scriptConn) {
			c.readErr = errConnBroken
			c.writeErr = errConnBroken
		})
	default:
		c.runner.t.Fatal("unknown line ", description)
	}
}

// awaitInputLocked blocks until the connection has data or an error. The caller
// must hold c.mu.
func (c *scriptConn) awaitInputLocked() error {
	for ; ; c.stateChanged.Wait() {
		switch {
		case c.closed:
			return io.ErrClosedPipe
		case len(c.unreadInput) > 0:
			return nil
		case c.readErr != nil:
			return c.readErr
		}
	}
}

func (c *scriptConn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pendingEmptyReads > 0 {
		c.pendingEmptyReads--
		return 0, nil
	}
	err := c.awaitInputLocked()
	if err != nil {
		return 0, err
	}
	n := copy(p, c.unreadInput)
	c.unreadInput = c.unreadInput[n:]
	return n, nil
}

func (c *scriptConn) recordWrite(description string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return io.ErrClosedPipe
	case c.writeErr != nil && c.writesBeforeError == 0:
		return c.writeErr
	case c.writeErr != nil:
		c.writesBeforeError--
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
	c.mutateAndWakeWaiters(func(c *scriptConn) {
		if !c.closed {
			c.closed = true
			c.runner.recordOutput("< %s", how)
		}
	})
}

func (c *scriptConn) OnReset(f func(*message.ResetError)) {
	c.mutateAndWakeWaiters(func(c *scriptConn) { c.onReset = f })
}

// A fakeZeroCopyTunnel is a scriptConn with the additional capabilities of an
// HTTP/2 stream.
type fakeZeroCopyTunnel struct{ *scriptConn }

func (c fakeZeroCopyTunnel) WaitReadable() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.awaitInputLocked()
}

func (c fakeZeroCopyTunnel) CanReadWithoutBlocking() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.unreadInput) > 0 || c.readErr != nil
}

func (c fakeZeroCopyTunnel) StopReading() bool {
	c.mutateAndWakeWaiters(func(c *scriptConn) {
		c.unreadInput = nil
		c.readErr = io.ErrClosedPipe
	})
	return true
}

// ReadBlock returns all received bytes in one zero-copy buffer, or nil if there
// are more than limit bytes.
func (c fakeZeroCopyTunnel) ReadBlock(limit int64) (b message.Block, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err = c.awaitInputLocked(); err == nil && int64(len(c.unreadInput)) <= limit {
		b = c.runner.newZeroCopyBuffer(c.unreadInput)
		c.unreadInput = nil
	}
	return b, err
}

func (c fakeZeroCopyTunnel) WriteBlock(b message.Block) error {
	defer b.Free()
	return c.recordWrite("block " + formatBytes(b.Bytes()))
}

func (c fakeZeroCopyTunnel) WriteFramed(before, p []byte, b message.Block, after []byte) error {
	description := "framed "
	if b != nil {
		defer b.Free()
		description = "framed block "
	}
	return c.recordWrite(description + formatBytes(bytes.Join([][]byte{before, p, after}, nil)))
}

type scriptZeroCopyBuffer struct {
	runner *scriptRunner
	data   []byte
}

func (sc *scriptRunner) newZeroCopyBuffer(p []byte) message.Block {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.unfreedBufferCount++
	return scriptZeroCopyBuffer{sc, p}
}

func (b scriptZeroCopyBuffer) Bytes() []byte { return b.data }

func (b scriptZeroCopyBuffer) Free() {
	b.runner.mu.Lock()
	defer b.runner.mu.Unlock()
	b.runner.unfreedBufferCount--
}
