package cli

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestDisableHugePages(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	for mode, want := range map[string]int{
		"[always] madvise never\n": 1,
		"always [madvise] never\n": 0,
		"":                         1, // the file is missing
	} {
		testutil.NoError(t, unix.Prctl(unix.PR_SET_THP_DISABLE, 0, 0, 0, 0))
		file := filepath.Join(t.TempDir(), "enabled")
		if mode != "" {
			testutil.WriteFile(t, file, mode)
		}
		testutil.NoError(t, disableHugePages(file))
		if got := testutil.Must(unix.PrctlRetInt(unix.PR_GET_THP_DISABLE, 0, 0, 0, 0)); got != want {
			t.Errorf("in mode %q, PR_GET_THP_DISABLE = %d, want %d", mode, got, want)
		}
	}
}
