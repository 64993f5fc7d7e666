package h2

import (
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// The benchmarks send requests from a load generator through a proxy to a
// backend, over TLS on loopback. They use 2 connections with 50 streams each in
// a closed loop, with 200-byte requests and 500-byte responses. All three
// parties run in this process and use this package. The proxy's cost is the
// difference between the "proxy" and "direct" results.

const (
	benchConns   = 2
	benchStreams = 50
	requestSize  = 200
	responseSize = 500
)

func processCPUTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// runBenchLoad distributes b.N requests among the streams and reports the CPU
// time and allocations per request.
func runBenchLoad(b *testing.B, addr string, o Options, worker func(c *Conn, next func() bool)) {
	conns := make([]*Conn, benchConns)
	for i := range conns {
		conns[i] = dialClient(b, addr, o)
	}
	var left atomic.Int64
	left.Store(int64(b.N))
	var all sync.WaitGroup
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	b.ResetTimer()
	start := processCPUTime()
	for i := range benchConns * benchStreams {
		all.Go(func() { worker(conns[i%benchConns], func() bool { return left.Add(-1) >= 0 }) })
	}
	all.Wait()
	b.ReportMetric(float64((processCPUTime()-start).Nanoseconds())/1000/float64(b.N), "cpu-µs/req")
	b.StopTimer()
	runtime.ReadMemStats(&after)
	b.ReportMetric(float64(after.Mallocs-before.Mallocs)/float64(b.N), "allocs/req")
}

func readFull(s io.Reader, p []byte) bool {
	_, err := io.ReadFull(s, p)
	return err == nil
}

// BenchmarkTunnels sends requests through long-lived tunnels, as HBONE with
// keep-alive does.
func BenchmarkTunnels(b *testing.B) {
	backend := startServer(b, func(s *Stream) {
		var h message.Head
		_, _ = s.ReadHead(&h)
		_ = s.WriteHead(okResponse(), false)
		request, response := make([]byte, requestSize), make([]byte, responseSize)
		for readFull(s, request) {
			if _, err := s.Write(response); err != nil {
				return
			}
		}
	})
	var upstream []*Conn
	for range benchConns {
		upstream = append(upstream, dialClient(b, backend, Options{}))
	}
	var n atomic.Int64
	proxy := startServer(b, func(s *Stream) {
		var h message.Head
		_, _ = s.ReadHead(&h)
		up, err := upstream[n.Add(1)%benchConns].Open()
		if err != nil {
			b.Error(err)
			return
		}
		defer up.Reset(message.Cancel)
		_ = up.WriteHead(&h, false)
		_, _ = up.ReadHead(&h)
		_ = s.WriteHead(okResponse(), false)
		buf := make([]byte, 4096)
		for {
			n, err := s.Read(buf)
			if err != nil {
				return
			}
			if _, err = up.Write(buf[:n]); err != nil || !readFull(up, buf[:responseSize]) {
				return
			}
			if _, err := s.Write(buf[:responseSize]); err != nil {
				return
			}
		}
	})
	for _, to := range []struct{ name, addr string }{{"direct", backend}, {"proxy", proxy}} {
		b.Run(to.name, func(b *testing.B) {
			runBenchLoad(b, to.addr, Options{}, func(c *Conn, next func() bool) {
				s := openStream(b, c, &message.Head{Method: "CONNECT", Authority: "10.0.0.1:80"}, false)
				defer s.Reset(message.Cancel)
				readHead(b, s)
				request, response := make([]byte, requestSize), make([]byte, responseSize)
				for next() {
					if _, err := s.Write(request); err != nil || !readFull(s, response) {
						b.Error("the round trip through the tunnel failed")
						return
					}
				}
			})
		})
	}
}

// BenchmarkRequests opens a stream for each request, as HTTP/2 inside a tunnel
// does.
func BenchmarkRequests(b *testing.B) {
	backend := startServer(b, func(s *Stream) {
		var h message.Head
		_, _ = s.ReadHead(&h)
		h.Reset()
		h.Status = 200
		h.Fields.Append("content-type", "text/plain")
		h.Fields.Append("content-length", "500")
		_ = s.WriteHead(&h, false)
		var response [responseSize]byte
		_, _ = s.Write(response[:])
		_ = s.CloseWrite(nil)
	})
	var upstream []*Conn
	for range benchConns {
		upstream = append(upstream, dialClient(b, backend, Options{}))
	}
	var n atomic.Int64
	heads := sync.Pool{New: func() any { return new(message.Head) }}
	proxy := startServer(b, func(s *Stream) {
		h := heads.Get().(*message.Head)
		defer heads.Put(h)
		_, _ = s.ReadHead(h)
		up, err := upstream[n.Add(1)%benchConns].Open()
		if err != nil {
			b.Error(err)
			return
		}
		if err := up.WriteHead(h, true); err != nil {
			b.Error(err)
		}
		if _, err := up.ReadHead(h); err != nil {
			b.Error(err)
		}
		if err := s.WriteHead(h, false); err != nil {
			b.Error(err)
		}
		var buf [4096]byte
		for {
			n, err := up.Read(buf[:])
			if n > 0 {
				_, _ = s.Write(buf[:n])
			}
			if err != nil {
				_ = s.CloseWrite(nil)
				return
			}
		}
	})
	for _, to := range []struct{ name, addr string }{{"direct", backend}, {"proxy", proxy}} {
		b.Run(to.name, func(b *testing.B) {
			runBenchLoad(b, to.addr, Options{}, func(c *Conn, next func() bool) {
				h := getRequest("/api/v1/things")
				h.Fields.Append("user-agent", "bench/1.0")
				h.Fields.Append("accept", "*/*")
				h.Fields.Append("x-own", "value")
				in, response := new(message.Head), make([]byte, responseSize+1)
				for next() {
					s, err := c.Open()
					if err != nil {
						b.Error(err)
						return
					}
					_ = s.WriteHead(h, true)
					if _, err := s.ReadHead(in); err != nil {
						b.Error(err)
						return
					}
					if n, err := io.ReadFull(s, response); n != responseSize || err != io.ErrUnexpectedEOF {
						b.Errorf("ReadFull() = %v, %v, want %v, ErrUnexpectedEOF", n, err, responseSize)
						return
					}
				}
			})
		})
	}
}
