package policydiff

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// The solver models Envoy, so it sees no change if a destination gets another proxy, or if
// a setting of gowaypoint changes. This file finds those edits.

// A proxyChange says how the program that decides at a waypoint, or its settings, change.
type proxyChange struct {
	waypoint string // in the new revision, as NAMESPACE/NAME
	// setting is empty if the program changes. before and after describe the values.
	setting, before, after string
	// affectsPolicies is true if the change may open access, or is an edit of a setting on
	// which a policy depends.
	affectsPolicies bool
}

// unknownProxy takes the place of an empty [query.Implementation].
const unknownProxy = "a proxy that the input does not show"

// findProxyChanges returns the changes at the waypoints of one destination.
func findProxyChanges(before, after *evaluator) (all []proxyChange) {
	old := before.httpWaypoints()
	for _, is := range after.httpWaypoints() {
		// Unless the destination had this waypoint, its requests come from any other.
		predecessors := old
		if i := slices.IndexFunc(old, hasGatewayOf(is)); i >= 0 {
			predecessors = old[i : i+1]
		}
		for _, was := range predecessors {
			all = append(all, after.compareWaypoints(was.Runtime(), is)...)
		}
	}
	return all
}

func hasGatewayOf(p *proxypath.Proxy) func(*proxypath.Proxy) bool {
	return func(other *proxypath.Proxy) bool { return other.GatewayOrWorkload == p.GatewayOrWorkload }
}

// httpWaypoints returns each waypoint on the paths of ev that sees HTTP requests.
func (ev *evaluator) httpWaypoints() (all []*proxypath.Proxy) {
	for _, p := range ev.listProxiesOnAllPaths() {
		if p.Runtime() != nil && !p.Target.TCP && !slices.ContainsFunc(all, hasGatewayOf(p)) {
			all = append(all, p)
		}
	}
	return all
}

// compareWaypoints returns the changes from was to p, a waypoint of ev.
func (ev *evaluator) compareWaypoints(was *query.Waypoint, p *proxypath.Proxy) (all []proxyChange) {
	is := p.Runtime()
	name := p.GatewayOrWorkload.Namespace + "/" + p.GatewayOrWorkload.Name
	anyPolicyThat := func(tests ...policyTest) bool {
		return slices.ContainsFunc(tests, func(test policyTest) bool { return ev.decidesWith(p, test) })
	}

	// A Gateway that only one revision has is no evidence of another proxy. An image with
	// an unknown name is.
	wasShown := was.Implementation != "" || was.StepToShow != ""
	if was.Implementation != is.Implementation && wasShown {
		mayLoseChecks := was.Implementation != query.Envoy && is.Implementation != query.Gowaypoint
		losesList := was.TrustedGateways != nil && anyPolicyThat(testsGatewayHeader)
		losesDefaults := anyPolicyThat(testsPathValues, testsAny(dnf.Host, dnf.RemoteIP))
		all = append(all, proxyChange{
			waypoint:        name,
			before:          describeProxy(was),
			after:           describeProxy(is),
			affectsPolicies: mayLoseChecks && (losesDefaults || losesList),
		})
	}
	if was.Implementation == query.Envoy || is.Implementation == query.Envoy {
		return all // Envoy ignores the settings.
	}

	compareSetting := func(setting string, describe func(*query.Waypoint) string, dependents ...policyTest) {
		if before, after := describe(was), describe(is); before != after && anyPolicyThat(dependents...) {
			all = append(all, proxyChange{name, setting, before, after, true})
		}
	}
	compareSetting(proxysetting.TrustedGateways, describeTrustedGateways, testsAny(dnf.RemoteIP), testsGatewayHeader)
	compareSetting(proxysetting.KeepEscapedSlashes, describeKeptSlashes, testsPathValues)
	return all
}

// decidesWith reports whether a policy that passes test can decide a request at p.
func (ev *evaluator) decidesWith(p *proxypath.Proxy, test policyTest) bool {
	passes := func(policy istio.Policy) bool { return test(&policy) }
	return slices.ContainsFunc(p.EnforcedPolicies(ev.Manifests), passes)
}

// testsGatewayHeader reports whether p tests a header that grants no access to a caller
// that the list of gateways omits.
func testsGatewayHeader(p *istio.Policy) bool {
	names := []string{
		"x-envoy-external-address", "x-envoy-original-path", "x-envoy-original-host", "x-envoy-attempt-count",
	}
	return testsConstraint(func(c dnf.Constraint) bool {
		return c.Attribute.Kind == dnf.Header && slices.Contains(names, c.Attribute.Name)
	})(p)
}

func describeProxy(w *query.Waypoint) string {
	if w.Implementation == "" {
		return unknownProxy
	}
	return string(w.Implementation)
}

func describeTrustedGateways(w *query.Waypoint) string {
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(w.TrustedGateways))), ",")
}

// describeKeptSlashes returns the entries that concern the requests at w. Without a Service,
// those requests may be for any.
func describeKeptSlashes(w *query.Waypoint) string {
	entries := map[string]bool{}
	for _, s := range w.KeepEscapedSlashes {
		if slices.Contains(w.Called, s) || (len(w.Called) == 0 && !w.ServesPod) {
			entries[s.Namespace+"/"+s.Name] = true
		}
	}
	return strings.Join(slices.Sorted(maps.Keys(entries)), ",")
}

// addProxyChanges adds an edit or a note for each change, with all of its destinations.
func (u *Uncompared) addProxyChanges(results []taskResult) {
	var changes []proxyChange
	names := map[proxyChange][]string{}
	for _, r := range results {
		for _, c := range r.proxyChanges {
			if names[c] == nil {
				changes = append(changes, c)
			}
			names[c] = append(names[c], r.destination.Name)
		}
	}

	for _, c := range changes {
		destinations := slices.Compact(slices.Sorted(slices.Values(names[c])))
		list := abbreviateNames(destinations)
		content := append([]string{c.before, c.after}, destinations...)
		reported := c
		reported.affectsPolicies = true
		switch {
		case c.setting != "":
			subject := c.setting + " of waypoint " + c.waypoint
			u.add(subject, fmt.Sprintf("the policies of %s depend on a setting that changed, but was not compared: %s", list, subject), content...)
			isReported := func(name string) bool { return strings.Contains(name, c.setting) }
			u.Settings = slices.DeleteFunc(u.Settings, isReported)
		case c.affectsPolicies:
			u.add("proxy of waypoint "+c.waypoint,
				fmt.Sprintf("requests to %s move from %s to %s at waypoint %s, "+
					"and Envoy allows some paths, hosts and forwarded addresses that gowaypoint denies",
					list, c.before, c.after, c.waypoint), content...)
		case names[reported] == nil:
			u.Notes = append(u.Notes, c.note(list))
		}
	}
}

// note describes a change of proxy that cannot open access to the given destinations.
func (c proxyChange) note(destinations string) string {
	text := fmt.Sprintf("requests to %s move from %s to %s at waypoint %s", destinations, c.before, c.after, c.waypoint)
	if c.after == string(query.Gowaypoint) {
		text += `; to find those that gowaypoint would deny, run "waypoint authz replay" on an access log`
	}
	return text
}
