package localratelimit

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// perConnectionConfig returns JSON for a local rate limit with
// local_rate_limit_per_downstream_connection set. It has one descriptor for
// each of the n paths "/0", "/1" and so on, and one descriptor that gives each
// user a separate token bucket.
func perConnectionConfig(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b,
			`{"entries":[{"key":"path","value":"/%d"}],"token_bucket":{"max_tokens":1,"fill_interval":"60s"}},`, i)
	}
	b.WriteString(`{"entries":[{"key":"user"}],"token_bucket":{"max_tokens":1,"fill_interval":"60s"}}`)
	return twoTokenBucket + `,` + alwaysEnforcedJSON +
		`,"local_rate_limit_per_downstream_connection":true,"max_dynamic_descriptors":1000,"descriptors":[` +
		b.String() + `],"rate_limits":` + rateLimitsConfig
}

func requestFromConn(conn uint64, headers ...string) func() *filter.Exchange {
	return func() *filter.Exchange {
		x := newRequest("a", headers...)
		x.Conn.ID = conn
		return x
	}
}

// TestPerConnectionMemoryIsBounded verifies that a connection uses memory only
// for the limits that its requests match, and that the total stays below
// maxConnLimiterBytes. Eviction must not reset the limiter of the current
// request's connection.
func TestPerConnectionMemoryIsBounded(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	w := newFixture(t)
	f := w.buildFilter(perConnectionConfig(1000))
	before := testutil.LiveHeap()
	for id := range uint64(20_000) {
		sendRequests(1, f, requestFromConn(id+1, "x-path", "/7"))
	}
	if used := testutil.LiveHeap() - before; used > 20_000*1000 {
		t.Errorf("20,000 connections that use one of 1,001 limits hold %d bytes each, want at most 1000", used/20_000)
	}
	for id := range uint64(300) {
		for user := range 500 {
			sendRequests(1, f, requestFromConn(id+1, "x-user", fmt.Sprint(user)))
		}
		w.expectEqual(sendRequests(1, f, requestFromConn(id+1, "x-user", "499")), "429")
	}
	used, counted := testutil.LiveHeap()-before, f.rateLimitSettings.limiters.perConnBytes.Load()
	if used > 2*maxConnLimiterBytes {
		t.Errorf("300 connections with 500 users each hold %d bytes, want at most %d", used, 2*maxConnLimiterBytes)
	}
	if counted > maxConnLimiterBytes || counted < maxConnLimiterBytes/2 {
		t.Errorf("counted bytes = %d, want %d to %d", counted, maxConnLimiterBytes/2, maxConnLimiterBytes)
	}
	runtime.KeepAlive(f)
}

// BenchmarkNewConnection measures the cost of per-connection rate limiting for
// the first request on a connection. The request matches one of many configured
// limits.
func BenchmarkNewConnection(b *testing.B) {
	for _, n := range []int{10, 100, 1000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			f := newFixture(b).buildFilter(perConnectionConfig(n))
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				x := requestFromConn(uint64(i+1), "x-path", "/7")()
				f.Request(x)
				x.ClearFilterPrivateData()
			}
		})
	}
}
