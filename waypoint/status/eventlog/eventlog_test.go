package eventlog

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A lineRecorder records each log line and the time at which it was written.
type lineRecorder struct {
	mu    sync.Mutex
	lines []string
	times []time.Time
}

func (r *lineRecorder) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = append(r.lines, string(p))
	r.times = append(r.times, time.Now())
	return len(p), nil
}

// withRunningLog calls f with a running Log inside a synctest bubble.
func withRunningLog(t *testing.T, f func(l *Log, r *lineRecorder)) {
	synctest.Test(t, func(t *testing.T) {
		b := &lineRecorder{}
		l := New(slog.New(slog.NewTextHandler(b, nil)))
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- l.Run(ctx) }()
		f(l, b)
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A testEvent is an Event that logs its string value as the message.
type testEvent string

func (e testEvent) LogLine() (slog.Level, string, []slog.Attr) { return slog.LevelWarn, string(e), nil }

func recordEvent(l *Log, k Key, text string) {
	if c := l.CountEvent(k); c != nil {
		c.Enqueue(testEvent(text))
	}
}

// TestFirstEventLoggedThenAggregated verifies that the first event of a kind is
// logged immediately, and that later events are logged as a count with one
// example.
func TestFirstEventLoggedThenAggregated(t *testing.T) {
	withRunningLog(t, func(l *Log, r *lineRecorder) {
		a := Key{Cause: "no_endpoints", Subject: "a"}
		recordEvent(l, a, "first")
		synctest.Wait()
		if len(r.lines) != 1 {
			t.Fatalf("log = %q, want one line", r.lines)
		}
		if !strings.Contains(r.lines[0], "msg=first") {
			t.Fatalf(`log line = %q, want it to contain "msg=first"`, r.lines[0])
		}
		if strings.Contains(r.lines[0], "times=") {
			t.Fatalf("log line = %q, want no count", r.lines[0])
		}
		for i := range 1000 {
			recordEvent(l, a, fmt.Sprint("then", i))
		}
		time.Sleep(repeatedEventLogInterval + time.Second)
		synctest.Wait()
		if len(r.lines) != 2 || !strings.Contains(r.lines[1], "msg=then0 times=1000") {
			t.Fatalf(`log = %q, want a second line with "msg=then0 times=1000"`, r.lines)
		}
		all := l.Summaries()
		if len(all) != 1 {
			t.Fatalf("Summaries() = %+v, want one", all)
		}
		if all[0].Count != 1001 {
			t.Errorf("Count = %d, want 1001", all[0].Count)
		}
		if want := testEvent("then0"); all[0].LatestSampleEvent != want {
			t.Errorf("LatestSampleEvent = %v, want %v", all[0].LatestSampleEvent, want)
		}
	})
}

// TestNewCausesAreLoggedImmediately verifies that rate limiting does not delay
// a new kind of event while forty services keep failing with the same error. An
// event is new if its key has an unseen Cause or an unseen ReasonHash.
func TestNewCausesAreLoggedImmediately(t *testing.T) {
	withRunningLog(t, func(l *Log, r *lineRecorder) {
		for range 600 {
			for s := range 40 {
				recordEvent(l, Key{Cause: "no_endpoints", Subject: fmt.Sprint("service", s)}, "old")
			}
			time.Sleep(100 * time.Millisecond)
		}
		for _, kind := range []Key{
			{Cause: "endpoint_reset", Subject: "service1"},
			{Cause: "no_endpoints", Subject: "service1", ReasonHash: 1},
		} {
			recordEvent(l, kind, "new")
			synctest.Wait()
			if !strings.Contains(strings.Join(r.lines, ""), "msg=new") {
				t.Errorf("the new cause %+v was not logged, want it logged at once", kind)
			}
			r.lines = nil
		}
	})
}

// TestLineRateIsLimited verifies that only a few lines per second are written,
// regardless of the number of kinds and events.
func TestLineRateIsLimited(t *testing.T) {
	withRunningLog(t, func(l *Log, r *lineRecorder) {
		for range 60 {
			for cause := range 50 {
				for s := range 40 {
					recordEvent(l, Key{Cause: fmt.Sprint("cause", cause), Subject: fmt.Sprint("service", s)}, "x")
				}
			}
			time.Sleep(time.Second)
		}
		synctest.Wait()
		if n := len(r.lines); n < 60 || n > repeatedEventLineBurst+newCauseLineBurst+60*2*linesPerSecond {
			t.Errorf("logged %d lines in a minute, want at least 60 and within the rate limit", n)
		}
		if n := len(l.counters); n > maxEventKeys+50 {
			t.Errorf("the log tracks %d keys, want about %v at most", n, maxEventKeys)
		}
	})
}

// TestFloodOfDistinctReasonsDoesNotSuppressOtherLogLines simulates a client
// that triggers 10,000 errors, each with a different message. It verifies that
// other errors, and the errors of other services, are still logged.
func TestFloodOfDistinctReasonsDoesNotSuppressOtherLogLines(t *testing.T) {
	withRunningLog(t, func(l *Log, r *lineRecorder) {
		for i := range 10_000 {
			recordEvent(l, Key{Cause: "token_refused", Subject: "a", ReasonHash: uint64(i + 1)}, "made up")
		}
		recordEvent(l, Key{Cause: "token_refused", Subject: "b", ReasonHash: 7}, "other")
		if n := len(l.counters); n != maxReasonsPerCause+2 {
			t.Errorf("the log tracks %d reasons, want %v", n, maxReasonsPerCause+2)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		text, all := strings.Join(r.lines, ""), 0
		for _, line := range r.lines {
			if _, times, ok := strings.Cut(strings.TrimSpace(line), "times="); ok {
				n, err := strconv.Atoi(times)
				if err != nil {
					t.Error(err)
				}
				all += n
			} else if strings.Contains(line, "made up") {
				all++
			}
		}
		if !strings.Contains(text, "msg=other") || all != 10_000 {
			t.Errorf("logged %d events, want all 10000 in a bounded number of lines, and msg=other: %s", all, text)
		} else if len(r.lines) > maxReasonsPerCause+5 {
			t.Errorf("logged %d lines, want at most %d", len(r.lines), maxReasonsPerCause+5)
		}
	})
}
