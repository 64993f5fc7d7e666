//go:build !race

package metrics

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// As many label sets as are kept by default, and a scrape of all of them take less than 60 MB of memory from the system.
// It is measured as a container's memory is: pages that are the process's own, and what the garbage collector has not given back is
// counted. (The race detector's own memory would be counted too, so it is not measured there.)
func TestMemoryOfTenThousandSeries(t *testing.T) {
	const combinations, limit = 10_000, 60_000_000
	// The peers are workload discovery's and there anyway.
	peers := make([]*telemetry.Peer, 1000)
	for i := range peers {
		name := fmt.Sprintf("workload-number-%d", i)
		peers[i] = &telemetry.Peer{Workload: name + "-v1", Namespace: "shop-production", CanonicalService: name,
			CanonicalRevision: "v1", App: name,
			Version: "v1", Cluster: "Kubernetes", Identity: "spiffe://cluster.local/ns/shop-production/sa/" + name}
	}
	principals := make([]string, len(peers))
	for i, p := range peers {
		principals[i] = p.Identity
	}
	m := NewMesh(MeshOptions{Now: time.Now})
	c := mustNewChain(t, m, waypointStatsConfig)
	debug.FreeOSMemory()
	before := anonymousRSS(t)
	for i := range combinations {
		r := httpRecord()
		r.Start = time.Now()
		r.Source, r.PeerPrincipal, r.ResponseCode = peers[i%len(peers)], principals[i%len(peers)], 200+i/len(peers)
		r.Destination = peers[(i+i/7)%len(peers)]
		c.ObserveHTTP(&r)
	}
	filled := anonymousRSS(t)
	text := &countingWriter{w: io.Discard} // compressing it takes a megabyte more, and seconds
	if err := m.WritePrometheus(text); err != nil {
		t.Fatal(err)
	}
	scraped := anonymousRSS(t)
	runtime.GC()
	t.Logf("%d label sets: %.1f MB, after a scrape of %.0f MB of text %.1f MB", combinations, megabytes(filled-before),
		megabytes(text.n), megabytes(scraped-before))
	if n := strings.Count(scrapePrefix(t, m), "\n"); n == 0 || len(m.byLabels) != combinations {
		t.Fatalf("%d label sets are there", len(m.byLabels))
	}
	if scraped-before > limit {
		t.Errorf("%d bytes are more than %d", scraped-before, limit)
	}
	runtime.KeepAlive(peers)
}

// head is the beginning of what a scrape gives.
func scrapePrefix(t *testing.T, m *Mesh) string {
	t.Helper()
	r, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		_ = w.CloseWithError(m.WritePrometheus(w))
	}()
	b := make([]byte, 4096)
	n, err := io.ReadFull(r, b)
	if err != nil {
		t.Fatal(err)
	}
	_ = r.Close()
	<-written // or its work would be taken for that of the tests that follow, some of which count allocations
	return string(b[:n])
}

type countingWriter struct {
	w io.Writer
	n int
}

func (c *countingWriter) Write(b []byte) (int, error) { c.n += len(b); return c.w.Write(b) }

func megabytes(n int) float64 { return float64(n) / 1e6 }

// anonymous is the process's anonymous resident memory, in bytes; outside of Linux, what the Go runtime holds.
func anonymousRSS(t *testing.T) int {
	t.Helper()
	b, err := os.ReadFile("/proc/self/status")
	if err != nil {
		var s runtime.MemStats
		runtime.ReadMemStats(&s)
		return int(s.Sys - s.HeapReleased) //nolint:gosec // far below
	}
	_, rest, _ := strings.Cut(string(b), "RssAnon:")
	kb, err := strconv.Atoi(strings.Fields(rest)[0])
	if err != nil {
		t.Fatal(err)
	}
	return kb << 10
}
