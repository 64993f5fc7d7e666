package load

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// A DelayedLink is a TCP relay that simulates a long network path to a server.
// It delays data by OneWayDelay and limits its throughput to BytesPerSecond.
//
// The relay runs in this process, so the real TCP connections on both sides
// have no latency and never need to probe the path's capacity. A measurement
// over a DelayedLink therefore shows only how the proxy and HTTP/2 flow control
// cope with the latency.
type DelayedLink struct {
	OneWayDelay    time.Duration
	BytesPerSecond float64 // bytes per second in each direction

	serverAddr string
	listener   net.Listener
	mu         sync.Mutex
	conns      []net.Conn
	closed     bool
	goroutines sync.WaitGroup
}

// NewDelayedLink returns a DelayedLink that listens on addr and relays
// connections to a server until it is closed. The server is at the address to.
func NewDelayedLink(addr, to string, delay time.Duration, rate float64) (*DelayedLink, error) {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	l := &DelayedLink{OneWayDelay: delay, BytesPerSecond: rate, serverAddr: to, listener: listener}
	l.goroutines.Go(l.serve)
	return l, nil
}

// Addr returns the address that the link listens on.
func (l *DelayedLink) Addr() string { return l.listener.Addr().String() }

// Close stops the link and closes its connections.
func (l *DelayedLink) Close() {
	_ = l.listener.Close()
	l.mu.Lock()
	l.closed = true
	for _, c := range l.conns {
		_ = c.Close()
	}
	l.mu.Unlock()
	l.goroutines.Wait()
}

func (l *DelayedLink) serve() {
	for {
		near, err := l.listener.Accept()
		if err != nil {
			return
		}
		d := net.Dialer{Control: deferLocalPortSelection}
		// Keep the client's address if it is one of ours.
		if client, _ := near.RemoteAddr().(*net.TCPAddr); client.IP.IsLoopback() {
			d.LocalAddr = &net.TCPAddr{IP: client.IP}
		}
		far, err := d.Dial("tcp", l.serverAddr)
		if err != nil {
			_ = near.Close() // the client sees EOF
			continue
		}
		l.mu.Lock()
		l.conns = append(l.conns, near, far)
		if l.closed {
			_, _ = near.Close(), far.Close()
		}
		l.mu.Unlock()
		l.goroutines.Go(func() { l.relay(far, near) })
		l.goroutines.Go(func() { l.relay(near, far) })
	}
}

// A delayedChunk is the data from one read, together with the time at which it
// is due for delivery.
type delayedChunk struct {
	buf          *[chunkSize]byte
	length       int
	deliveryTime time.Time
}

const chunkSize = 64 << 10

// relay copies one direction of a connection, with the link's delay. It reads
// no faster than l.BytesPerSecond, so that no more data is in flight than a
// real link of that length would hold.
func (l *DelayedLink) relay(to, from net.Conn) {
	chunksInFlight := int(l.BytesPerSecond*l.OneWayDelay.Seconds())/chunkSize*2 + 16
	inFlight := make(chan delayedChunk, chunksInFlight*8)
	free := sync.Pool{New: func() any { return new([chunkSize]byte) }}
	l.goroutines.Go(func() {
		for p := range inFlight {
			time.Sleep(time.Until(p.deliveryTime))
			_, _ = to.Write(p.buf[:p.length]) // an error also ends the other direction
			free.Put(p.buf)
		}
		if c, ok := to.(interface{ CloseWrite() error }); ok {
			_ = c.CloseWrite()
		}
	})
	defer close(inFlight)
	sent := time.Now() // when all data read so far has been sent
	for {
		b := free.Get().(*[chunkSize]byte)
		n, err := from.Read(b[:])
		if now := time.Now(); sent.Before(now) {
			sent = now
		}
		if n > 0 {
			sent = sent.Add(time.Duration(float64(n) / l.BytesPerSecond * float64(time.Second)))
			inFlight <- delayedChunk{b, n, sent.Add(l.OneWayDelay)}
		}
		if err != nil {
			if !errors.Is(err, io.EOF) {
				_ = to.Close()
			}
			return
		}
		// A sleep takes at least a millisecond.
		if ahead := time.Until(sent); ahead > time.Millisecond {
			time.Sleep(ahead)
		}
	}
}
