package lab

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestNewBuildDirDeletesOnlyAbandonedBuildDirs(t *testing.T) {
	temp := t.TempDir()
	leftover := filepath.Join(temp, buildDirPrefix+"1") // from a run that was killed
	if err := os.MkdirAll(filepath.Join(leftover, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	first, err := newBuildDir(temp)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(leftover); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat() of the abandoned directory = %v, want ErrNotExist", err)
	}
	second, err := newBuildDir(temp) // while the first is still locked
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range []*buildDir{first, second} {
		if _, err := os.Stat(d.dir); err != nil {
			t.Error(err)
		}
		if err := d.remove(); err != nil {
			t.Error(err)
		}
	}
}
