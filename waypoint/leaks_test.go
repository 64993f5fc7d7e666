package waypoint_test

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

func TestFailedNewLeavesNoGoroutines(t *testing.T) {
	checkExited := testutil.TrackGoroutines(func() {
		if _, err := waypoint.New(waypoint.Config{Node: &corev3.Node{Id: "waypoint"}}); err == nil {
			t.Fatal("New() without an xDS target succeeded, want an error")
		}
	}, endsWithConfig)
	testutil.Eventually(t, "the proxy's goroutines to exit", checkExited)
}

// stopAndCheckForLeaks ends every test that starts a waypoint. It fails the test
// unless all streams, budgets and goroutines have been returned.
func (m *fakeMeshEnvironment) stopAndCheckForLeaks(checkGoroutinesExited func() error) {
	defer m.stopWaypoint()
	// The clients have disconnected. Check this first, because a shutdown
	// would end any stream that the proxy has forgotten.
	testutil.Within(m.t, testutil.WaitLimit, m.checkStreamsEnded)
	if max(m.drain.GracePeriod, m.drain.MinDuration) > testutil.WaitLimit {
		return // the drain is meant to outlast the test
	}
	if m.drain.GracePeriod == defaultGracePeriod {
		m.server.StartDrain(true) // exit without waiting for it
	}
	m.stopWaypoint()
	select {
	case err := <-m.waypointExitErr:
		testutil.NoError(m.t, err)
	case <-time.After(testutil.WaitLimit):
		m.t.Fatal("the server did not exit after being stopped")
	}
	testutil.Eventually(m.t, "all borrowed memory to be returned", m.checkBudgetsUnused)
	testutil.Eventually(m.t, "the proxy's goroutines to exit", checkGoroutinesExited)
}

// checkInFlightGaugesZero returns an error if any gauge of in-flight requests,
// connections or buffered bytes is not zero.
func (m *fakeMeshEnvironment) checkInFlightGaugesZero() error {
	return errors.Join(m.checkStreamsEnded(), m.checkGaugesZero("window_grown_bytes", "window_queued_bytes"))
}

// checkStreamsEnded returns an error if a request, a tunnel or a client's
// connection is still counted.
func (m *fakeMeshEnvironment) checkStreamsEnded() error {
	return m.checkGaugesZero("requests_active", "hbone_streams_active", "hbone_connections_active",
		"upstream_requests_active", "upstream_requests_waiting", "upstream_retries_active")
}

func (m *fakeMeshEnvironment) checkGaugesZero(names ...string) error {
	var b strings.Builder
	_ = m.server.MetricsRegistry().WriteProxy(&b) // a broken extension fails only its own metrics
	for _, name := range names {
		_, rest, found := strings.Cut(b.String(), "\nwaypoint_"+name+" ")
		if value, _, _ := strings.Cut(rest, "\n"); !found || value != "0" {
			return fmt.Errorf("waypoint_%s = %q, want 0", name, value)
		}
	}
	return nil
}

// luaStateBytes is the most memory that idle Lua states hold in these tests.
const luaStateBytes = 2 << 20

// checkBudgetsUnused returns an error if any memory counts against a budget.
func (m *fakeMeshEnvironment) checkBudgetsUnused() error {
	usage := m.server.BufferBudget().Usage()
	// An active Lua script keeps its states for the next request.
	if usage.HeldBytes <= luaStateBytes && m.configuresLua() {
		usage.HeldBytes = min(usage.HeldBytes, 0)
	}
	if usage.HeldBytes > 0 {
		runtime.GC() // releases the states of replaced scripts
	}
	if usage != (h2.BudgetUsage{}) {
		return fmt.Errorf("the buffer budget has %+v in use, want nothing", usage)
	}
	if n := m.server.RetryBytes(); n != 0 {
		return fmt.Errorf("the retry budget has %d bytes in use, want 0", n)
	}
	return nil
}

func (m *fakeMeshEnvironment) configuresLua() bool {
	for _, r := range append(m.ads.List(xdsclient.TypeListener), m.ads.List(xdsclient.TypeExtensionConfig)...) {
		if bytes.Contains(r.GetResource().GetValue(), []byte("filters.http.lua.v3")) {
			return true
		}
	}
	return false
}

// endsWithConfig reports whether a goroutine belongs to a filter's configuration,
// and therefore runs until that is garbage collected. These are the idle
// coroutines of a middleware, and the retries of a Wasm download.
func endsWithConfig(stack string) bool {
	if strings.Contains(stack, "extension.newCoroutine") {
		return !strings.Contains(stack, "extension.(*call)")
	}
	return strings.Contains(stack, "fetchWithRetry")
}
