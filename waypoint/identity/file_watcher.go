package identity

import (
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"github.com/fsnotify/fsnotify"
)

// fileResyncInterval is how often watched files are reloaded even without an
// event. This covers directories that appear late, bind mounts and lost events.
// Reading a few small files is cheap.
const fileResyncInterval = 10 * time.Second

// A fileWatcher runs callbacks after files change. It watches the parent
// directories, because Kubernetes updates a mounted secret by swapping a
// symbolic link in the same directory. A watch on the file itself would not
// report that.
type fileWatcher struct {
	debounce time.Duration
	log      *slog.Logger
	done     chan struct{}

	mu sync.Mutex
	// inotify is nil before the first watch, or if the system cannot provide
	// one. Changes are then detected only by the periodic resync.
	inotify     *fsnotify.Watcher
	started     bool
	closed      bool
	watchedDirs map[string]bool // a set
	callbacks   []func()
}

func newFileWatcher(debounce time.Duration, log *slog.Logger) *fileWatcher {
	return &fileWatcher{debounce: debounce, log: log, done: make(chan struct{}), watchedDirs: map[string]bool{}}
}

// watch registers fn to be called after any change in the directory of one of
// the paths, and also every fileResyncInterval. fn runs on the watcher's
// goroutine and must itself determine whether the files have changed.
func (w *fileWatcher) watch(paths []string, fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return
	}
	w.callbacks = append(w.callbacks, fn)
	for _, p := range paths {
		w.watchedDirs[filepath.Dir(p)] = true
	}
	if !w.started {
		w.started = true
		var err error
		if w.inotify, err = fsnotify.NewWatcher(); err != nil {
			w.log.Warn("cannot watch files for changes; falling back to polling", "interval",
				fileResyncInterval, "error", err)
		}
		go w.run(w.inotify)
	}
	w.watchDirectories()
}

// watchDirectories adds all watched directories to inotify. Adding a directory
// again is harmless, and is necessary if it did not exist before or was
// replaced. A directory that cannot be added is covered by the periodic resync.
// The caller must hold w.mu.
func (w *fileWatcher) watchDirectories() {
	if w.inotify == nil || w.closed {
		return
	}
	for dir := range w.watchedDirs {
		_ = w.inotify.Add(dir)
	}
}

func (w *fileWatcher) run(inotify *fsnotify.Watcher) {
	var events chan fsnotify.Event
	var errs chan error
	if inotify != nil {
		defer func() { _ = inotify.Close() }() // a close error is not actionable
		events = inotify.Events
		errs = inotify.Errors
	}
	resync := time.NewTicker(fileResyncInterval)
	defer resync.Stop()
	quiet := time.NewTimer(time.Hour)
	quiet.Stop()
	for {
		select {
		case <-w.done:
			return
		case _, ok := <-events:
			if !ok {
				events = nil
				continue
			}
			quiet.Reset(w.debounce)
		case err, ok := <-errs:
			if !ok {
				errs = nil
				continue
			}
			w.log.Warn("error while watching files", "error", err)
			quiet.Reset(w.debounce)
		case <-quiet.C:
			w.runCallbacks()
		case <-resync.C:
			w.runCallbacks()
		}
	}
}

func (w *fileWatcher) runCallbacks() {
	w.mu.Lock()
	w.watchDirectories()
	calls := w.callbacks[:len(w.callbacks):len(w.callbacks)]
	w.mu.Unlock()
	for _, fn := range calls {
		fn()
	}
}

func (w *fileWatcher) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.closed {
		w.closed = true
		close(w.done)
	}
}
