package faults

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestRelayStopsListeningDespiteCopiedSocket holds a copy of the relay's socket,
// as a child process of a parallel test does between fork and exec.
func TestRelayStopsListeningDespiteCopiedSocket(t *testing.T) {
	for _, fault := range []string{faultRefused, faultUnresponsive} {
		t.Run(fault, func(t *testing.T) {
			r, err := newRelay(portalloc.ClaimLoopbackAddress(t), tcpDialer(startServer(t, serveEcho)))
			testutil.NoError(t, err)
			t.Cleanup(r.close)
			raw, err := r.listener.(syscall.Conn).SyscallConn()
			testutil.NoError(t, err)
			testutil.NoError(t, raw.Control(func(fd uintptr) { holdCopy(t, int(fd)) }))

			testutil.NoError(t, r.startFault(fault, faultOnConnect))
			if l, ok := r.listener.(*fullBacklogListener); ok {
				holdCopy(t, l.fd)
			} else if _, err := net.Dial("tcp", r.addr); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("Dial() during the fault returned %v, want connection refused", err)
			}
			testutil.NoError(t, r.endFault())
		})
	}
}

func TestRelayCloseDuringDial(t *testing.T) {
	dial := tcpDialer(startServer(t, serveEcho))
	dialing := make(chan struct{})
	resume := make(chan struct{})
	r, err := newRelay(portalloc.ClaimLoopbackAddress(t), func() (net.Conn, error) {
		close(dialing)
		<-resume
		return dial()
	})
	testutil.NoError(t, err)
	c, err := net.Dial("tcp", r.addr)
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })

	<-dialing
	go r.close()
	testutil.WaitFor(t, "the relay to stop listening", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.listener == nil
	})
	close(resume)

	testutil.NoError(t, c.SetReadDeadline(time.Now().Add(10*time.Second)))
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("Read() after the relay closed returned %v, want EOF", err)
	}
}

// holdCopy keeps a duplicate of fd open until the test ends.
func holdCopy(t *testing.T, fd int) {
	t.Helper()
	dup, err := syscall.Dup(fd)
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = syscall.Close(dup) })
}
