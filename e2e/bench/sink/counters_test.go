package sink_test

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/bench/sink"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestLinesCountsProcessOutput(t *testing.T) {
	l, err := sink.NewLineCounter()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "seq", "100000")
	cmd.Stdout = l.PipeWriter()
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	testutil.WaitFor(t, "all lines", func() bool { return l.Count() >= 100_000 })
	if l.Count() != 100_000 || !strings.HasPrefix(l.FirstBytesReceived(), "1\n2\n3\n") {
		t.Errorf("counted %d lines that start with %.20q, want 100000 from 1", l.Count(), l.FirstBytesReceived())
	}
	l.Close()
}

func TestSpansCountsPostedSpans(t *testing.T) {
	s, err := sink.NewSpanCounter("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	post := func(path, body string) int {
		resp, err := http.Post("http://"+s.Addr()+path, "application/json",
			strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close() // the body is not needed
		return resp.StatusCode
	}
	got := post("/api/v2/spans", `[{"traceId":"1","id":"2"},{"traceId":"1","id":"3"}]`)
	if got != http.StatusAccepted || s.Count() != 2 {
		t.Errorf("POST /api/v2/spans: status %d, %d spans, want 202 and 2 spans", got, s.Count())
	}
	if got := post("/elsewhere", `[{"traceId":"1"}]`); got != http.StatusNotFound || s.Count() != 2 {
		t.Errorf("POST /elsewhere: status %d, %d spans, want 404 and still 2 spans", got, s.Count())
	}
}
