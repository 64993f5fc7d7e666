package proxypath

import (
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// Pods behind a waypoint often admit nothing else. Their policies then name the waypoint,
// even if the input has neither its Gateway nor the label that selects it.

// WaypointWithIdentity returns the waypoint that seems to have the given identity. A
// waypoint's service account usually has the name of its Gateway. If that is not in set,
// the name must contain "waypoint".
func WaypointWithIdentity(set *manifest.Set, principal string) (w istio.Object, ok bool) {
	p, _ := istioname.ParsePrincipal(principal) // the trust domain may be a wildcard
	w = istio.Object{Namespace: p.Namespace, Name: p.ServiceAccount}
	for _, g := range set.Gateways(w.Namespace) {
		if g.Name == w.Name || (g.ServiceAccount != "" && g.ServiceAccount == w.Name) {
			return istio.Object{Namespace: g.Namespace, Name: g.Name}, g.IsWaypoint()
		}
	}
	return w, strings.Contains(w.Name, "waypoint") && !strings.Contains(w.Namespace+w.Name, "*")
}

// admittedWaypoints returns the waypoints that the ALLOW policies of the pods of service
// name, and that it may use. Both sides of a diff count, so that they have the same cases.
func (f *pathFinder) admittedWaypoints(service istio.Object) (all []istio.Object) {
	set := f.manifests
	if f.DefaultPodMode == istio.HasSidecar {
		return nil
	}
	principals := admittedPrincipals(set, service)
	if set.Counterpart != nil {
		principals = append(principals, admittedPrincipals(set.Counterpart, service)...)
	}
	slices.Sort(principals)
	for _, principal := range slices.Compact(principals) {
		if w, ok := WaypointWithIdentity(set, principal); ok && set.MayServe(w, service.Namespace, "service") {
			all = append(all, w)
		}
	}
	return all
}

// casesForDiff returns the cases for the suggested waypoints of o, and for those that its
// pods admit. A wrong guess only adds a change to a diff, but could turn the result of
// another command.
func (f *pathFinder) casesForDiff(o istio.Object, state labelState, suggested []istio.Object) []waypointCase {
	set := f.manifests
	isTargeted := f.isTargeted(o)
	// A Service keeps its waypoint when an edit deletes its last policy.
	needsWaypoint := isTargeted || set.Counterpart.IsTargeted(o)
	var guesses []istio.Object
	switch {
	case state == labelAssumed && needsWaypoint && len(set.WaypointsFor(o.Namespace, "service")) == 0:
		return f.casesForEnforcement(o, isTargeted)
	case state == labelAbsent && mayLackLabel(set, o):
		// The pods of a route's backend admit the waypoint of another Service.
		guesses = slices.DeleteFunc(f.admittedWaypoints(o), func(w istio.Object) bool {
			return !needsWaypoint && (set.GatewayByName(w.Namespace, w.Name) == nil || isUsed(set, w))
		})
	case state == labelUnknown && !isTargeted:
		guesses = f.admittedWaypoints(o)
	}
	return casesFor("the "+o.Kind+" uses", f.addGuesses(suggested, guesses))
}

// addGuesses returns known with the waypoints that only a diff tries, and records whether
// any of those is new.
func (f *pathFinder) addGuesses(known, guesses []istio.Object) []istio.Object {
	for _, w := range guesses {
		if !slices.Contains(known, w) {
			f.foundPaths.GuessesWaypoint = true
		}
	}
	return slices.Concat(known, guesses)
}

// casesForEnforcement returns the waypoints that may enforce the policies for service, if
// the input defines none. It returns nil if the usual guess needs no correction.
func (f *pathFinder) casesForEnforcement(service istio.Object, isTargeted bool) []waypointCase {
	admitted := f.admittedWaypoints(service)
	admitsDefault := slices.Contains(admitted, istio.Object{Namespace: service.Namespace, Name: "waypoint"})
	if len(admitted) == 0 || (isTargeted && admitsDefault) {
		return nil
	}
	return casesFor("the "+service.Kind+" uses", f.addGuesses(nil, admitted))[1:] // The first case has no waypoint.
}

// admittedPrincipals returns the identities that the ALLOW policies of the pods of service list.
func admittedPrincipals(set *manifest.Set, service istio.Object) (all []string) {
	for _, labels := range set.LikelyPodLabels(service) {
		pod := &istio.Workload{Namespace: service.Namespace, Labels: labels}
		target := &istio.Target{Version: set.Mesh.Version, RootNamespace: set.RootNamespace(), Workload: pod}
		for _, p := range set.PoliciesFor(target) {
			applies := mesh.Selects(p.Spec.GetSelector().GetMatchLabels(), labels)
			if !applies || p.Spec.GetAction() != securityv1beta1.AuthorizationPolicy_ALLOW {
				continue
			}
			for _, rule := range p.Spec.GetRules() {
				for _, from := range rule.GetFrom() {
					all = append(all, from.GetSource().GetPrincipals()...)
					for _, account := range from.GetSource().GetServiceAccounts() {
						namespace, name, isQualified := strings.Cut(account, "/")
						if !isQualified {
							namespace, name = p.Namespace, account
						}
						all = append(all, set.Principal(namespace, name))
					}
				}
			}
		}
	}
	return all
}
