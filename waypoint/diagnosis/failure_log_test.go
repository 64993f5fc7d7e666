package diagnosis

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
)

// captureLog calls record with a new Log and returns the lines that it writes.
func captureLog(t *testing.T, record func(l *Log)) string {
	t.Helper()
	var b strings.Builder
	l := NewLog(eventlog.New(slog.New(slog.NewTextHandler(&b, nil))))
	record(l)
	ended, stop := context.WithCancel(t.Context())
	stop()
	if err := l.Run(ended); err != nil {
		t.Error(err)
	}
	return b.String()
}

// TestDifferentReasonsAreLoggedSeparately verifies that two reasons on one
// route produce two log lines and two rows in /top.
func TestDifferentReasonsAreLoggedSeparately(t *testing.T) {
	var all []FailureCount
	lines := captureLog(t, func(l *Log) {
		for _, reason := range []string{
			"Jwt is expired since 2020-09-13", "Jwt issuer is not configured", "Jwt is expired since 2021-01-01",
		} {
			l.RecordFailure(&telemetry.Record{Method: "GET", Path: "/", UpstreamCluster: "a", ResponseCode: 401},
				&failures.Failure{Cause: failures.TokenRefused, Said: reason})
		}
		all = l.FailureGroups()
	})
	if n := strings.Count(lines, "cause=token_refused"); n != 2 {
		t.Errorf("log has %d token_refused lines, want 2:\n%s", n, lines)
	}
	if len(all) != 2 {
		t.Fatalf("FailureGroups() = %+v, want two", all)
	}
	if n := all[0].Count + all[1].Count; n != 3 {
		t.Errorf("failures in both groups = %d, want 3", n)
	}
	if all[0].FailureGroupID == all[1].FailureGroupID {
		t.Errorf("both groups have the ID %v, want distinct IDs", all[0].FailureGroupID)
	}
}

func TestOnlyGroupBeyondLimitIsMixed(t *testing.T) {
	l := NewLog(eventlog.New(nil))
	for i := range 503 {
		record := &telemetry.Record{UpstreamCluster: strconv.Itoa(i)}
		l.RecordFailure(record, &failures.Failure{Cause: failures.NoEndpoints})
	}
	var mixedCounts []uint64
	for _, group := range l.FailureGroups() {
		if group.IsMixed {
			mixedCounts = append(mixedCounts, group.Count)
		}
	}
	if len(mixedCounts) != 1 || mixedCounts[0] != 3 {
		t.Errorf("the mixed groups count %v, want one that counts 3", mixedCounts)
	}
}

// TestClientInputIsSanitized verifies that client input cannot break out of its
// log line or make it long, and that a multi-line error stays readable.
func TestClientInputIsSanitized(t *testing.T) {
	line := captureLog(t, func(l *Log) {
		l.RecordFailure(&telemetry.Record{
			Method:    "GET",
			Path:      "/a\nmsg=\"request denied\"\x1b[2J\u202e?token=secret",
			Authority: strings.Repeat("x", 10_000),
			RequestID: "\r\n",
		},
			&failures.Failure{
				Cause: failures.TokenRefused,
				Said:  failures.Clean("no valid key:\nkeys[0]\r\n\tkeys[1] \x00" + strings.Repeat("é", 1000)),
			})
	})
	line = strings.TrimSuffix(line, "\n")
	if strings.ContainsAny(line, "\n\r\x1b\x00\u202e") {
		t.Errorf("log line = %q, want no control characters", line)
	}
	if strings.Contains(line, "secret") {
		t.Errorf("log line = %q, want no secrets", line)
	}
	if len(line) > 1500 {
		t.Errorf("log line has %d bytes, want at most 1500", len(line))
	}
	if !strings.Contains(line, "no valid key: keys[0]; keys[1] ") {
		t.Errorf(`log line = %q, want it to contain "no valid key: keys[0]; keys[1] "`, line)
	}
}
