//go:build alone

package protocol

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// These constants define the concurrent load of
// TestMixedLoadStaysWithinMemoryLimit.
const (
	// smallMemoryLimit is the GOMEMLIMIT. The load needs about 55 MiB of live
	// memory, but up to 70 MiB while it starts, until goroutine stacks shrink.
	// This limit rejects requests from 82 MiB.
	smallMemoryLimit = "120MiB"
	// maxAnonymousMemoryBytes is the maximum anonymous memory, in bytes, that
	// the proxy may use at any time. It excludes the read-only pages of the
	// binary, which are file-backed and which the kernel can evict.
	maxAnonymousMemoryBytes = 96 << 20

	idleConnCount, idleTunnelsPerConn = 100, 99 // 9,900 idle tunnels in total
	largeTransfersOfEachKind          = 8       // for download, upload and echo
	slowTransfersPerType              = 4       // for each kind of slow reader and writer
	partialRequestCount               = 1000
)

// TestMixedLoadStaysWithinMemoryLimit runs a proxy with 120 MiB that
// concurrently holds 9,900 idle tunnels, carries 24 bodies of 150 MB, serves
// slow readers and writers both downstream and upstream, and waits on a
// thousand incomplete requests. It verifies that small requests succeed
// meanwhile, and that every idle tunnel and incomplete request still works
// afterward.
func TestMixedLoadStaysWithinMemoryLimit(t *testing.T) {
	e := startEnvWithConfigEdit(t, waypointUnderTest(t), newTransferBackend(t), removeRBACFilters,
		"GOMEMLIMIT="+smallMemoryLimit)
	memory := watchMemory(t, e)
	idle := e.openIdleTunnels(t)
	half := e.sendPartialRequests(t)
	slow := e.startSlowTransfers(t)
	stop := e.startWellBehavedClients(t)

	began := time.Now()
	before := slow.bytesTransferredSnapshot()
	var g errgroup.Group
	for range largeTransfersOfEachKind {
		for _, path := range []string{"/download", "/upload", "/echo"} {
			h := e.dialHBONE()
			g.Go(func() error {
				c, err := e.openTunnel(h)
				if err != nil {
					return err
				}
				if err := transferLargeBody(c, path); err != nil {
					return fmt.Errorf("%s: %w", path, err)
				}
				// Like Envoy, the waypoint has already closed the tunnel if the
				// response completed before the request did.
				_ = c.Close()
				return nil
			})
		}
	}
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
	t.Logf("%d bodies of 150 MB in %.1f s", 3*largeTransfersOfEachKind, time.Since(began).Seconds())
	slow.checkProgress(t, before)
	requests, worst := stop()
	t.Logf("%d concurrent small requests; the slowest took %v", requests, worst)

	for i, c := range half {
		if err := c.sendRemainder(); err != nil {
			t.Errorf("half-open request %d: %v", i, err)
			break
		}
	}
	for i, c := range idle {
		if err := roundTripSmallRequest(c); err != nil {
			t.Errorf("request on idle tunnel %d failed: %v", i, err)
			break
		}
	}
	if peak := memory(); peak > maxAnonymousMemoryBytes {
		t.Errorf("peak memory = %.1f MB, want at most %.1f MB", float64(peak)/1e6, float64(maxAnonymousMemoryBytes)/1e6)
	}
}

// openIdleTunnels opens idleTunnelsPerConn tunnels on each of idleConnCount
// connections, and completes one request on each tunnel.
func (e *proxyTestEnv) openIdleTunnels(t *testing.T) []hbonepeer.Tunnel {
	t.Helper()
	var mu sync.Mutex
	var all []hbonepeer.Tunnel
	var g errgroup.Group
	g.SetLimit(8)
	for range idleConnCount {
		h := e.dialHBONE()
		g.Go(func() error {
			for range idleTunnelsPerConn {
				c, err := e.openTunnel(h)
				if err != nil {
					return err
				}
				if err := roundTripSmallRequest(c); err != nil {
					return err
				}
				mu.Lock()
				all = append(all, c)
				mu.Unlock()
			}
			return nil
		})
	}
	testutil.NoError(t, g.Wait())
	return all
}

// A partialRequest is a request of which only the beginning has been sent.
type partialRequest struct {
	hbonepeer.Tunnel
	unsentRemainder string
}

func (r *partialRequest) sendRemainder() error {
	if _, err := io.WriteString(r, r.unsentRemainder); err != nil {
		return err
	}
	return readSmallResponse(r.Tunnel)
}

