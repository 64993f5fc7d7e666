package exchange

import (
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestRelayKeepsOnlyCompleteBodiesDuringOverload(t *testing.T) {
	const liveBytes = 64 << 20
	live := make([]byte, liveBytes)
	runtime.GC()
	for _, tc := range []struct {
		name            string
		limit           int64
		complete, retry bool
	}{
		{"unfinished body with free memory", 64 * liveBytes, false, true},
		{"unfinished body during overload", liveBytes, false, false},
		{"complete body during overload", liveBytes, true, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			before := debug.SetMemoryLimit(-1)
			defer debug.SetMemoryLimit(before)
			monitor := memory.NewMonitor(memory.Options{LimitBytes: tc.limit})
			proxy := &Proxy{Admission: monitor.NewAdmissionLimiter(1, new(atomic.Int64))}
			testutil.WaitFor(t, "the monitor to set the runtime's limit", func() bool {
				return debug.SetMemoryLimit(-1) != before
			})

			r := newRelay(&bodyFilterChain{}, clientBudget{env: proxy}, 1<<20)
			defer r.discard()
			r.send(message.Chunk{Bytes: []byte("body")}, &bodyFilterChain{complete: tc.complete}, nil)
			if got := r.pause(); got != tc.retry {
				t.Errorf("pause() = %t, want %t", got, tc.retry)
			}
		})
	}
	runtime.KeepAlive(live)
}
