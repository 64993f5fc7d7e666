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
	options Options
	paths   []string
	holds   atomic.Pointer[authz.Chain]
	problem atomic.Pointer[error]
	end     func()
	ended   chan struct{}
}

// Watch follows policies with zero [Options].
func Watch(paths ...string) (*Watcher, error) { return Options{}.Watch(paths...) }

// Watch reads the policies of files and folders, and follows them until Close. The error is one of the first reading. Later mistakes change nothing: the
// last good policies go on holding, also where all files are gone.
func (o Options) Watch(paths ...string) (*Watcher, error) {
	first := o.read(paths)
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
	w := &Watcher{options: o, paths: paths, ended: make(chan struct{})}
	w.end = sync.OnceFunc(func() { close(w.ended) })
	w.holds.Store(&chain)
	go w.run(first.sum)
	return w, nil
}

// Current is the chain that holds now.
func (w *Watcher) Current() authz.Chain { return *w.holds.Load() }

// Err is what is wrong with the files, so that older policies hold than they say; nil if all is well.
func (w *Watcher) Err() error {
	if err := w.problem.Load(); err != nil {
		return *err
	}
	return nil
}

// Close ends the watching. Current stays as it is. It may be called more than once, and by Options.Changed.
func (w *Watcher) Close() { w.end() }

func (w *Watcher) run(known [sha256.Size]byte) {
	ticker := time.NewTicker(w.options.Every)
	defer ticker.Stop()
	seen := known // the last time
	for {
		select {
		case <-w.ended:
			return
		case <-ticker.C:
		}
		now := w.options.read(w.paths)
		if now.sum == seen && now.sum != known {
			known = now.sum
			w.take(now)
		}
		seen = now.sum
	}
}

// take puts new policies in force, if they are good.
func (w *Watcher) take(f files) {
	err := f.err
	var chain authz.Chain
	if err == nil {
		chain, err = w.options.compile(f.sources)
	}
	if err != nil {
		w.problem.Store(&err)
		w.options.log().Error("failed to reload policies; the last valid policies stay in effect", slog.Any("error", err))
	} else {
		w.holds.Store(&chain)
		w.problem.Store(nil)
		w.options.log().Info("reloaded policies")
	}
	if w.options.Changed != nil {
		w.options.Changed(err)
	}
}
