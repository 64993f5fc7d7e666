package callout

import (
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// TestOutageIsResolvedOnlyBySuccess verifies that the log does not call an
// outage resolved if the calls have merely stopped.
func TestOutageIsResolvedOnlyBySuccess(t *testing.T) {
	for want, end := range map[string]func(*OutageTracker){
		"resolved: ":          func(o *OutageTracker) { o.RecordCall("the service", "c", true, nil) },
		"not seen recently: ": func(*OutageTracker) { time.Sleep(outageExpiry + time.Second) },
	} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			outages := &OutageTracker{}
			tracker := problems.New(slog.New(slog.NewTextHandler(&log, nil)), nil, outages.Problems)
			outages.RecordCall("the service", "c", true, io.EOF)
			tracker.LogChanges()
			end(outages)
			tracker.LogChanges()
			if !strings.Contains(log.String(), want+"an external service") {
				t.Errorf("the log has %q, want %q", &log, want)
			}
		})
	}
}
