package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// programsPrefix begins the names of the folders that [Main] builds into. They
// are all that a lab puts outside of its namespaces and its cache.
const buildDirPrefix = "gowaypoint-lab-"

// folder is one of them. As long as its owner lives, it is locked.
type buildDir struct {
	dir  string
	lock *os.File
}

// programsFolder makes a folder in temp, and takes away those whose owners were
// killed before they could.
func newBuildDir(temp string) (*buildDir, error) {
	leftovers, err := filepath.Glob(filepath.Join(temp, buildDirPrefix+"*"))
	if err != nil {
		return nil, err
	}
	for _, dir := range leftovers {
		old, err := lockBuildDir(dir)
		if err != nil {
			continue // its owner lives, or has just removed it
		}
		if err := old.remove(); err != nil {
			return nil, fmt.Errorf("removing what an earlier run has left: %w", err)
		}
	}
	for {
		dir, err := os.MkdirTemp(temp, buildDirPrefix)
		if err != nil {
			return nil, err
		}
		// A lab that starts right now may have taken it for a leftover. Once
		// it is locked, and there, it is ours.
		if made, err := lockBuildDir(dir); err == nil {
			if _, err := os.Stat(dir); err == nil {
				return made, nil
			}
			_ = made.remove() // it is gone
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

func (f *buildDir) remove() error {
	return errors.Join(os.RemoveAll(f.dir), f.lock.Close())
}
