//go:build alone && !race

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

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

// TestMemoryOfTenThousandSeries verifies that the default maximum number of
// label sets, plus a scrape of all of them, uses less than 60 MB. Memory is
// measured as for a container: the process's anonymous pages, including those
// that the garbage collector has not released. The test is excluded under the
// race detector, whose own memory would be counted.
func TestMemoryOfTenThousandSeries(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	const combinations, limit = 10_000, 60_000_000
	// The peers belong to workload discovery, so allocate them before
	// measuring.
	peers := make([]*telemetry.Peer, 1000)
	for i := range peers {
		name := fmt.Sprintf("workload-number-%d", i)
		peers[i] = &telemetry.Peer{
			Workload:          name + "-v1",
			Namespace:         "shop-production",
			CanonicalService:  name,
			CanonicalRevision: "v1",
			App:               name,
			Version:           "v1",
			Cluster:           "Kubernetes",
			Identity:          "spiffe://cluster.local/ns/shop-production/sa/" + name,
		}
	}
	principals := make([]string, len(peers))
	for i, p := range peers {
		principals[i] = p.Identity
	}
	m := NewMesh(MeshOptions{Now: time.Now})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	debug.FreeOSMemory()
	before := anonymousRSS(t)
	for i := range combinations {
		r := sampleHTTPTelemetryRecord()
		r.Start = time.Now()
		r.Source = peers[i%len(peers)]
		r.PeerPrincipal = principals[i%len(peers)]
		r.ResponseCode = 200 + i/len(peers)
		r.Destination = peers[(i+i/7)%len(peers)]
		c.ObserveHTTP(&r)
	}
	filled := anonymousRSS(t)
	// Compression would add a megabyte and take seconds.
	text := &countingWriter{w: io.Discard}
	testutil.NoError(t, m.WritePrometheus(text))
	scraped := anonymousRSS(t)
	runtime.GC()
	t.Logf("%d label sets: %.1f MB, after a scrape of %.0f MB of text %.1f MB", combinations, megabytes(filled-before),
		megabytes(text.bytesWritten), megabytes(scraped-before))
	if n := strings.Count(scrapeFirst4KiB(t, m), "\n"); n == 0 || len(m.seriesByLabels) != combinations {
		t.Fatalf("got %d label sets, want %v and a nonempty scrape", len(m.seriesByLabels), combinations)
	}
	if scraped-before > limit {
		t.Errorf("memory grew by %d bytes, want at most %d", scraped-before, limit)
	}
	runtime.KeepAlive(peers)
}

// scrapeFirst4KiB returns the first 4 KiB of a scrape of m.
func scrapeFirst4KiB(t *testing.T, m *Mesh) string {
	t.Helper()
	r, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		_ = w.CloseWithError(m.WritePrometheus(w))
	}()
	b := make([]byte, 4096)
	n, err := io.ReadFull(r, b)
	testutil.NoError(t, err)
	_ = r.Close()
	// Wait for the writer. Otherwise its allocations would be attributed to
	// later tests, some of which count allocations.
	<-written
	return string(b[:n])
}

type countingWriter struct {
	w            io.Writer
	bytesWritten int
}

func (c *countingWriter) Write(b []byte) (int, error) {
	c.bytesWritten += len(b)
	return c.w.Write(b)
}

func megabytes(n int) float64 { return float64(n) / 1e6 }

// anonymousRSS returns the process's anonymous resident memory in bytes. On
// systems other than Linux it returns the memory held by the Go runtime.
func anonymousRSS(t *testing.T) int {
	t.Helper()
	b, err := os.ReadFile("/proc/self/status")
	if err != nil {
		var s runtime.MemStats
		runtime.ReadMemStats(&s)
		return int(s.Sys - s.HeapReleased)
	}
	_, rest, _ := strings.Cut(string(b), "RssAnon:")
	kb, err := strconv.Atoi(strings.Fields(rest)[0])
	testutil.NoError(t, err)
	return kb << 10
}
