package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// buildDirPrefix is the name prefix of the temporary directories into which
// [Main] builds programs. Apart from its cache (GOWAYPOINT_LAB_CACHE), these
// directories are all that the test cluster creates outside its own Linux
// namespaces.
const buildDirPrefix = "gowaypoint-lab-"

// A buildDir is a temporary directory for built programs. It stays locked while
// the process that owns it is running.
type buildDir struct {
	dir      string
	lockFile *os.File
}

// newBuildDir creates and locks a build directory in temp. It first removes the
// build directories of earlier runs that were killed before they could clean
// up.
func newBuildDir(temp string) (*buildDir, error) {
	leftovers, err := filepath.Glob(filepath.Join(temp, buildDirPrefix+"*"))
	if err != nil {
		return nil, err
	}
	for _, dir := range leftovers {
		old, err := lockBuildDir(dir)
		if err != nil {
			continue // its owner is running or just removed it
		}
		if err := old.remove(); err != nil {
			return nil, fmt.Errorf("removing the files of an earlier run: %w", err)
		}
	}
	for {
		dir, err := os.MkdirTemp(temp, buildDirPrefix)
		if err != nil {
			return nil, err
		}
		// A lab that is starting concurrently may have mistaken the new
		// directory for a leftover. The directory is safe to use once it is
		// locked and still exists.
		if made, err := lockBuildDir(dir); err == nil {
			if _, err := os.Stat(dir); err == nil {
				return made, nil
			}
			_ = made.remove() // another lab already removed it
		}
	}
}

func lockBuildDir(dir string) (*buildDir, error) {
	lock, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return &buildDir{dir, lock}, nil
}

func (d *buildDir) remove() error {
	return errors.Join(os.RemoveAll(d.dir), d.lockFile.Close())
}
