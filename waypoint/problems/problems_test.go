package problems

import (
	"bytes"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// One mistake that concerns many parts is one line, when it begins. The list has all of them, since when they are there, and the end of the last one is told, too.
func TestList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		var now []Problem
		l := New(slog.New(slog.NewTextHandler(&log, nil)), nil, func() []Problem { return now })
		said := func(want int, words ...string) {
			t.Helper()
			l.Tell()
			if n := strings.Count(log.String(), "\n"); n != want {
				t.Errorf("%d lines, want %d: %s", n, want, &log)
			}
			for _, w := range words {
				if !strings.Contains(log.String(), w) {
					t.Errorf("no %s in %s", w, &log)
				}
			}
			log.Reset()
		}
		said(0)
		now = []Problem{{Kind: Refused, Reason: "no such filter", Affects: "a", Serves: Nobody}, {Kind: Refused, Reason: "no such filter", Affects: "b", Serves: Nobody}}
		said(1, "fail closed", `why="no such filter"`, "parts=2")
		began := time.Now()
		time.Sleep(time.Minute)
		now = append(now, Problem{Kind: Istiod, Reason: "away", Serves: LastGood})
		said(1, "istiod is unreachable")
		if all := l.Now(); len(all) != 3 || !all[0].Since.Equal(began) || !all[2].Since.Equal(began.Add(time.Minute)) {
			t.Errorf("%+v", all)
		}
		now = now[1:2]
		said(1, "resolved: istiod is unreachable")
		now = nil
		said(1, "resolved: invalid or unsupported configuration; the affected requests fail closed")
		said(0)
	})
}

func TestKindsAreExplained(t *testing.T) {
	page, err := os.ReadFile("../../docs/guides/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, k := range Kinds {
		if messages[k] == "" || !strings.Contains(string(page), "| `"+string(k)+"` |") {
			t.Errorf("%s is not explained", k)
		}
	}
}
