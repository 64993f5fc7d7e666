package policydiff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// Files may lack objects, and a wrong guess about one can hide an edit: pods that admit only
// an unknown waypoint seem to deny every request, before and after. If stage 3 finds no
// change, this file therefore repeats it with nothing but the policies.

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
			if r.err == nil && r.difference.hasChanges() && e.concernsTarget(r, c) {
				masked = append(masked, r.destination.Object)
			}
		}
	}
	return objectNames(masked), nil
}

// maxMaskedNames is the number of destinations that fit in one message.
const maxMaskedNames = 5

// addMaskedChanges adds the result of [edit.findMaskedChanges].
func (u *Uncompared) addMaskedChanges(e *edit, names []string) {
	if len(names) == 0 || u.coversPolicies(e) {
		return
	}
	list := strings.Join(names[:min(len(names), maxMaskedNames)], ", ")
	if more := len(names) - maxMaskedNames; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	u.add("masked changes", "the edited policies alone would change decisions for "+list+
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
