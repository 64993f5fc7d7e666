package exchange

import (
	"slices"
	"testing"
	"testing/synctest"
	"unsafe"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// cacheLineSize is the size of a CPU cache line in bytes.
const cacheLineSize = 64

// A cacheLineCountingAccessLogger measures how many CPU cache lines a request
// uses. It is installed as an access log, and records which cache lines of the
// request's exchange struct are non-zero when the request is logged.
type cacheLineCountingAccessLogger struct{ usedCacheLines []int }

func (l *cacheLineCountingAccessLogger) Log(r *telemetry.Record) {
	e := (*exchange)(unsafe.Add(unsafe.Pointer(r), -int(unsafe.Offsetof(exchange{}.fwd.rec))))
	all := unsafe.Slice((*byte)(unsafe.Pointer(e)), unsafe.Sizeof(*e))
	for i := 0; i < len(all); i += cacheLineSize {
		if slices.ContainsFunc(all[i:min(len(all), i+cacheLineSize)], func(b byte) bool { return b != 0 }) {
			l.usedCacheLines = append(l.usedCacheLines, i/cacheLineSize)
		}
	}
}

// TestExchangeCacheFootprint fails if exchange, the per-request state struct,
// grows in size, or if a plain GET touches more of its CPU cache lines.
//
// With hundreds of requests in flight, their state does not fit in the CPU
// cache, and cache misses dominate the cost of a request. Add only fields that
// a plain request does not touch. The limits equal the current measurements, so
// lower them when you shrink the struct.
func TestExchangeCacheFootprint(t *testing.T) {
	const maxLines, maxBytes = 31, 3896
	l := &cacheLineCountingAccessLogger{}
	synctest.Test(t, func(t *testing.T) {
		e := newTestEnv(t)
		e.endpointScript = []string{"200 hello"}
		e.compileRoute(`"route":{"cluster":"c"}`, "")
		e.httpManager.AccessLogs = []filter.AccessLogger{l}
		e.sendRequests([]string{"GET /"})
	})
	t.Logf("a GET has something in %d of %d cache lines: %v", len(l.usedCacheLines),
		unsafe.Sizeof(exchange{})/cacheLineSize, l.usedCacheLines)
	if len(l.usedCacheLines) > maxLines || len(l.usedCacheLines) == 0 {
		t.Errorf("a GET uses %d cache lines, want 1 to %d", len(l.usedCacheLines), maxLines)
	}
	if n := unsafe.Sizeof(exchange{}); n > maxBytes {
		t.Errorf("Sizeof(exchange) = %d, want at most %d", n, maxBytes)
	}
}
