package faults

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// These are the faults that can occur while the waypoint waits for a peer.
const (
	faultRefused      = "refused" // no listener on the port
	faultReset        = "reset"   // the connection is reset
	faultClose        = "end"     // the connection is closed gracefully
	faultUnresponsive = "silence" // the connection is open but sends nothing
	faultSlow         = "slow"    // data arrives in small, delayed chunks
	faultGarbageData  = "garbage" // unexpected bytes arrive
)

var allFaults = []string{faultRefused, faultReset, faultClose, faultUnresponsive, faultSlow, faultGarbageData}

// A faultInjectionPhase is the point in a connection's life at which a fault
// occurs.
type faultInjectionPhase int

const (
	// faultOnConnect applies the fault as soon as a connection is opened.
	// Existing connections are closed.
	faultOnConnect  faultInjectionPhase = iota
	faultOnNextData                     // with the next bytes for the waypoint
	faultMidBody                        // after bytesRelayedBeforeBodyFault bytes
)

// bytesRelayedBeforeBodyFault is the number of bytes that are relayed before a
// faultMidBody fault occurs.
const bytesRelayedBeforeBodyFault = 8 << 10

// A faultRelay is a TCP relay between the waypoint and one of its peers. It is
// transparent to both sides until a fault is started.
type faultRelay struct {
	addr       string                   // listen address
	dialTarget func() (net.Conn, error) // connects to the relay's target
	// sitsBetweenClientAndWaypoint is true if the relay's target is the
	// waypoint rather than a peer. Faults then affect the data that a client
	// sends.
	sitsBetweenClientAndWaypoint atomic.Bool

	mu sync.Mutex
	// listener is a tcpListener, a fullBacklogListener, or nil if the relay is
	// not listening.
	listener io.Closer
	fault    *activeFault
	conns    map[*relayedConn]bool
	wg       sync.WaitGroup
}

type activeFault struct {
	kind       string
	timing     faultInjectionPhase
	faultEnded chan struct{}
}

// A relayedConn is one connection through a faultRelay.
type relayedConn struct {
	waypointConn, peerConn net.Conn
	blackholed             atomic.Bool
}

func (c *relayedConn) close() {
	_ = c.waypointConn.Close() // the connection may already be closed
	if c.peerConn != nil {
		_ = c.peerConn.Close() // the connection may already be closed
	}
}

func newRelay(addr string, to func() (net.Conn, error)) (*faultRelay, error) {
	r := &faultRelay{addr: addr, dialTarget: to, conns: map[*relayedConn]bool{}}
	return r, r.startListening()
}

// tcpDialer returns a relay dial function that connects to address.
func tcpDialer(address string) func() (net.Conn, error) {
	return func() (net.Conn, error) { return net.DialTimeout("tcp", address, 5*time.Second) }
}

func (r *faultRelay) startListening() error {
	l, err := net.Listen("tcp", r.addr)
	if err != nil {
		return err
	}
	r.mu.Lock()
	r.listener = tcpListener{l.(*net.TCPListener)}
	r.addr = l.Addr().String()
	r.mu.Unlock()
	r.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return // the listener is closed
			}
			r.wg.Go(func() { r.serve(c) })
		}
	})
	return nil
}

func (r *faultRelay) close() {
	r.mu.Lock()
	if r.listener != nil {
		_ = r.listener.Close() // the error is irrelevant
	}
	r.listener = nil
	for c := range r.conns {
		c.close()
	}
	r.mu.Unlock()
	r.wg.Wait()
}

// startFault injects a fault with the given timing until endFault is called.
func (r *faultRelay) startFault(fault string, at faultInjectionPhase) error {
	r.mu.Lock()
	r.fault = &activeFault{fault, at, make(chan struct{})}
	r.mu.Unlock()
	if at != faultOnConnect {
		return nil
	}
	if fault != faultRefused && (fault != faultUnresponsive || r.sitsBetweenClientAndWaypoint.Load()) {
		r.closeConns()
		return nil
	}
	r.close()
	if fault == faultRefused {
		return nil
	}
	deaf, err := listenWithFullBacklog(r.addr)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listener = deaf
	return nil
}

// blackholeConns makes the existing connections permanently drop the data for
// the waypoint, as if the peer's host had disappeared. New connections are not
// affected.
func (r *faultRelay) blackholeConns() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		c.blackholed.Store(true)
	}
}

func (r *faultRelay) closeConns() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		c.close()
	}
}

// endFault ends the current fault. Connections that the fault was applied to do
// not recover.
func (r *faultRelay) endFault() error {
	r.mu.Lock()
	f := r.fault
	r.fault = nil
	reopen := f != nil && f.timing == faultOnConnect &&
		(f.kind == faultRefused || (f.kind == faultUnresponsive && !r.sitsBetweenClientAndWaypoint.Load()))
	r.mu.Unlock()
	if f != nil {
		close(f.faultEnded)
	}
	if !reopen {
		return nil
	}
	r.close()
	return r.startListening()
}

func (r *faultRelay) currentFault() *activeFault {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.fault
}

