package demo

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/fsnotify/fsnotify"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// reloadDebounce is how long the files must remain unchanged before the
// manifests are reloaded, because editors write a file in several steps.
const reloadDebounce = 100 * time.Millisecond

// watchManifests watches the file or directory tree at root. Whenever a
// manifest there changes, it sends a value on the given channel.
func watchManifests(root string, changed chan<- struct{}) (stop func(), err error) {
	w, err := fsnotify.NewWatcher()
	if err != nil {
		return nil, fmt.Errorf("watching %s: %w", root, err)
	}
	if err := watchDirectoryTree(w, root); err != nil {
		_ = w.Close()
		return nil, fmt.Errorf("watching %s: %w", root, err)
	}
	go func() {
		var timer <-chan time.Time
		for {
			select {
			case e, ok := <-w.Events:
				if !ok {
					return
				}
				if e.Has(fsnotify.Create) {
					// Watch a new directory. An error means that it was removed
					// again and needs no watch.
					_ = watchDirectoryTree(w, e.Name)
				}
				// A mounted ConfigMap is updated by replacing a symbolic link
				// whose name is not that of a manifest.
				if manifests.IsManifest(e.Name) || e.Has(fsnotify.Create|fsnotify.Rename) {
					timer = time.After(reloadDebounce)
				}
			case _, ok := <-w.Errors:
				if !ok {
					return
				}
				timer = time.After(reloadDebounce) // events may have been lost, so reload
			case <-timer:
				timer = nil
				select {
				case changed <- struct{}{}:
				default:
				}
			}
		}
	}()
	return func() { _ = w.Close() }, nil
}

// watchDirectoryTree adds the directory root and its non-hidden subdirectories
// to w. If root is a file, it watches the parent directory instead, because
// editors replace files.
func watchDirectoryTree(w *fsnotify.Watcher, root string) error {
	if info, err := os.Stat(root); err != nil || !info.IsDir() {
		return errors.Join(err, w.Add(filepath.Dir(root)))
	}
	return filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case path != root && !e.IsDir():
			return nil
		case path != root && strings.HasPrefix(e.Name(), "."):
			return fs.SkipDir
		}
		return w.Add(path)
	})
}
