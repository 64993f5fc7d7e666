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

// What can happen where the waypoint waits for somebody.
const (
	faultRefused = "refused" // nobody listens
	faultReset   = "reset"   // the connection is reset
	faultClose   = "end"     // it is closed in order
	faultSilence = "silence" // it stays, and nothing comes
	faultSlow    = "slow"    // everything comes, in small pieces with pauses
	faultGarbage = "garbage" // something else comes than is waited for
)

var allFaults = []string{faultRefused, faultReset, faultClose, faultSilence, faultSlow, faultGarbage}

// moment is when a fault strikes a connection.
type faultTiming int

const (
	onConnect  faultTiming = iota // as soon as it is there; those that were there before are closed
	onNextData                    // with the next bytes for the waypoint
	midBody                       // when some kilobytes have passed
)

// amid is how many bytes pass before a fault within an answer.
const midBodyOffset = 8 << 10

// relay stands where somebody is whom the waypoint speaks to, and leads each connection to them. Until there is trouble, neither side notices it.
type faultRelay struct {
	addr string                   // where it listens
	dial func() (net.Conn, error) // who is behind it
	// client tells that the waypoint is behind it, not before it: the fault strikes what a client says.
	frontsWaypoint bool

	mu       sync.Mutex
	listener io.Closer // a listener, or a deaf one; nil: nobody listens
	fault    *activeFault
	conns    map[*relayedConn]bool
	wg       sync.WaitGroup
}

type activeFault struct {
	kind   string
	timing faultTiming
	ended  chan struct{}
}

// link is a connection through a relay.
type relayedConn struct {
	waypoint, peer net.Conn
	blackholed     atomic.Bool
}

func (l *relayedConn) close() {
	_ = l.waypoint.Close() // either side may have gone
	if l.peer != nil {
		_ = l.peer.Close() // likewise
	}
}

func newRelay(addr string, to func() (net.Conn, error)) (*faultRelay, error) {
	r := &faultRelay{addr: addr, dial: to, conns: map[*relayedConn]bool{}}
	return r, r.open()
}

// toAddress is for relays whose other side listens.
func tcpDialer(address string) func() (net.Conn, error) {
	return func() (net.Conn, error) { return net.DialTimeout("tcp", address, 5*time.Second) }
}

func (r *faultRelay) open() error {
	l, err := net.Listen("tcp", r.addr)
	if err != nil {
		return err
	}
	r.mu.Lock()
	r.listener, r.addr = l, l.Addr().String()
	r.mu.Unlock()
	r.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return // it is closed
			}
			r.wg.Go(func() { r.serve(c) })
		}
	})
	return nil
}

func (r *faultRelay) close() {
	r.mu.Lock()
	if r.listener != nil {
		_ = r.listener.Close() // nothing hangs on it
	}
	r.listener = nil
	for l := range r.conns {
		l.close()
	}
	r.mu.Unlock()
	r.wg.Wait()
}

// begin makes trouble of a kind, from now on until over is called.
func (r *faultRelay) startFault(fault string, at faultTiming) error {
	r.mu.Lock()
	r.fault = &activeFault{fault, at, make(chan struct{})}
	r.mu.Unlock()
	if at != onConnect {
		return nil
	}
	if fault != faultRefused && (fault != faultSilence || r.frontsWaypoint) {
		r.closeConns()
		return nil
	}
	r.close()
	if fault == faultRefused {
		return nil
	}
	deaf, err := listenWithFullBacklog(r.addr)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listener = deaf
	return err
}

// strand makes the connections that there are silent for good, as if the host behind them had gone. New ones are led to another.
func (r *faultRelay) blackholeConns() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for l := range r.conns {
		l.blackholed.Store(true)
	}
}

func (r *faultRelay) closeConns() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for l := range r.conns {
		l.close()
	}
}

// over ends the trouble. Connections that it has struck are gone.
func (r *faultRelay) endFault() error {
	r.mu.Lock()
	t := r.fault
	r.fault = nil
	reopen := t != nil && t.timing == onConnect &&
		(t.kind == faultRefused || t.kind == faultSilence && !r.frontsWaypoint)
	r.mu.Unlock()
	if t != nil {
		close(t.ended)
	}
	if !reopen {
		return nil
	}
	r.close()
	return r.open()
}

