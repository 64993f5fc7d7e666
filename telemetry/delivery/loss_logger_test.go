package delivery

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestLossesAreLogged verifies that the first retry and the first loss are
// logged immediately, continuing losses once per minute, and the recovery when
// it happens.
func TestLossesAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		l := LossLogger{
			What:  "spans",
			Where: "the trace collector",
			Log: slog.New(slog.NewTextHandler(&log,
				&slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
					if a.Key == slog.TimeKey {
						return slog.Attr{}
					}
					return a
				}})),
		}
		began := time.Now()
		expectLog := func(step, want string) {
			t.Helper()
			if got := strings.TrimSpace(log.String()); got != want {
				t.Errorf("%s at %v: logged %q, want %q", step, time.Since(began), got, want)
			}
			log.Reset()
		}
		after := func(d time.Duration, lost uint64, err error, want string) {
			t.Helper()
			time.Sleep(d)
			l.Add(lost, err)
			l.Tell(lost == 0)
			expectLog(fmt.Sprintf("Add(%d, %v) and Tell()", lost, err), want)
		}
		waits := func(d time.Duration, want string) {
			t.Helper()
			time.Sleep(d)
			l.Waits(errCollectorBusy)
			expectLog("Waits()", want)
		}
		down, full := errors.New("refused"), errors.New("full")
		const wait = `level=WARN msg="failed to send spans to the trace collector; retrying" error=busy`
		const again = `level=INFO msg="the trace collector is accepting spans again"`
		const lost = `level=WARN msg="dropped spans that could not be delivered to the trace collector" error=refused lost=`
		after(0, 0, nil, "")
		waits(0, wait)
		waits(time.Second, "")
		after(time.Second, 0, nil, again)
		waits(time.Second, "") // logged less than a minute ago
		after(time.Second, 0, nil, "")
		after(0, 10, down, lost+"10")
		after(time.Second, 10, down, "")
		after(30*time.Second, 5, full, "")
		after(29*time.Second, 1, down, lost+"16")
		waits(time.Minute, "") // the problem is already reported
		after(time.Second, 0, nil, again)
		after(time.Second, 0, nil, "")
		after(time.Minute, 3, down, lost+"3")
		after(time.Second, 4, down, "")
		l.End()
		expectLog("first End()", lost+"4")
		l.End()
		expectLog("second End()", "")

		// A collector may accept all items and still return a warning.
		const warning = `level=WARN msg="the trace collector accepted spans with a warning" warning="use v2"`
		after(time.Minute, 0, &Rejected{Why: "use v2"}, warning+"\n"+again)
		after(time.Second, 0, &Rejected{Why: "use v2"}, "")
	})
}
