package traffic_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

func TestLogLimitsAreNamed(t *testing.T) {
	for want, log := range map[string]string{
		"line 2: the line exceeds the limit of 1 MiB":   istioLogLine + "\n" + strings.Repeat("x", 1<<20+1),
		"the JSON document exceeds the limit of 64 MiB": `{"events": "` + strings.Repeat("x", 64<<20) + `"}`,
	} {
		r := testutil.Must(traffic.NewLogReader(traffic.LogReaderOptions{}))
		err := r.Read("log", strings.NewReader(log), func(*traffic.LogEntry) {})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Read() = %v, want an error with %q", err, want)
		}
	}
}

func TestLineAtTheLimitIsRead(t *testing.T) {
	for _, ending := range []string{"", "\n", "\r\n"} {
		r := testutil.Must(traffic.NewLogReader(traffic.LogReaderOptions{}))
		log := istioLogLine + "\n" + strings.Repeat("x", 1<<20) + ending
		if err := r.Read("log", strings.NewReader(log), func(*traffic.LogEntry) {}); err != nil {
			t.Errorf("with the line ending %q: %v", ending, err)
		}
	}
}
