package policydiff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// Files may lack objects, and a wrong guess about one can hide an edit: pods that admit only
// an unknown waypoint seem to deny every request, before and after. If stage 3 finds no
// change, this file therefore repeats it with nothing but the policies and the Services' ports.
//
// A request that only this second comparison newly allows always counts. One that it newly
// denies counts only if the input has a gap. Otherwise, a default deny or any other
// precaution would make the result for a complete mesh incomplete.

// anyWaypoint names a waypoint to which only the policies for all waypoints apply.
const anyWaypoint = "*/*"

// findMaskedChanges returns the sorted names of the destinations whose decisions the edited
// policies would change without the rest of the input. c is the result with that input.
func (e *edit) findMaskedChanges(c *Compared) ([]string, error) {
	if e.options.FromCluster || len(e.changedPolicies) == 0 || c.HasChanges() {
		return nil, nil
	}
	var masked []istio.Object
	// The policies of the pods must not hide those of a waypoint, so each kind is compared alone.
	for _, hasTargetRefs := range []bool{true, false} {
		alone := e.withOnlyPolicies(hasTargetRefs)
		if len(alone.changedPolicies) == 0 {
			continue
		}
		// A waypoint may serve further Services, which have no policies of their own.
		gateways := slices.DeleteFunc(slices.Concat(alone.before.Targets(), alone.after.Targets()), func(o istio.Object) bool { return o.Kind != "Gateway" })
		gateways = append(gateways, manifest.GatewayObject(e.after.RootNamespace(), "*"))
		names := append(alone.destinationsOfPolicies(), objectNames(gateways)...)
		compared, err := alone.compareAll(newTaskBuilder(alone).tasksForAll(alone.withNewNames(names), taskRole{}))
		if err != nil {
			return nil, err
		}
		for _, r := range compared.results {
			if r.err != nil || !r.difference.hasChanges() || !e.concernsTarget(r, c) {
				continue
			}
			if !hasTargetRefs || e.mayBeReal(r) {
				masked = append(masked, r.destination.Object)
			}
		}
	}
	return objectNames(masked), nil
}

// mayBeReal reports whether the changes in r, a result for the policies with targetRefs
// alone, may occur in the mesh that the input describes.
func (e *edit) mayBeReal(r taskResult) bool {
	o := r.destination.Object
	if g := e.after.GatewayByName(o.Namespace, o.Name); o.Kind == "Gateway" && g != nil && !g.IsWaypoint() {
		return false // No other proxy comes first, and stage 3 has compared it.
	}
	services := e.confirmedServices(o)
	return services == nil || slices.ContainsFunc(r.difference.Changes, func(c DecisionChange) bool {
		return c.ChangeInPermissiveness() >= 0 || e.mayBypassWaypoint(c.ExampleRequest.ClientIdentity, services[0])
	})
}

// mayBypassWaypoint reports whether, according to the input, the requests of client may not
// pass the waypoint of service. The input may then lack a label of that client.
func (e *edit) mayBypassWaypoint(client string, service istio.Object) bool {
	o := e.policyRevision(&e.after, manifest.ObjectName(service), false).Options
	o.ClientIdentity = client
	plan, err := proxypath.FindPossiblePaths(e.after.Set, o)
	return err != nil || slices.ContainsFunc(plan.Paths, func(path proxypath.ProxySequence) bool {
		return len(path.Proxies) == 0 || path.Proxies[0].Enforcer != istio.ByWaypoint
	})
}

// confirmedServices returns the Services whose requests pass the destination o, which is a
// Service or a waypoint. It returns nil if the input casts doubt on which those are.
func (e *edit) confirmedServices(o istio.Object) (all []istio.Object) {
	set := e.after.Set
	if o.Kind != "Gateway" {
		if e.hasConfirmedWaypoint()[o] {
			return []istio.Object{o}
		}
		return nil
	}
	isAny := o.Name == "*"
	for i := range set.Mesh.Services {
		s := &set.Mesh.Services[i]
		uses := s.Waypoint != nil && (isAny || manifest.GatewayObject(s.Waypoint.Namespace, s.Waypoint.Name) == o)
		mayUse := uses || isAny || s.Namespace == o.Namespace
		needsWaypoint := s.Waypoint != nil || s.WaypointUnknown || set.IsTargeted(s.Object)
		// The clients of a headless Service connect to the addresses of its pods.
		if !mayUse || !needsWaypoint || (s.Headless && len(s.Selector) > 0) {
			continue
		}
		if !e.hasConfirmedWaypoint()[s.Object] {
			return nil
		}
		if uses {
			all = append(all, s.Object)
		}
	}
	return all
}

