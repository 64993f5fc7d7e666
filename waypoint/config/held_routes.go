package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
)

// A routeHold lists the invalid routes of a chain whose requests use an earlier
// version. All of them use the same one. It is immutable once the chain is
// compiled.
type routeHold struct {
	version *chainVersion // has no routeHold of its own
	keys    map[routeKey]bool
	// isOutdated is true if other edits have taken effect since version. No more
	// routes can then join the hold, because their requests would lose those
	// edits, such as a new plugin that checks requests.
	isOutdated bool
}

// A routeKey identifies a route across versions by the requests that it matches.
type routeKey struct {
	virtualHost string
	match       serializedConfigHash
}

func keyOf(host *routev3.VirtualHost, r *routev3.Route) routeKey {
	return routeKey{host.GetName(), computeDigest(marshalDecoded(r.GetMatch()))}
}

// A failedRoute is a route that fails closed, with its source.
type failedRoute struct {
	*route.Route
	key    routeKey
	source *routev3.Route
}

// failedRoutes returns the routes of cfg that fail closed. cfg is compiled from rc,
// and is nil if that failed.
func failedRoutes(cfg *route.Config, rc *routev3.RouteConfiguration) (failed []failedRoute) {
	if cfg == nil {
		return nil
	}
	for i, host := range rc.GetVirtualHosts() {
		routes := cfg.VirtualHosts[i].Routes
		if len(routes) != len(host.GetRoutes()) {
			continue // the whole virtual host is unsupported
		}
		for j, r := range routes {
			if source := host.GetRoutes()[j]; r.ConfigErr != nil {
				failed = append(failed, failedRoute{r, keyOf(host, source), source})
			}
		}
	}
	return failed
}

// holdRoutes makes an earlier version serve the requests of the invalid routes of
// ch. Those that it cannot serve keep failing closed.
func (co *compilation) holdRoutes(ch *compiledChain) {
	h := ch.runtimeChain.HTTP
	newest := ch.version().decode()
	failed := failedRoutes(h.Routes, newest.routes)
	invalid := slices.DeleteFunc(slices.Clone(failed), func(r failedRoute) bool { return r.Mistakes() == nil })
	if len(invalid) == 0 {
		return
	}
	old, invalid := ch.lastValid.versionFor(invalid)
	kept, err := co.compileKept(old, ch, newest)
	if err != nil {
		ch.routeErr = cannotHoldError(ch.routeErr, err)
		return
	}
	invalid = slices.DeleteFunc(invalid, kept.cannotServe())
	if len(invalid) == 0 {
		return
	}
	hold := &chainHold{mistake: routeError(invalid[0].Route), routeErr: heldRoutesError(invalid)}
	if !canSelectVersionEarly(h, kept.runtimeChain.HTTP, invalid) {
		if err := co.holdAll(ch, hold); err != nil {
			ch.routeErr = cannotHoldError(ch.routeErr, err)
			return
		}
		ch.dropNotesAbout(invalid)
		return
	}
	hold.routes = &routeHold{version: kept.version.detached(), keys: map[routeKey]bool{}}
	for _, r := range invalid {
		hold.routes.keys[r.key] = true
	}
	// An edit can hide behind a route that fails.
	hold.routes.isOutdated = len(invalid) < len(failed) || kept.differsFrom(ch, newest.routes, hold.routes.keys)
	ch.hold = hold
	ch.adopt(kept, kept.clustersFor(hold.routes.keys))
	setHeldRoutes(h, kept, invalid)
	ch.routeErr = firstRouteError(h)
	ch.dropNotesAbout(invalid)
}

// versionFor returns the version that holds invalid routes of the update after v,
// and those of the routes that it may hold.
func (v *chainVersion) versionFor(invalid []failedRoute) (*chainVersion, []failedRoute) {
	hold := v.heldRoutes
	if hold == nil {
		return v, invalid
	}
	if !hold.isOutdated {
		return hold.version, invalid
	}
	stillHeld := slices.DeleteFunc(slices.Clone(invalid), func(r failedRoute) bool { return !hold.keys[r.key] })
	if len(stillHeld) > 0 {
		return hold.version, stillHeld
	}
	v = new(*v)
	v.heldRoutes = nil
	return v, invalid
}

// holdRoutesAgain is for a chain ch whose requests all use kept, which had invalid
// routes itself. It keeps those routes held, so that no request changes version.
func (co *compilation) holdRoutesAgain(ch *compiledChain, kept *keptChain, newest decodedChain) {
	hold := new(*kept.version.heldRoutes)
	earlier, err := co.compileKept(hold.version, ch, newest)
	if err != nil {
		return // the routes are reported as failing closed
	}
	hold.version = earlier.version
	kept.version.heldRoutes = hold
	h := kept.runtimeChain.HTTP
	failed := failedRoutes(h.Routes, kept.routes)
	held := slices.DeleteFunc(failed, func(r failedRoute) bool { return !hold.keys[r.key] })
	ch.adopt(earlier, earlier.clustersFor(hold.keys))
	setHeldRoutes(h, earlier, held)
}

func setHeldRoutes(h *compiled.HTTPManager, kept *keptChain, routes []failedRoute) {
	h.LastValid = kept.runtimeChain.HTTP
	h.HeldRoutes = make(map[*route.Route]bool, len(routes))
	for _, r := range routes {
		h.HeldRoutes[r.Route] = true
	}
}

// clustersFor returns the clusters to which k sends the requests of the held routes.
// If one of them is new, its requests can match any route of k.
func (k *keptChain) clustersFor(held map[routeKey]bool) (names []string) {
	missing := maps.Clone(held)
	for _, host := range k.routes.GetVirtualHosts() {
		for _, r := range host.GetRoutes() {
			if key := keyOf(host, r); missing[key] {
				delete(missing, key)
				names = appendClusters(names, r)
			}
		}
	}
	if len(missing) > 0 {
		return k.clusterNames
	}
	return names
}