func (r *faultRelay) currentFault() *activeFault {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.fault
}

// serve carries one connection.
func (r *faultRelay) serve(accepted net.Conn) {
	l := &relayedConn{waypoint: accepted}
	defer l.close()
	dialed, err := r.dial()
	if err != nil {
		return // whoever is there has gone, too
	}
	if l.peer = dialed; r.frontsWaypoint {
		l.waypoint, l.peer = dialed, accepted
	}
	r.mu.Lock()
	r.conns[l] = true
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		delete(r.conns, l)
		r.mu.Unlock()
	}()
	done := make(chan struct{})
	go func() {
		defer close(done)
		copyAndClose(l.peer, l.waypoint)
	}()
	if t := r.currentFault(); t != nil && t.timing == onConnect && t.kind != faultSlow {
		t.apply(l.waypoint)
	} else {
		r.copyToWaypoint(l)
	}
	<-done
}

// pass copies one way, with the end.
func copyAndClose(to, from net.Conn) {
	if _, err := io.Copy(to, from); errors.Is(err, unix.ECONNRESET) {
		_ = to.(*net.TCPConn).SetLinger(0) // so that it is a reset on the other side, too
		_ = to.Close()
		return
	}
	_ = to.(*net.TCPConn).CloseWrite() // it may have gone
}

// carry copies what the other side says to the waypoint, until trouble strikes.
func (r *faultRelay) copyToWaypoint(l *relayedConn) {
	var seen *activeFault
	passed, b := 0, make([]byte, 16<<10)
	for {
		n, err := l.peer.Read(b)
		if t := r.currentFault(); t != seen {
			seen, passed = t, 0
		}
		passed += n
		switch t := seen; {
		case n == 0, l.blackholed.Load():
		case t != nil && t.kind == faultSlow:
			err = errors.Join(err, writeSlowly(l.waypoint, b[:n]))
		case t != nil && (t.timing == onNextData || t.timing == midBody && passed > midBodyOffset):
			before := 0
			if t.timing == midBody {
				before = max(n-(passed-midBodyOffset), 0)
			}
			_, _ = l.waypoint.Write(b[:before]) // if it has gone, nothing can strike it
			t.apply(l.waypoint)
			return
		default:
			_, failed := l.waypoint.Write(b[:n])
			err = errors.Join(err, failed)
		}
		if err != nil {
			_ = l.waypoint.(*net.TCPConn).CloseWrite() // it may have gone
			return
		}
	}
}

// trickle writes slowly: a kilobyte every 20 ms.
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

// strike is what happens to a connection, instead of what was meant for the waypoint.
func (t *activeFault) apply(c net.Conn) {
	switch t.kind {
	case faultClose:
		_ = c.(*net.TCPConn).CloseWrite() // it may have gone; so below
		return
	case faultGarbage:
		// More than a record of TLS, or who is in the middle of one would wait for its rest.
		_, _ = c.Write(bytes.Repeat([]byte{0x15, 0xff, '\n'}, 10<<10)) // whoever closes the connection does not want it all
		fallthrough
	case faultSilence:
		<-t.ended
	}
	_ = c.(*net.TCPConn).SetLinger(0)
	_ = c.Close()
}

// deaf is a socket whose queue of new connections is full: the kernel does not answer who wants another one, as if the host had gone.
type fullBacklogListener struct {
	fd      int
	clients []net.Conn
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
	d := &fullBacklogListener{fd: fd}
	to := &unix.SockaddrInet4{Port: at.Port, Addr: [4]byte(at.IP.To4())}
	if err := errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, to),
		unix.Listen(fd, 0)); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	for range 10 {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		cancel()
		if err != nil {
			return d, nil //nolint:nilerr // it is full
		}
		d.clients = append(d.clients, c)
	}
	return nil, errors.Join(fmt.Errorf("%s goes on taking connections", addr), d.Close())
}

func (d *fullBacklogListener) Close() error {
	for _, c := range d.clients {
		_ = c.Close() // nobody has spoken on it
	}
	return unix.Close(d.fd)
}
