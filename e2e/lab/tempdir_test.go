package lab

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestNewBuildDirDeletesOnlyAbandonedBuildDirs(t *testing.T) {
	temp := t.TempDir()
	leftover := filepath.Join(temp, buildDirPrefix+"1") // from a run that was killed
	testutil.NoError(t, os.MkdirAll(filepath.Join(leftover, "bin"), 0o755))
	first, err := newBuildDir(temp)
	testutil.NoError(t, err)
	if _, err := os.Stat(leftover); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat() of the abandoned directory = %v, want ErrNotExist", err)
	}
	second, err := newBuildDir(temp) // while the first is still locked
	testutil.NoError(t, err)
	for _, d := range []*buildDir{first, second} {
		if _, err := os.Stat(d.dir); err != nil {
			t.Error(err)
		}
		if err := d.remove(); err != nil {
			t.Error(err)
		}
	}
}
