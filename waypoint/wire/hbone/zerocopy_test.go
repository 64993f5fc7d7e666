package hbone

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// startRelay starts a proxy that forwards every HTTP/2 stream to an echo
// server. The proxy forwards most of the body without copying, and occasionally
// copies a part with Read. startRelay returns a client connection to the proxy
// and the proxy's memory budget.
func startRelay(t *testing.T, o h2.Options) (client *h2.Conn, budget *h2.MemoryBudget) {
	budget = h2.NewBudget(64 << 20)
	quiet := slog.New(slog.DiscardHandler)
	run := func(c *h2.Conn) *h2.Conn {
		go func() { _ = c.Serve() }()
		t.Cleanup(func() { c.Close(nil) })
		return c
	}
	backendEnd, proxyOut := newTLSPair(t)
	run(h2.NewServer(backendEnd, h2.Options{Logger: quiet}, func(s *h2.Stream) {
		var h message.Head
		if _, err := s.ReadHead(&h); err != nil {
			return
		}
		if s.WriteHead(&message.Head{Status: 200}, false) == nil {
			_, _ = io.Copy(struct{ io.Writer }{s}, struct{ io.Reader }{s})
			_ = s.CloseWrite(nil)
		}
	}))
	out := run(h2.NewClient(proxyOut, h2.Options{Budget: budget, Logger: quiet}))
	proxyIn, clientEnd := newTLSPair(t)
	run(h2.NewServer(proxyIn, h2.Options{Budget: budget, Logger: quiet}, func(down *h2.Stream) {
		var h message.Head
		if _, err := down.ReadHead(&h); err != nil {
			return
		}
		up, err := out.Open()
		for errors.Is(err, h2.ErrOutputBlocked) {
			time.Sleep(time.Millisecond)
			up, err = out.Open()
		}
		if err != nil {
			t.Error(err)
			return
		}
		defer up.Reset(message.Cancel)
		if up.WriteHead(&h, false) != nil {
			return
		}
		if _, err := up.ReadHead(&h); err != nil || down.WriteHead(&h, false) != nil {
			return
		}
		var both sync.WaitGroup
		both.Go(func() { relayUsingZeroCopyAndPlainReads(up.AsTunnelConn(), down.AsTunnelConn()) })
		relayUsingZeroCopyAndPlainReads(down.AsTunnelConn(), up.AsTunnelConn())
		both.Wait()
	}))
	return run(h2.NewClient(clientEnd, o)), budget
}

// relayUsingZeroCopyAndPlainReads copies data from src to dst. It mostly uses
// the zero-copy ReadBlock method, and occasionally Read.
func relayUsingZeroCopyAndPlainReads(dst, src message.TransportConn) {
	buf := make([]byte, 1000)
	for i := 0; ; i++ {
		if i%7 != 0 {
			b, err := src.(message.ZeroCopyReader).ReadBlock(math.MaxInt64)
			if b != nil {
				if message.WriteBlock(dst, b) != nil {
					src.Reset(message.Cancel)
					return
				}
				continue
			}
			_ = err // Read reports the error again
		}
		n, err := src.Read(buf)
		if n > 0 {
			if _, err := dst.Write(buf[:n]); err != nil {
				src.Reset(message.Cancel)
				return
			}
		}
		if errors.Is(err, io.EOF) {
			_ = dst.CloseWrite()
			return
		}
		if err != nil {
			dst.Reset(message.Cancel)
			return
		}
	}
}

// TestZeroCopyRelayKeepsDataIntact verifies that bodies arrive intact through a
// proxy that forwards them without copying. It covers writes of all sizes,
// while other streams are being reset.
func TestZeroCopyRelayKeepsDataIntact(t *testing.T) {
	client, budget := startRelay(t, h2.Options{MaxFrameSize: 1 << 20})
	const streams, size = 12, 3 << 20
	var all sync.WaitGroup
	for i := range streams {
		s, err := client.Open()
		// Earlier bodies are blocking the output. A pool would use another
		// connection.
		for errors.Is(err, h2.ErrOutputBlocked) {
			time.Sleep(time.Millisecond)
			s, err = client.Open()
		}
		if err != nil {
			t.Fatal(err)
		}
		all.Go(func() {
			r := rand.New(rand.NewPCG(1, uint64(i)))
			if err := s.WriteHead(&message.Head{Method: "CONNECT", Authority: "a:1"}, false); err != nil {
				t.Error(err)
				return
			}
			var h message.Head
			if _, err := s.ReadHead(&h); err != nil {
				t.Error(err)
				return
			}
			aborted := i%4 == 3
			sent, got := sha256.New(), sha256.New()
			all.Go(func() { writeRandomChunks(s, r, size, sent) })
			n, err := io.CopyN(got, struct{ io.Reader }{s}, size/2)
			if err != nil || aborted {
				s.Reset(message.Cancel)
				if err != nil {
					t.Errorf("stream %v: CopyN() = %v, %v, want %v, nil", i, n, err, size/2)
				}
				return
			}
			m, err := io.Copy(got, struct{ io.Reader }{s})
			if err != nil || n+m != size {
				t.Errorf("stream %d: read %d bytes, %v, want the %v bytes sent", i, n+m, err, size)
			} else if !bytes.Equal(got.Sum(nil), sent.Sum(nil)) {
				t.Errorf("stream %d: the bytes read differ from those sent", i)
			}
		})
	}
	all.Wait()
	testutil.Eventually(t, "an empty budget", func() error {
		if queued, grown := budget.QueuedBytes(), budget.RecvWindowGrowthBytes(); queued != 0 || grown != 0 {
			return fmt.Errorf("%d bytes are queued, and the windows have grown by %d", queued, grown)
		}
		return nil
	})
}

// writeRandomChunks writes size random bytes to s in chunks of varying length,
// and adds them to sum.
func writeRandomChunks(s *h2.Stream, r *rand.Rand, size int, sum hash.Hash) {
	buf := make([]byte, 100_000)
	for i := range buf {
		buf[i] = byte(r.Uint32())
	}
	for size > 0 {
		n := min(size, 1+r.IntN([]int{10, 20_000, len(buf)}[r.IntN(3)]))
		from := r.IntN(len(buf) - n + 1)
		sum.Write(buf[from : from+n])
		if _, err := s.Write(buf[from : from+n]); err != nil {
			return // the stream was reset
		}
		size -= n
	}
	_ = s.CloseWrite(nil)
}
