package policyfile

import (
	"crypto/sha256"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
)

// Watcher has the policies that files say, and follows them. All its methods may be called by any number of goroutines at once.
//
// It reads the files again and again, rather than to ask the system for events: that works for mounted ConfigMaps, where links change and not
// files, and on every file system.
type Watcher struct {
	options     Options
	paths       []string
	activeChain atomic.Pointer[authz.Chain]
	reloadErr   atomic.Pointer[error]
	stop        func()
	stopped     chan struct{}
}

// Watch follows policies with zero [Options].
func Watch(paths ...string) (*Watcher, error) { return Options{}.Watch(paths...) }

// Watch reads the policies of files and folders, and follows them until Close. The error is one of the first reading. Later mistakes change nothing: the
// last good policies go on holding, also where all files are gone.
func (o Options) Watch(paths ...string) (*Watcher, error) {
	first := o.readSnapshot(paths)
	if first.err != nil {
		return nil, first.err
	}
	chain, err := o.compile(first.sources)
	if err != nil {
		return nil, err
	}
	if o.Every <= 0 {
		o.Every = time.Second
	}
	w := &Watcher{options: o, paths: paths, stopped: make(chan struct{})}
	w.stop = sync.OnceFunc(func() { close(w.stopped) })
	w.activeChain.Store(&chain)
	go w.poll(first.digest)
	return w, nil
}

// Current is the chain that holds now.
func (w *Watcher) Current() authz.Chain { return *w.activeChain.Load() }

// Err is what is wrong with the files, so that older policies hold than they say; nil if all is well.
func (w *Watcher) Err() error {
	if err := w.reloadErr.Load(); err != nil {
		return *err
	}
	return nil
}

// Close ends the watching. Current stays as it is. It may be called more than once, and by Options.Changed.
func (w *Watcher) Close() { w.stop() }

func (w *Watcher) poll(known [sha256.Size]byte) {
	ticker := time.NewTicker(w.options.Every)
	defer ticker.Stop()
	seen := known // the last time
	for {
		select {
		case <-w.stopped:
			return
		case <-ticker.C:
		}
		now := w.options.readSnapshot(w.paths)
		if now.digest == seen && now.digest != known {
			known = now.digest
			w.reload(now)
		}
		seen = now.digest
	}
}

// take puts new policies in force, if they are good.
func (w *Watcher) reload(f fileSnapshot) {
	err := f.err
	var chain authz.Chain
	if err == nil {
		chain, err = w.options.compile(f.sources)
	}
	if err != nil {
		w.reloadErr.Store(&err)
		w.options.logger().Error("failed to reload policies; the last valid policies stay in effect",
			slog.Any("error", err))
	} else {
		w.activeChain.Store(&chain)
		w.reloadErr.Store(nil)
		w.options.logger().Info("reloaded policies")
	}
	if w.options.Changed != nil {
		w.options.Changed(err)
	}
}
