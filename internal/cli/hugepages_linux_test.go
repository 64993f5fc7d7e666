package cli

import (
	"log/slog"
	"os"
	"regexp"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMemoryLimitTurnsOffHugePages(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	m := &containerMemoryLimitTracker{
		readLimit: func() (uint64, error) { return 1 << 30, nil },
		log:       slog.New(slog.DiscardHandler),
	}
	m.setInitialGCLimit()
	status := testutil.Must(os.ReadFile("/proc/self/status"))
	if !regexp.MustCompile(`THP_enabled:\s+0`).Match(status) {
		t.Errorf("huge pages are still enabled:\n%s", status)
	}
}