// findConfirmedWaypoints returns the Services for which set has a label, the waypoint that
// it names, and no policy with which the pods deny that waypoint. Pods that do deny it
// suggest that a command has moved the Service to another one.
func findConfirmedWaypoints(set *manifest.Set) map[istio.Object]bool {
	confirmed := map[istio.Object]bool{}
	evaluator := proxypath.Evaluator{Manifests: set}
	isDenied := func(hop proxypath.Hop) bool {
		_, denies := evaluator.DeniesHop(hop)
		return denies
	}
	for _, hops := range proxypath.FindHops(set) {
		s := set.Service(hops[0].Waypoint.Target.Object)
		if s == nil || s.Waypoint == nil || s.WaypointUnknown {
			continue
		}
		hasGateway := set.GatewayByName(s.Waypoint.Namespace, s.Waypoint.Name) != nil
		confirmed[s.Object] = hasGateway && !slices.ContainsFunc(hops, isDenied)
	}
	return confirmed
}

// trafficAlone is like [TrafficTo] for a destination of the policies alone. It has the ports
// that the whole input shows, because a rule for other ports cannot matter.
func (e *edit) trafficAlone(destination istio.Object) []Traffic {
	behind := []istio.Object{destination}
	if destination.Kind == "Gateway" {
		behind = e.confirmedServices(destination)
	}
	return trafficToAll(behind, e.before.Set, e.after.Set)
}

// abbreviateNames joins as many names as fit in one message, and counts the rest.
func abbreviateNames(names []string) string {
	const limit = 5
	list := strings.Join(names[:min(len(names), limit)], ", ")
	if more := len(names) - limit; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	return list
}

// addMaskedChanges adds the result of [edit.findMaskedChanges].
func (u *Uncompared) addMaskedChanges(e *edit, names []string) {
	if len(names) == 0 || u.coversPolicies(e) {
		return
	}
	u.add("masked changes", "the edited policies alone would change decisions for "+abbreviateNames(names)+
		`, but not with the rest of this input; run "waypoint authz lint", and add any missing waypoint or label, or use --cluster`, e.digest())
}

// coversPolicies reports whether a user who accepts u.Edits has reviewed every changed policy.
func (u *Uncompared) coversPolicies(e *edit) bool {
	subjects, contents := map[string]bool{}, map[string]bool{}
	for _, edited := range u.Edits {
		subjects[edited.Subject] = true
		for _, content := range edited.Content {
			contents[content] = true
		}
	}
	if contents[e.digest()] {
		return true
	}
	for name := range e.changedPolicies {
		if !subjects["AuthorizationPolicy "+name.String()] && !contents[e.digestOfPolicy(name)] {
			return false
		}
	}
	return true
}

// withOnlyPolicies returns e without any object but the AuthorizationPolicies that have
// targetRefs, or else those that have none.
func (e *edit) withOnlyPolicies(hasTargetRefs bool) *edit {
	alone := &edit{before: e.before, after: e.after, options: e.options, whole: e}
	alone.options.TargetName = ""
	isOther := func(p manifest.Policy) bool { return (len(manifest.TargetRefs(&p.Policy)) > 0) != hasTargetRefs }
	for _, r := range alone.revisions().all() {
		r.Set = r.WithOnlyPolicies(slices.DeleteFunc(slices.Clone(r.Policies), isOther))
	}
	alone.findDifferences()
	alone.oldNames = e.oldNames
	return alone
}

// labeledWaypoint returns the waypoint that the new revision gives the named destination, or
// else anyWaypoint.
func (e *edit) labeledWaypoint(destination string) string {
	if s := e.after.Service(e.destination(destination).Object); s != nil && s.Waypoint != nil {
		return s.Waypoint.Namespace + "/" + s.Waypoint.Name
	}
	return anyWaypoint
}

// concernsTarget reports whether r is about the destination that the user selected, if any,
// or about a policy that c applies to it.
func (e *edit) concernsTarget(r taskResult, c *Compared) bool {
	if e.options.TargetName == "" || e.destination(e.options.TargetName).Object == r.destination.Object {
		return true
	}
	return slices.ContainsFunc(r.difference.PolicyEdits, func(edited PolicyEdit) bool {
		isSame := func(other PolicyEdit) bool { return other.policy() == edited.policy() }
		isInReport := func(d *Difference) bool { return slices.ContainsFunc(d.PolicyEdits, isSame) }
		return edited.AffectsDecisions && slices.ContainsFunc(c.Differences, isInReport)
	})
}
