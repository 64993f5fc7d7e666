package identity

import (
	"errors"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fsnotify/fsnotify"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestWatcherDebounceAndResync verifies that files are reloaded after events
// have stopped for the debounce time, and every ten seconds regardless of
// inotify.
func TestWatcherDebounceAndResync(t *testing.T) {
	for given, quiet := range map[time.Duration]time.Duration{0: 100 * time.Millisecond, time.Second: time.Second} {
		inotify := *testutil.Must(fsnotify.NewWatcher())
		synctest.Test(t, func(t *testing.T) {
			// The test generates the events.
			inotify.Events = make(chan fsnotify.Event)
			inotify.Errors = make(chan error)
			var log testutil.Buffer
			w := NewStore(StoreOptions{FileReloadDebounce: given, Log: log.Logger()}).watcher
			defer w.close()
			w.started = true
			w.inotify = &inotify
			go w.run(w.inotify)
			start, late := time.Now(), filepath.Join(t.TempDir(), "late")
			var reads atomic.Int64
			w.watch([]string{filepath.Join(late, "a.pem")}, func() { reads.Add(1) })
			readAfter := func(what string, d time.Duration) {
				t.Helper()
				advanceTime(d - time.Nanosecond)
				early := reads.Swap(0)
				advanceTime(time.Nanosecond)
				if due := reads.Swap(0); early != 0 || due != 1 {
					t.Errorf("%s: read %d times before %v and %d times then; want once, then", what, early, d, due)
				}
			}

			inotify.Events <- fsnotify.Event{}
			advanceTime(quiet / 2)
			inotify.Events <- fsnotify.Event{}
			readAfter("two events", quiet)

			writeFile(t, nil, late, "a.pem")
			inotify.Errors <- fsnotify.ErrEventOverflow
			readAfter("lost events", quiet)
			wantLines(t, &log, "watching files…overflow")
			if got := inotify.WatchList(); !slices.Equal(got, []string{late}) {
				t.Errorf("WatchList() = %q, want the directory that was created later", got)
			}

			close(inotify.Events)
			close(inotify.Errors)
			readAfter("inotify has ended", 10*time.Second-time.Since(start))
			wantLines(t, &log)
			advanceTime(2*time.Hour + time.Second)
			if n := reads.Load(); n != 720 {
				t.Errorf("read %d times in two hours, want 720", n)
			}
		})
		if err := inotify.Add(t.TempDir()); !errors.Is(err, fsnotify.ErrClosed) {
			t.Errorf("Add() after Close = %v, want ErrClosed", err)
		}
	}
}

// TestWatcherSharesInotifyInstance verifies that all files of a store share one
// inotify instance, because the number per user is limited. A closed watcher
// must not open one.
func TestWatcherSharesInotifyInstance(t *testing.T) {
	var log testutil.Buffer
	w := newFileWatcher(time.Second, log.Logger())
	defer w.close()
	dirs := []string{t.TempDir(), t.TempDir()}
	w.watch([]string{filepath.Join(dirs[0], "a.pem")}, func() {})
	first := w.inotify
	w.watch([]string{filepath.Join(dirs[1], "a.pem")}, func() {})
	if got := slices.Sorted(slices.Values(first.WatchList())); w.inotify != first || !slices.Equal(got, dirs) {
		t.Errorf("the first inotify watches %q, want %q", got, dirs)
	}
	wantLines(t, &log)

	closed := newFileWatcher(time.Second, log.Logger())
	closed.close()
	closed.watch(dirs, func() {})
	if closed.inotify != nil {
		t.Error("a closed watcher opened inotify, want it unused")
	}
}
