package wasm

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"
	"weak"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// synchronousStartTimeout is how long the configuration compiler waits for a
// plugin to start. Most plugins start within milliseconds, and take effect with
// the push that configures them. A slower plugin delays only its own filter
// chains.
const synchronousStartTimeout = 250 * time.Millisecond

// A startup holds the progress and the result of starting a Wasm plugin in the
// background. The resulting filter keeps a reference to it, so a plugin starts
// only once for as long as its configuration is in use.
type startup struct {
	result atomic.Pointer[startupResult] // nil until the first attempt ends
	// A chain has been compiled without a filter.
	isAwaitedByFilterChain atomic.Bool
	firstAttemptDone       chan struct{} // closed when result is first set
}

type startupResult struct {
	filter filter.HTTPFilter
	err    error
}

// A pluginStartupKey is the cache key that ensures that a plugin is started
// only once. The field config holds the filter's name and configuration. The
// field module is the Wasm module, or nil for a filter that is implemented in
// Go.
type pluginStartupKey struct {
	filterNameAndConfig string
	wasmModule          *module
}

// startFilter returns the HTTP filter for the Wasm plugin that key identifies,
// and starts the plugin if necessary. If the plugin is still starting or has
// failed to start, the error is a *pluginNotReadyError.
//
// The function create builds the filter. It must store its *pluginStartup
// argument in the filter. That reference keeps the cache entry alive, so the
// plugin is not started a second time.
func (pm *pluginManager) startFilter(
	key pluginStartupKey, name string, create func(*startup) (filter.HTTPFilter, error),
) (filter.HTTPFilter, error) {
	var launch bool
	s, _ := pm.startupStateByPlugin.GetOrCreate(key, func() (*startup, error) {
		launch = true
		return &startup{firstAttemptDone: make(chan struct{})}, nil
	})
	// Waiting for each of several slow plugins would add up.
	wait := launch && pm.startingPluginCount.Add(1) == 1
	if launch {
		go pm.startWithRetry(s, create)
		go pm.warnIfStartHangs(name, s.firstAttemptDone)
	}
	if pm.ReplacePluginsWithNoops {
		<-s.firstAttemptDone
	} else if wait {
		select {
		case <-s.firstAttemptDone:
		case <-time.After(synchronousStartTimeout):
		}
	}
	if s.result.Load() == nil {
		s.isAwaitedByFilterChain.Store(true)
	}
	got := s.result.Load()
	pending := &filter.AwaitedResource{
		DisplayName:   "the module of plugin " + name,
		IsDoneLoading: func() bool { return s.result.Load() != got },
	}
	switch {
	case got == nil:
		pending.DelaysActivation = true
		return nil, &pluginNotReadyError{errors.New("the plugin is still starting"), pending}
	case got.err != nil:
		return nil, &pluginNotReadyError{got.err, pending}
	}
	return got.filter, nil
}

// warnIfStartHangs logs a warning unless done is closed within a minute. Nothing
// limits the time that a Go filter takes to configure itself, and its previous
// version keeps running meanwhile.
func (pm *pluginManager) warnIfStartHangs(name string, done <-chan struct{}) {
	select {
	case <-done:
	case <-time.After(time.Minute):
		pm.Log.Warn("the plugin has been starting for a minute; its new configuration is not in effect", "plugin", name)
	}
}

// startWithRetry starts a Wasm plugin by running the given constructor. If
// there is not enough memory, it retries for as long as the plugin is
// configured, because a previous version of the plugin may still hold memory.
func (pm *pluginManager) startWithRetry(s *startup, create func(*startup) (filter.HTTPFilter, error)) {
	target := weak.Make(s)
	for pause := pm.fetchRetryDelay / 10; s != nil && pm.attemptStart(s, create); pause = min(2*pause, maxRetryDelay) {
		time.Sleep(pause)
		garbageCollectUnusedPlugins()
		s = target.Value()
	}
}

// attemptStart makes one attempt to start a Wasm plugin by running the given
// constructor. It stores the result in s and reports whether the attempt should
// be repeated.
func (pm *pluginManager) attemptStart(s *startup, create func(*startup) (filter.HTTPFilter, error)) (retry bool) {
	got := &startupResult{err: errors.New("the plugin exited during startup")}
	defer func() {
		if v := recover(); v != nil {
			got.err = fmt.Errorf("the plugin panicked while starting: %v", v)
		}
		first := s.result.Swap(got) == nil
		if first {
			pm.startingPluginCount.Add(-1)
			close(s.firstAttemptDone)
		}
		if (first && s.isAwaitedByFilterChain.Load()) || (!first && !retry) {
			pm.notifyChange()
		}
	}()
	got.filter, got.err = create(s)
	return isOutOfMemory(got.err)
}

// A pluginNotReadyError explains why a Wasm plugin's filter is not available
// yet. It includes a notification that fires when the plugin's status changes,
// so that the configuration can be compiled again.
type pluginNotReadyError struct {
	error
	awaitedResource *filter.AwaitedResource
}

func (e *pluginNotReadyError) Unwrap() error                            { return e.error }
func (e *pluginNotReadyError) AwaitedResource() *filter.AwaitedResource { return e.awaitedResource }