// cannotServe returns a function that reports whether an invalid route must fail
// closed instead of using k: it fails in k too, or its invalid script is new.
func (k *keptChain) cannotServe() func(failedRoute) bool {
	failed := map[routeKey]bool{}
	for _, r := range failedRoutes(k.runtimeChain.HTTP.Routes, k.routes) {
		failed[r.key] = true
	}
	scripts := perRouteSettings(k.routes)
	return func(r failedRoute) bool {
		_, isNew := scripts.findNewScript(r)
		return isNew || failed[r.key]
	}
}

// findNewInvalidScript returns the name of a filter for which a route of ch has an
// invalid script, and had none in k. newest is the source of ch.
func (k *keptChain) findNewInvalidScript(ch *compiledChain, newest decodedChain) (name string, ok bool) {
	scripts := perRouteSettings(k.routes)
	for _, r := range failedRoutes(ch.faultyRoutes, newest.routes) {
		if name, ok := scripts.findNewScript(r); ok {
			return name, true
		}
	}
	return "", false
}

// A settingSet lists the filters for which routes have settings. The key of a
// setting for a whole virtual host has no match, and that of a setting for all
// routes is zero.
type settingSet map[routeSetting]bool

type routeSetting struct {
	route  routeKey
	filter string
}

func perRouteSettings(rc *routev3.RouteConfiguration) settingSet {
	set := settingSet{}
	for name := range rc.GetTypedPerFilterConfig() {
		set[routeSetting{filter: name}] = true
	}
	for _, host := range rc.GetVirtualHosts() {
		for name := range host.GetTypedPerFilterConfig() {
			set[routeSetting{routeKey{virtualHost: host.GetName()}, name}] = true
		}
		for _, r := range host.GetRoutes() {
			names := slices.Collect(maps.Keys(r.GetTypedPerFilterConfig()))
			for _, w := range r.GetRoute().GetWeightedClusters().GetClusters() {
				names = slices.AppendSeq(names, maps.Keys(w.GetTypedPerFilterConfig()))
			}
			for _, name := range names {
				set[routeSetting{keyOf(host, r), name}] = true
			}
		}
	}
	return set
}

// findNewScript returns the name of a filter for which r has an invalid script, and
// s has no setting that applies to r.
func (s settingSet) findNewScript(r failedRoute) (name string, ok bool) {
	scopes := []routeKey{r.key, {virtualHost: r.key.virtualHost}, {}}
	for _, m := range r.Mistakes() {
		existed := slices.ContainsFunc(scopes, func(scope routeKey) bool { return s[routeSetting{scope, m.Filter}] })
		if m.Filter != "" && !existed {
			return m.Filter, true
		}
	}
	return "", false
}

// canSelectVersionEarly reports whether the requests of the invalid routes of newest
// can be recognized before the first filter, and then be given to old.
func canSelectVersionEarly(newest, old *compiled.HTTPManager, invalid []failedRoute) bool {
	dependsOnFilters := slices.ContainsFunc(invalid, func(r failedRoute) bool {
		return len(r.source.GetMatch().GetDynamicMetadata()) > 0 // such as a JWT claim
	})
	preparesAlike := newest.OptionsHash == old.OptionsHash &&
		slices.Equal(newest.Routes.InternalOnlyHeaders, old.Routes.InternalOnlyHeaders)
	return preparesAlike && !dependsOnFilters
}

// differsFrom reports whether ch, which has the given routes, differs from k in
// anything but policies and the held routes.
func (k *keptChain) differsFrom(ch *compiledChain, routes *routev3.RouteConfiguration, held map[routeKey]bool) bool {
	if !slices.EqualFunc(withoutPolicies(k.version.filters), withoutPolicies(ch.filters), (*filterVersion).isSameAs) {
		return true
	}
	oldRoutes := map[routeKey]*routev3.Route{}
	for _, host := range k.routes.GetVirtualHosts() {
		for _, r := range slices.Backward(host.GetRoutes()) { // the first of equal matches wins
			oldRoutes[keyOf(host, r)] = r
		}
	}
	reverted := proto.CloneOf(routes)
	for _, host := range reverted.GetVirtualHosts() {
		for i, r := range host.GetRoutes() {
			if key := keyOf(host, r); held[key] {
				host.Routes[i] = oldRoutes[key]
			}
		}
		host.Routes = slices.DeleteFunc(host.Routes, func(r *routev3.Route) bool { return r == nil })
	}
	return !proto.Equal(reverted, k.routes)
}

// maxReportedRoutes limits the routes that one report names. A mistake in a virtual
// host's script reaches all of its routes.
const maxReportedRoutes = 5

func heldRoutesError(routes []failedRoute) error {
	var errs []error
	for _, r := range routes[:min(len(routes), maxReportedRoutes)] {
		errs = append(errs, routeError(r.Route))
	}
	if more := len(routes) - maxReportedRoutes; more > 0 {
		errs = append(errs, fmt.Errorf("%s invalid", plural.Count(more, "more route is", "more routes are")))
	}
	return errors.Join(errs...)
}

// dropNotesAbout removes the notes that say that the held routes fail closed.
func (ch *compiledChain) dropNotesAbout(held []failedRoute) {
	mistakes := map[string]bool{} // routes often share one
	for _, r := range held {
		for _, m := range r.Mistakes() {
			mistakes[m.Error()] = true
		}
	}
	for mistake := range mistakes {
		quotesMistake := func(n Note) bool { return strings.Contains(n.Text, mistake) }
		ch.reportNotes = slices.DeleteFunc(ch.reportNotes, quotesMistake)
	}
}
