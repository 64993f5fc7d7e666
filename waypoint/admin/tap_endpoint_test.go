package admin

import (
	"bufio"
	"context"
	"net/http"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// TestTapWatcherLimit verifies that /tap accepts watchers up to the limit, and
// that a disconnected watcher frees its slot.
func TestTapWatcherLimit(t *testing.T) {
	e := newTestEnv(t)
	all := e.adminServer.dataSources.LiveRequestTap()
	watch := func() (status int, leave func()) {
		ctx, cancel := context.WithCancel(t.Context())
		r, err := http.NewRequestWithContext(ctx, http.MethodGet,
			"http://"+e.adminServer.AdminAddr().String()+"/tap", nil)
		testutil.NoError(t, err)
		resp, err := http.DefaultClient.Do(r) //nolint:bodyclose // leave closes the body
		testutil.NoError(t, err)
		// Wait until the watch has started.
		if _, err := bufio.NewReader(resp.Body).ReadString('\n'); err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, func() {
			cancel()
			_ = resp.Body.Close()
		}
	}
	for range 2 {
		var leave []func()
		for range tap.MaxWatchers {
			status, stop := watch()
			if status != http.StatusOK {
				t.Fatalf("status after %d watchers = %d, want 200", len(leave), status)
			}
			leave = append(leave, stop)
		}
		status, stop := watch()
		if leave = append(leave, stop); status != http.StatusTooManyRequests {
			t.Errorf("status for a watcher over the limit = %d, want 429", status)
		}
		for _, f := range leave {
			f()
		}
		testutil.WaitFor(t, "the tap to stop", func() bool { return !all.On() })
	}
}
