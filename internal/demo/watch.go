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

	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
)

// quiet is how long no file may have changed before the manifests are read: editors write in several steps.
const reloadDebounce = 100 * time.Millisecond

// watch tells changed when a manifest has changed: a file, or those of a folder with its subfolders.
func watchManifests(root string, changed chan<- struct{}) (stop func(), err error) {
	w, err := fsnotify.NewWatcher()
	if err != nil {
		return nil, fmt.Errorf("watching %s: %w", root, err)
	}
	if err := addWatches(w, root); err != nil {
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
					_ = addWatches(w, e.Name) // if it is a folder; one that has gone again needs no watching
				}
				// A mounted ConfigMap changes by a symbolic link that is no manifest by its name.
				if manifests.IsManifest(e.Name) || e.Has(fsnotify.Create|fsnotify.Rename) {
					timer = time.After(reloadDebounce)
				}
			case _, ok := <-w.Errors:
				if !ok {
					return
				}
				timer = time.After(reloadDebounce) // events may be lost: look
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

// follow watches a folder with its subfolders. Of a file it watches the folder: editors put another one in its place.
func addWatches(w *fsnotify.Watcher, root string) error {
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
