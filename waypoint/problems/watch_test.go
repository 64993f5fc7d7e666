package problems

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// While all is well nobody is asked. The bell, or the time at which a problem is due, wakes the watch; then it looks each second until all is well again.
func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			mu    sync.Mutex
			log   bytes.Buffer
			now   []Problem
			looks int
		)
		bell := NewBell()
		l := New(slog.New(slog.NewTextHandler(&log, nil)), bell, func() []Problem {
			mu.Lock()
			defer mu.Unlock()
			looks++
			return now
		})
		go func() { _ = l.Run(t.Context()) }()
		set := func(all ...Problem) {
			mu.Lock()
			defer mu.Unlock()
			now = all
		}
		after := func(d time.Duration, wantLooks int, want string) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			if said := log.String(); looks != wantLooks || !strings.Contains(said, want) || want == "" && said != "" {
				t.Errorf("%d looks, want %d; the log has %q, want %q", looks, wantLooks, said, want)
			}
			looks = 0
			log.Reset()
		}
		after(time.Hour, 1, "")

		set(Problem{Kind: Service, Reason: "down"})
		bell.Ring()
		after(afterRing, 1, "why=down")
		after(10*time.Second, 10, "")
		set()
		after(time.Hour, 1, "resolved: an external service")

		for range 1000 { // pushes without a pause
			bell.Ring()
			time.Sleep(10 * time.Millisecond)
		}
		after(time.Hour, 11, "")

		set(Problem{Kind: Certificate, Reason: "ends", Due: time.Now().Add(time.Hour)}, Problem{Kind: Istiod, Reason: "away", Due: time.Now().Add(5 * time.Second)})
		bell.Ring()
		after(4*time.Second, 1, "")
		if all := l.Now(); len(all) > 0 {
			t.Errorf("nothing is due, and the list has %+v", all)
		}
		after(2*time.Second, 2, "why=away")
	})
}
