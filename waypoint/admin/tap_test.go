package admin

import (
	"bufio"
	"context"
	"net/http"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// As many may look at requests as there is room for, and whoever goes makes room for the next.
func TestWatchersComeAndGo(t *testing.T) {
	w := newWorld(t)
	all := w.server.src.Tap()
	look := func() (status int, leave func()) {
		ctx, cancel := context.WithCancel(t.Context())
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+w.server.AdminAddr().String()+"/tap", nil)
		if err != nil {
			t.Fatal(err)
		}
		answer, err := http.DefaultClient.Do(r) //nolint:bodyclose // leave does
		if err != nil {
			t.Fatal(err)
		}
		if _, err := bufio.NewReader(answer.Body).ReadString('\n'); err != nil { // it looks
			t.Fatal(err)
		}
		return answer.StatusCode, func() {
			cancel()
			_ = answer.Body.Close()
		}
	}
	for range 2 {
		var leave []func()
		for range tap.MaxWatchers {
			status, gone := look()
			if status != http.StatusOK {
				t.Fatalf("%d watchers, and the next gets %d", len(leave), status)
			}
			leave = append(leave, gone)
		}
		status, gone := look()
		if leave = append(leave, gone); status != http.StatusTooManyRequests {
			t.Errorf("one more than there is room for gets %d", status)
		}
		for _, f := range leave {
			f()
		}
		w.await("that nobody looks", func() bool { return !all.On() })
	}
}
