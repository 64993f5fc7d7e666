package protocol

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// hugeStreams is more than ztunnel's window for a connection has room for: four of them fill it.
const hugeStreams = 10

// Downloads that nobody reads do not stand in the way of what else is on their HBONE connection, although the client gives credit only
// for what has been read; nor do downloads that are read as fast as they come.
func TestNeighboursOfDownloads(t *testing.T) {
	var moved atomic.Int64
	app := edgeApp(t)
	n := start(t, ours(t), "127.11.41", func(c net.Conn) { app(&countedConn{Conn: c, written: &moved}) })
	target := load.Target{Addr: n.config.Address(), TLS: n.tls, Authority: n.config.Authority(), Service: "helloworld", CreditWhenRead: true}
	for name, read := range map[string]bool{"nobody reads them": false, "they flow": true} {
		t.Run(name, func(t *testing.T) {
			c, err := load.Dial(t.Context(), target)
			testutil.NoError(t, err)
			defer c.Close()
			neighbour, err := c.Tunnel()
			testutil.NoError(t, err)
			for range hugeStreams {
				huge, err := c.Tunnel()
				testutil.NoError(t, err)
				if read {
					go func() { _ = huge.Do(target.Get("/download", edgeBody)) }() // for as long as the test takes
					continue
				}
				testutil.NoError(t, inTime(huge.Reset, func() error { return huge.Hold(target.Get("/download", edgeBody)) }))
			}
			small := target.Get("/small", int64(len("small")))
			ask := func() {
				testutil.NoError(t, inTime(neighbour.Reset, func() error { return neighbour.Do(small) }))
				other, err := c.Tunnel()
				testutil.NoError(t, err)
				testutil.NoError(t, inTime(other.Reset, func() error { return other.Do(small) }))
				testutil.NoError(t, other.Close())
			}
			if read {
				for range 30 {
					ask()
				}
				return
			}
			untilStill(&moved, ask)
		})
	}
}

// Clients that keep their connections go on beside downloads that nobody reads, for longer than it takes until a ztunnel gives any of their
// tunnels credit.
func TestKeptConnectionsBesideUnreadDownloads(t *testing.T) {
	const clients, requests, late = 8, 5000, time.Second
	n := start(t, ours(t), "127.11.47", edgeApp(t))
	target := load.Target{Addr: n.config.Address(), TLS: n.tls, Authority: n.config.Authority(), Service: "helloworld", CreditWhenRead: true}
	c, err := load.Dial(t.Context(), target)
	testutil.NoError(t, err)
	defer c.Close()
	for range hugeStreams {
		huge, err := c.Tunnel()
		testutil.NoError(t, err)
		testutil.NoError(t, inTime(huge.Reset, func() error { return huge.Hold(target.Get("/download", edgeBody)) }))
	}
	for _, of := range []struct {
		path   string
		length int64
		each   int
	}{{"/small", int64(len("small")), requests / clients}, {"/page", pageLength, 50}} {
		t.Run(of.path, func(t *testing.T) {
			var g errgroup.Group
			var worst, lateOnes atomic.Int64
			for range clients {
				kept, err := c.Tunnel()
				testutil.NoError(t, err)
				g.Go(func() error {
					for range of.each {
						began := time.Now()
						if err := inTime(kept.Reset, func() error { return kept.Do(target.Get(of.path, of.length)) }); err != nil {
							return err
						}
						took := time.Since(began)
						if took > late {
							lateOnes.Add(1)
						}
						for old := worst.Load(); int64(took) > old && !worst.CompareAndSwap(old, int64(took)); old = worst.Load() {
						}
					}
					return kept.Close()
				})
			}
			testutil.NoError(t, g.Wait())
			t.Logf("%d requests, the slowest took %v", clients*of.each, time.Duration(worst.Load()))
			if k := lateOnes.Load(); k > 0 {
				t.Errorf("%d of them took more than %v", k, late)
			}
		})
	}
}

// Uploads that the pod does not read do not stand in the way of what else goes over the proxy's connection to it, whichever client it
// is from. The pod gives credit only for what its application has read.
func TestNeighboursOfUploads(t *testing.T) {
	stalled := make(chan struct{}, hugeStreams)
	mux := http.NewServeMux()
	mux.HandleFunc("/small", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "small") })
	mux.HandleFunc("/stall", func(http.ResponseWriter, *http.Request) {
		stalled <- struct{}{}
		<-t.Context().Done()
	})
	var connections atomic.Int64
	n := startWith(t, ours(t), "127.11.42", func(addr string, config *tls.Config) {
		strictPod(t, addr, config, &connections, served(t, mux))
	}, withoutPolicy)
	uploads := n.hboneConn()
	var huge []message.Conn
	for range hugeStreams {
		c, err := n.tunnel(uploads)
		testutil.NoError(t, err)
		testutil.NoError(t, begin(c, "/stall"))
		<-stalled
		huge = append(huge, c)
	}
	same, err := n.tunnel(uploads)
	testutil.NoError(t, err)
	another, err := n.tunnel(n.hboneConn())
	testutil.NoError(t, err)
	testutil.NoError(t, ask(same)) // has a tunnel to the pod from now on; one that is needed while the connection's output is full would get another connection
	var sent atomic.Int64
	for _, c := range huge {
		go func() {
			for {
				k, err := c.Write(pattern)
				if sent.Add(int64(k)); err != nil {
					return // the test is over
				}
			}
		}()
	}
	untilStill(&sent, func() {
		for _, c := range []message.Conn{same, another} {
			testutil.NoError(t, ask(c))
		}
	})
	if got := connections.Load(); got != 1 {
		t.Errorf("the proxy has made %d connections to the pod: the requests were no neighbours", got)
	}
}

// untilStill calls ask again and again, until what others move has stood still for a hundred times.
func untilStill(moved *atomic.Int64, ask func()) {
	const own = 4 << 10 // bytes that ask may move itself
	for still := 0; still < 100; still++ {
		before := moved.Load()
		ask()
		if moved.Load()-before > own {
			still = 0
		}
	}
}

// inTime ends a tunnel in which what is small does not come.
func inTime(reset func(), do func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), 6*patience)
	defer cancel()
	defer context.AfterFunc(ctx, reset)()
	if err := do(); err != nil {
		return fmt.Errorf("beside huge streams: %w", err)
	}
	return nil
}

type countedConn struct {
	net.Conn
	written *atomic.Int64
}

func (c *countedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.written.Add(int64(n))
	return n, err
}