// sendPartialRequests sends the beginning of partialRequestCount requests. Half
// of them stop within the headers, and half within the body.
func (e *proxyTestEnv) sendPartialRequests(t *testing.T) (all []*partialRequest) {
	t.Helper()
	const perConn = 90
	var h *hbonepeer.Conn
	for i := range partialRequestCount {
		if i%perConn == 0 {
			h = e.dialHBONE()
		}
		c, err := e.openTunnel(h)
		testutil.NoError(t, err)
		first, rest := "GET /small HTTP/1.1\r\nHost: hello", "world\r\n\r\n"
		if i%2 == 1 {
			first = "POST /small HTTP/1.1\r\nHost: helloworld\r\nContent-Length: 10\r\n\r\n01234"
			rest = "56789"
		}
		_, err = io.WriteString(c, first)
		testutil.NoError(t, err)
		all = append(all, &partialRequest{c, rest})
	}
	return all
}

// slowTransfers tracks slow transfers that run until the test ends.
type slowTransfers struct {
	names            []string
	bytesTransferred []*atomic.Int64
	firstErr         chan error
}

// startSlowTransfers starts transfers in which one side is slow: a client that
// reads or writes slowly, or a pod that reads or writes slowly.
func (e *proxyTestEnv) startSlowTransfers(t *testing.T) *slowTransfers {
	t.Helper()
	s := &slowTransfers{firstErr: make(chan error, 1)}
	h := e.dialHBONE()
	for range slowTransfersPerType {
		for _, kind := range []struct {
			name, path string
			reads      bool
			pause      time.Duration
		}{
			{"a client that reads slowly", "/endless-download", true, slowTransferPause},
			{"a client that writes slowly", "/swallow", false, slowTransferPause},
			{"a pod that writes slowly", "/slow-download", true, 0},
			{"a pod that reads slowly", "/slow-upload", false, 0},
		} {
			c, err := e.openTunnel(h)
			testutil.NoError(t, err)
			moved := &atomic.Int64{}
			s.names = append(s.names, kind.name)
			s.bytesTransferred = append(s.bytesTransferred, moved)
			testutil.NoError(t, beginLargeTransfer(c, kind.path))
			go func() {
				p := bytes.Clone(bodyPattern[:slowTransferChunkSize])
				for {
					var k int
					var err error
					if kind.reads {
						k, err = c.Read(p)
					} else {
						k, err = c.Write(p)
					}
					moved.Add(int64(k))
					if err != nil {
						if t.Context().Err() == nil {
							s.recordError(fmt.Errorf("%s: %w", kind.name, err))
						}
						return
					}
					time.Sleep(kind.pause)
				}
			}()
		}
	}
	return s
}

func (s *slowTransfers) recordError(err error) {
	select {
	case s.firstErr <- err:
	default:
	}
}

func (s *slowTransfers) bytesTransferredSnapshot() []int64 {
	out := make([]int64, len(s.bytesTransferred))
	for i, m := range s.bytesTransferred {
		out[i] = m.Load()
	}
	return out
}

// checkProgress fails the test if any transfer has failed or has moved no bytes
// since the given snapshot of byte counts was taken.
func (s *slowTransfers) checkProgress(t *testing.T, before []int64) {
	t.Helper()
	select {
	case err := <-s.firstErr:
		t.Error(err)
	default:
	}
	for i, now := range s.bytesTransferredSnapshot() {
		if now == before[i] {
			t.Errorf("%s is stalled at %d bytes, want progress", s.names[i], now)
		}
	}
}

// startWellBehavedClients starts two clients on a separate connection that
// continuously send small requests. One reuses a tunnel, and the other opens a
// new tunnel for each request. The returned function stops them and returns the
// request count and the highest latency.
func (e *proxyTestEnv) startWellBehavedClients(t *testing.T) (stop func() (requests int64, worst time.Duration)) {
	t.Helper()
	h := e.dialHBONE()
	var requests, worst atomic.Int64
	ended := make(chan struct{})
	var g errgroup.Group
	persistent, err := e.openTunnel(h)
	testutil.NoError(t, err)
	loop := func(sendOne func() error) {
		g.Go(func() error {
			for {
				began := time.Now()
				if err := sendOne(); err != nil {
					return err
				}
				took := int64(time.Since(began))
				requests.Add(1)
				for old := worst.Load(); took > old && !worst.CompareAndSwap(old, took); old = worst.Load() {
				}
				select {
				case <-ended:
					return nil
				case <-time.After(20 * time.Millisecond):
				}
			}
		})
	}
	loop(func() error { return roundTripSmallRequest(persistent) })
	loop(func() error {
		c, err := e.openTunnel(h)
		if err != nil {
			return err
		}
		return errors.Join(roundTripSmallRequest(c), c.Close())
	})
	return func() (int64, time.Duration) {
		close(ended)
		if err := g.Wait(); err != nil {
			t.Errorf("a well-behaved client failed: %v", err)
		}
		return requests.Load(), time.Duration(worst.Load())
	}
}
