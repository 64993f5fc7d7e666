package load

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// Link is a path of some length to a server: what goes in comes out after Delay, and no faster than Rate. It is a relay in this process, so TCP itself
// has a short way on both sides of it and never has to find out what the path carries. What is measured over a link is what a proxy and HTTP/2's windows make
// of the distance.
type Link struct {
	Delay time.Duration // one way
	Rate  float64       // bytes per second, each way

	serverAddr string
	listener   net.Listener
	mu         sync.Mutex
	conns      []net.Conn
	closed     bool
	running    sync.WaitGroup
}

// NewLink listens at addr for connections to a server. Close ends them.
func NewLink(addr, to string, delay time.Duration, rate float64) (*Link, error) {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	l := &Link{Delay: delay, Rate: rate, serverAddr: to, listener: listener}
	l.running.Go(l.serve)
	return l, nil
}

// Addr is where it listens.
func (l *Link) Addr() string { return l.listener.Addr().String() }

// Close ends the link and what is on it.
func (l *Link) Close() {
	_ = l.listener.Close() // nothing else can be done
	l.mu.Lock()
	l.closed = true
	for _, c := range l.conns {
		_ = c.Close()
	}
	l.mu.Unlock()
	l.running.Wait()
}

func (l *Link) serve() {
	for {
		near, err := l.listener.Accept()
		if err != nil {
			return
		}
		local, _ := near.RemoteAddr().(*net.TCPAddr)
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: local.IP}, Control: deferPortSelection}
		far, err := d.Dial("tcp", l.serverAddr)
		if err != nil {
			_ = near.Close() // its client sees the end
			continue
		}
		l.mu.Lock()
		l.conns = append(l.conns, near, far)
		if l.closed {
			_, _ = near.Close(), far.Close()
		}
		l.mu.Unlock()
		l.running.Go(func() { l.relay(far, near) })
		l.running.Go(func() { l.relay(near, far) })
	}
}

// piece is what was read at once.
type delayedChunk struct {
	buf *[chunkSize]byte
	n   int
	due time.Time
}

const chunkSize = 64 << 10

// carry takes one direction. It reads no faster than the rate, so that what is under way is what a link of that length holds.
func (l *Link) relay(to, from net.Conn) {
	chunksInFlight := int(l.Rate*l.Delay.Seconds())/chunkSize*2 + 16
	inFlight, free := make(chan delayedChunk, chunksInFlight*8),
		sync.Pool{New: func() any { return new([chunkSize]byte) }}
	l.running.Go(func() {
		for p := range inFlight {
			time.Sleep(time.Until(p.due))
			_, _ = to.Write(p.buf[:p.n]) // after an error the other direction ends, too
			free.Put(p.buf)
		}
		if c, ok := to.(interface{ CloseWrite() error }); ok {
			_ = c.CloseWrite()
		}
	})
	defer close(inFlight)
	sent := time.Now() // when what was read has left for the other end
	for {
		b := free.Get().(*[chunkSize]byte)
		n, err := from.Read(b[:])
		if now := time.Now(); sent.Before(now) {
			sent = now
		}
		if n > 0 {
			sent = sent.Add(time.Duration(float64(n) / l.Rate * float64(time.Second)))
			inFlight <- delayedChunk{b, n, sent.Add(l.Delay)}
		}
		if err != nil {
			if !errors.Is(err, io.EOF) {
				_ = to.Close()
			}
			return
		}
		if ahead := time.Until(sent); ahead > time.Millisecond { // sleeping takes a millisecond at least
			time.Sleep(ahead)
		}
	}
}