// serve relays one accepted connection.
func (r *faultRelay) serve(accepted net.Conn) {
	c := &relayedConn{waypointConn: accepted}
	defer c.close()
	dialed, err := r.dialTarget()
	if err != nil {
		return // the target is unreachable too
	}
	if c.peerConn = dialed; r.sitsBetweenClientAndWaypoint.Load() {
		c.waypointConn = dialed
		c.peerConn = accepted
	}
	r.mu.Lock()
	if r.listener == nil {
		// The relay was closed during the dial, and is waiting for this call.
		r.mu.Unlock()
		return
	}
	r.conns[c] = true
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		delete(r.conns, c)
		r.mu.Unlock()
	}()
	done := make(chan struct{})
	go func() {
		defer close(done)
		copyAndClose(c.peerConn, c.waypointConn)
	}()
	if f := r.currentFault(); f != nil && f.timing == faultOnConnect && f.kind != faultSlow {
		f.apply(c.waypointConn)
	} else {
		r.copyToWaypoint(c)
	}
	<-done
}

// copyAndClose copies data in one direction and then propagates the half-close
// or reset.
func copyAndClose(to, from net.Conn) {
	if _, err := io.Copy(to, from); errors.Is(err, unix.ECONNRESET) {
		_ = to.(*net.TCPConn).SetLinger(0) // propagate the reset
		_ = to.Close()
		return
	}
	_ = to.(*net.TCPConn).CloseWrite() // the peer may have disconnected
}

// copyToWaypoint copies the peer's data to the waypoint, and applies the
// current fault when it is due.
func (r *faultRelay) copyToWaypoint(c *relayedConn) {
	var seen *activeFault
	passed, b := 0, make([]byte, 16<<10)
	for {
		n, err := c.peerConn.Read(b)
		if f := r.currentFault(); f != seen {
			seen = f
			passed = 0
		}
		passed += n
		t := seen
		switch {
		case n == 0, c.blackholed.Load():
		case t != nil && t.kind == faultSlow:
			err = errors.Join(err, writeSlowly(c.waypointConn, b[:n]))
		case t != nil &&
			(t.timing == faultOnNextData || (t.timing == faultMidBody && passed > bytesRelayedBeforeBodyFault)):
			before := 0
			if t.timing == faultMidBody {
				before = max(n-(passed-bytesRelayedBeforeBodyFault), 0)
			}
			_, _ = c.waypointConn.Write(b[:before]) // the waypoint may have disconnected
			t.apply(c.waypointConn)
			return
		default:
			_, failed := c.waypointConn.Write(b[:n])
			err = errors.Join(err, failed)
		}
		if err != nil {
			_ = c.waypointConn.(*net.TCPConn).CloseWrite() // the waypoint may have disconnected
			return
		}
	}
}

// writeSlowly writes b to c at 1 KiB every 20 ms.
func writeSlowly(c net.Conn, b []byte) error {
	for len(b) > 0 {
		n, err := c.Write(b[:min(len(b), 1<<10)])
		if err != nil {
			return err
		}
		b = b[n:]
		time.Sleep(20 * time.Millisecond)
	}
	return nil
}

// apply injects the fault into c, a connection to the waypoint, instead of
// delivering the peer's data. For example, it resets the connection or writes
// garbage.
func (f *activeFault) apply(c net.Conn) {
	switch f.kind {
	case faultClose:
		_ = c.(*net.TCPConn).CloseWrite() // the waypoint may have disconnected
		return
	case faultGarbageData:
		// Send more than one TLS record's worth, or a reader in the middle of a
		// record would wait for the rest. The waypoint may close before the
		// end.
		_, _ = c.Write(bytes.Repeat([]byte{0x15, 0xff, '\n'}, 10<<10))
		fallthrough
	case faultUnresponsive:
		<-f.faultEnded
	}
	_ = c.(*net.TCPConn).SetLinger(0)
	_ = c.Close()
}

// A tcpListener is a listener whose address is free as soon as Close returns.
type tcpListener struct{ *net.TCPListener }

func (l tcpListener) Close() error {
	raw, err := l.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { stopListening(int(fd)) })
	}
	return errors.Join(err, l.TCPListener.Close())
}

// stopListening shuts down a listening socket. Closing it is not enough: if a
// parallel test starts a process, the child keeps a copy of the socket open
// between fork and exec.
func stopListening(fd int) {
	_ = unix.Shutdown(fd, unix.SHUT_RDWR) // fails if the socket is not listening
}

// A fullBacklogListener is a listening socket whose accept queue is full. The
// kernel ignores new connection attempts, as if the host had disappeared.
type fullBacklogListener struct {
	fd                 int
	backlogFillerConns []net.Conn
}

func listenWithFullBacklog(addr string) (*fullBacklogListener, error) {
	at, err := net.ResolveTCPAddr("tcp4", addr)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	l := &fullBacklogListener{fd: fd}
	to := &unix.SockaddrInet4{Port: at.Port, Addr: [4]byte(at.IP.To4())}
	err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, to),
		unix.Listen(fd, 0))
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	for range 10 {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		cancel()
		if err != nil {
			return l, nil //nolint:nilerr // the accept queue is full
		}
		l.backlogFillerConns = append(l.backlogFillerConns, c)
	}
	return nil, errors.Join(fmt.Errorf("%s still accepts connections, want a full accept queue", addr), l.Close())
}

func (l *fullBacklogListener) Close() error {
	for _, c := range l.backlogFillerConns {
		_ = c.Close() // the connection was never used
	}
	stopListening(l.fd)
	return unix.Close(l.fd)
}
