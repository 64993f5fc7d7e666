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

// TestRunPollsOnlyWhenNeeded verifies that [Tracker.Run] stays asleep while the
// waypoint has no problems. Run must wake up when it is notified, or when a
// predicted problem is due. It must then check every second until no problem
// remains.
func TestRunPollsOnlyWhenNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			mu    sync.Mutex
			log   bytes.Buffer
			now   []Problem
			polls int
		)
		notifier := NewNotifier()
		l := New(slog.New(slog.NewTextHandler(&log, nil)), notifier, func() []Problem {
			mu.Lock()
			defer mu.Unlock()
			polls++
			return now
		})
		go func() { _ = l.Run(t.Context()) }()
		set := func(all ...Problem) {
			mu.Lock()
			defer mu.Unlock()
			now = all
		}
		after := func(d time.Duration, wantPolls int, want string) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			logged := log.String()
			if polls != wantPolls {
				t.Errorf("polls = %d, want %d", polls, wantPolls)
			}
			if !strings.Contains(logged, want) || (want == "" && logged != "") {
				t.Errorf("log = %q, want %q", logged, want)
			}
			polls = 0
			log.Reset()
		}
		after(time.Hour, 1, "")

		set(Problem{Kind: ServiceDown, Reason: "down"})
		notifier.Notify()
		after(notifyDelay, 1, "why=down")
		after(10*time.Second, 10, "")
		set()
		after(time.Hour, 1, "resolved: an external service")

		for range 1000 { // simulate back-to-back pushes
			notifier.Notify()
			time.Sleep(10 * time.Millisecond)
		}
		after(time.Hour, 11, "")

		set(Problem{Kind: CertificateUnavailable, Reason: "ends", ReportAfter: time.Now().Add(time.Hour)}, Problem{
			Kind:        IstiodUnreachable,
			Reason:      "away",
			ReportAfter: time.Now().Add(5 * time.Second),
		})
		notifier.Notify()
		after(4*time.Second, 1, "")
		if all := l.ListActiveProblems(); len(all) > 0 {
			t.Errorf("ListActiveProblems() = %+v, want none", all)
		}
		after(2*time.Second, 2, "why=away")
	})
}
