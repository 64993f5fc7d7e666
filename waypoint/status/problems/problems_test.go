package problems

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestListLogsEachReasonOnce covers one error that affects many parts of the
// configuration. The error must be logged once when it begins and once when the
// last part is fixed. Meanwhile, every affected part must be listed with its
// start time.
func TestListLogsEachReasonOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		var now []Problem
		l := New(slog.New(slog.NewTextHandler(&log, nil)), nil, func() []Problem { return now })
		wantLogged := func(want int, words ...string) {
			t.Helper()
			l.LogChanges()
			if n := strings.Count(log.String(), "\n"); n != want {
				t.Errorf("%d lines, want %d: %s", n, want, &log)
			}
			for _, w := range words {
				if !strings.Contains(log.String(), w) {
					t.Errorf("output does not contain %s:\n%s", w, &log)
				}
			}
			log.Reset()
		}
		wantLogged(0)
		now = []Problem{
			{Kind: ConfigFailsClosed, Reason: "no such filter", AffectedScope: "a", TrafficImpact: ServesNone},
			{Kind: ConfigFailsClosed, Reason: "no such filter", AffectedScope: "b", TrafficImpact: ServesNone},
		}
		wantLogged(1, "fail closed", `why="no such filter"`, "parts=2")
		began := time.Now()
		time.Sleep(time.Minute)
		now = append(now, Problem{Kind: IstiodUnreachable, Reason: "away", TrafficImpact: ServesLastGoodConfig})
		wantLogged(1, "istiod is unreachable")
		all := l.ListActiveProblems()
		if len(all) != 3 {
			t.Fatalf("ListActiveProblems() = %+v, want three", all)
		}
		if !all[0].Since.Equal(began) {
			t.Errorf("first problem's Since = %v, want %v", all[0].Since, began)
		}
		if want := began.Add(time.Minute); !all[2].Since.Equal(want) {
			t.Errorf("last problem's Since = %v, want %v", all[2].Since, want)
		}
		now = now[1:2]
		wantLogged(1, "resolved: istiod is unreachable")
		now = nil
		wantLogged(1, "resolved: invalid or unsupported configuration; the affected requests fail closed")
		wantLogged(0)
	})
}

func TestKindsAreDocumented(t *testing.T) {
	page := testutil.ReadFile(t, "../../../docs/guides/troubleshooting.md")
	for _, k := range AllKinds {
		if logMessagesByKind[k] == "" || !strings.Contains(page, "| `"+string(k)+"` |") {
			t.Errorf("problem kind %s lacks a log message or a row in troubleshooting.md", k)
		}
	}
}
