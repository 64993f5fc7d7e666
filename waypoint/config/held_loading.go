package config

import (
	"cmp"
	"errors"
	"slices"
	"time"
)

// awaitPlugins decides how ch serves while the next version of a plugin loads.
// Normally the previous version stands in, and routes and policies update at once.
// If other extensions change too, they may rely on the next version, so they wait.
func (co *compilation) awaitPlugins(ch, last *compiledChain) {
	old := ch.lastValid.filters
	filters := withEarlierPlugins(old, ch.filters)
	if onlyPoliciesChanged(old, filters) && !last.isStoppedByMistake() {
		co.replaceFilters(ch, filters)
		return
	}
	// New policies may rely on a new extension, so they wait with it.
	if !addsExtension(old, ch.filters) {
		err := co.holdWhileLoading(ch, last)
		if err == nil {
			return
		}
		if !changesInputs(old, ch.filters) {
			// The update has a new check, which must not wait.
			ch.failClosed(cannotHoldError(errPluginIsLoading, err))
			return
		}
	}
	ch.pendingResources = ch.loadingPlugins
	ch.failWhileLoading()
}

// withEarlierPlugins returns newest with the versions in old of the plugins from
// ECDS that have finished loading. Plugins that are updated together then switch
// together, because a check may have moved from one to another.
func withEarlierPlugins(old, newest []*filterVersion) []*filterVersion {
	filters := slices.Clone(newest)
	for i, at := range pairFilters(old, newest) {
		if at == noCounterpart {
			continue
		}
		v, was := newest[i], old[at]
		if v.isPluginUpdateOf(was) && v.canRun() && was.canRun() && !v.isSameAs(was) {
			filters[i] = was
		}
	}
	return filters
}

// replaceFilters makes ch run the given versions of its HTTP filters.
func (co *compilation) replaceFilters(ch *compiledChain, filters []*filterVersion) {
	if slices.Equal(filters, ch.filters) {
		return
	}
	source := ch.version().decode().chain
	c := co.newChainCompiler(source)
	c.heldFilters = filters
	ch.runtimeChain = c.compile(source).runtimeChain
	ch.filters = filters
}

// holdWhileLoading holds all requests of ch at the version that last served, so
// that valid edits which have applied while the plugin loaded are not undone.
func (co *compilation) holdWhileLoading(ch, last *compiledChain) error {
	hold := &chainHold{awaitedPlugin: ch.loadingPlugins[0].Name, since: time.Now()}
	served := ch.lastValid
	switch {
	case last.isHeldWhileLoading():
		hold.since = last.hold.since
		served = last.hold.served
	case last.servesWhileLoading():
		served = last.version()
	}
	kept, err := co.holdAllAt(served, ch, hold)
	if err != nil {
		return err
	}
	hold.served = kept.detached()
	return nil
}

func (ch *compiledChain) isHeldWhileLoading() bool { return ch.hold != nil && ch.hold.mistake == nil }

// servesWhileLoading reports whether the routes and policies of ch are active
// although the next version of a plugin is still loading.
func (ch *compiledChain) servesWhileLoading() bool {
	isActive := ch.runtimeChain.ConfigErr == nil && !ch.holdsAllRequests() && len(ch.pendingResources) == 0
	return isActive && len(ch.loadingPlugins) > 0
}

// isStoppedByMistake reports whether an invalid extension has kept the edits in
// ch from serving. They must not start to serve behind a stand-in.
func (ch *compiledChain) isStoppedByMistake() bool {
	if ch.holdsAllRequests() {
		return true
	}
	return ch.runtimeChain.ConfigErr != nil && len(ch.invalidExtensions) > 0
}

var errPluginIsLoading = errors.New("a plugin is still loading")

func (ch *compiledChain) failWhileLoading() {
	ch.failClosed(cmp.Or(ch.runtimeChain.ConfigErr, errPluginIsLoading))
}
