package wasm

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"
	"weak"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// quickStart is how long the config compiler waits for a plugin to start. Most
// start within milliseconds, and take effect with the push that configures them.
// For a slower one, only its own filter chains wait.
const quickStartTimeout = 250 * time.Millisecond

// A startup creates a filter in the background. Filters keep their startup
// alive, so a plugin starts once for as long as its configuration is in use.
type startup struct {
	result    atomic.Pointer[startupResult] // nil until the first attempt ends
	awaited   atomic.Bool                   // a chain has been compiled without a filter
	firstDone chan struct{}                 // closed when outcome is set
}

type startupResult struct {
	filter filter.HTTP
	err    error
}

// startupKey identifies a plugin: the filter's name and configuration, and the
// module, which is nil for a Go filter.
type startupKey struct {
	config string
	module *module
}

// start returns the filter that create makes for key, or a *waitError if it is
// not available. The filter must hold on to the startup that create is given.
func (h *host) startFilter(
	key startupKey, name string, create func(*startup) (filter.HTTP, error),
) (filter.HTTP, error) {
	var launch bool
	s, _ := h.startups.GetOrCreate(key, func() (*startup, error) {
		launch = true
		return &startup{firstDone: make(chan struct{})}, nil
	})
	// Waiting for each of several slow plugins would add up.
	wait := launch && h.startingCount.Add(1) == 1
	if launch {
		go h.startWithRetry(s, create)
	}
	if h.Offline {
		<-s.firstDone
	} else if wait {
		select {
		case <-s.firstDone:
		case <-time.After(quickStartTimeout):
		}
	}
	if s.result.Load() == nil {
		s.awaited.Store(true)
	}
	got := s.result.Load()
	pending := &filter.Pending{
		Description: "the module of plugin " + name, IsDone: func() bool { return s.result.Load() != got },
	}
	switch {
	case got == nil:
		pending.BlocksPush = true
		return nil, &waitError{errors.New("the plugin is still starting"), pending}
	case got.err != nil:
		return nil, &waitError{got.err, pending}
	}
	return got.filter, nil
}

// keepStarting calls create. If memory is short, it tries again for as long as
// the plugin is configured, because a previous version may still hold memory.
func (h *host) startWithRetry(s *startup, create func(*startup) (filter.HTTP, error)) {
	target := weak.Make(s)
	for pause := h.retryDelay / 10; s != nil && h.attemptStart(s, create); pause = min(2*pause, maxRetryDelay) {
		time.Sleep(pause)
		reclaimUnused()
		s = target.Value()
	}
}

// attempt publishes the result of create, and reports whether to try again.
func (h *host) attemptStart(s *startup, create func(*startup) (filter.HTTP, error)) (retry bool) {
	got := &startupResult{err: errors.New("the plugin exited during startup")}
	defer func() {
		if v := recover(); v != nil {
			got.err = fmt.Errorf("the plugin panicked while starting: %v", v)
		}
		first := s.result.Swap(got) == nil
		if first {
			h.startingCount.Add(-1)
			close(s.firstDone)
		}
		if first && s.awaited.Load() || !first && !retry {
			h.notifyChange()
		}
	}()
	got.filter, got.err = create(s)
	return isOutOfMemory(got.err)
}

// waitError explains why there is no filter yet.
type waitError struct {
	error
	pending *filter.Pending
}

func (e *waitError) Unwrap() error            { return e.error }
func (e *waitError) Pending() *filter.Pending { return e.pending }
