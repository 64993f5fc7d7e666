package policydiff

import (
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// A revision is one variant of the old or the new input.
type revision struct {
	*manifest.Set
	input         *Input
	normalization pathnorm.Options
}

// An edit holds two revisions, and what is known about them before any request is
// evaluated. It is the result of stage 1, and later stages do not change it.
type edit struct {
	before, after revision
	options       DiffOptions
	onlyAdditions bool  // see [CompareAdditions]
	tryReadings   bool  // see [Options]
	whole         *edit // if e has only the policies of another edit

	changedPolicies map[policyName]bool
	oldNames        map[string]string // of the renamed destinations, by their new names
	notes           []string          // assumptions about the old revision
	// otherPatches lists the patch releases that the mesh may run, and that enforce some
	// policy differently than the emulated one.
	otherPatches []istio.Version
	// digest identifies everything that differs between the evaluated objects.
	digest func() string
	// hasConfirmedWaypoint returns the result of [findConfirmedWaypoints] for the new revision.
	hasConfirmedWaypoint func() map[istio.Object]bool
}

func newEdit(revisions Pair[revision], o DiffOptions) (e *edit, err error) {
	e = &edit{before: revisions.Before, after: revisions.After, options: o, tryReadings: true}
	e.dropInvalidOldPolicies()
	if err := e.before.prepare(e.after.Set, o.PathNormalization); err != nil {
		return nil, err
	}
	if err := e.after.prepare(e.before.Set, o.PathNormalization); err != nil {
		return nil, err
	}
	if !o.IsPatchRelease {
		e.otherPatches = OtherPatchReleases(o.Version, e.before.Set, e.after.Set)
	}
	if o.TargetName != "" {
		if e.options.TargetName, err = e.resolveDestination(o.TargetName); err != nil {
			return nil, err
		}
	}
	e.findDifferences()
	return e, nil
}

func (e *edit) revisions() Pair[*revision] { return Pair[*revision]{&e.before, &e.after} }

// prepare marks the objects that only the other revision defines as absent from r.
func (r *revision) prepare(other *manifest.Set, normalization *pathnorm.Options) (err error) {
	r.AbsentGateways = other.Mesh.Gateways
	r.Counterpart = other
	r.HasAllAuthentications = r.HasAllAuthentications || other.HasAllAuthentications || len(other.Authentications) > 0
	if normalization != nil {
		r.normalization = *normalization
		return nil
	}
	r.normalization, err = r.PathOptions()
	return err
}

// dropInvalidOldPolicies removes the invalid policies that the new revision fixes
// or deletes from the old one. Istio's webhook rejects them, so they were never
// in effect, and they must not fail the change that removes them.
func (e *edit) dropInvalidOldPolicies() {
	var invalid []string
	for i := range e.before.Policies {
		p := &e.before.Policies[i]
		now := e.after.Policy(p.Namespace, p.Name)
		if now != nil && now.Spec == p.Spec { // The cache shares what is unchanged.
			continue
		}
		if p.Validate(e.options.Version) != nil && (now == nil || now.Validate(e.options.Version) == nil) {
			invalid = append(invalid, nameOf(&p.Policy).String())
			e.notes = append(e.notes, fmt.Sprintf("the old version of %s (%s) is invalid, and is taken to be not deployed",
				nameOf(&p.Policy), p.FieldLocation("")))
		}
	}
	if invalid != nil {
		e.before.RemovePolicies(invalid)
	}
}

// findDifferences finds the changed policies and the renamed destinations.
func (e *edit) findDifferences() {
	e.changedPolicies = map[policyName]bool{}
	for side, own := range e.revisions().all() {
		for i := range own.Policies {
			p := &own.Policies[i].Policy
			other := e.revisions().at(side.other()).Policy(p.Namespace, p.Name)
			if other == nil || !manifest.SamePolicy(p, &other.Policy) {
				e.changedPolicies[nameOf(p)] = true
			}
		}
	}
	e.oldNames = map[string]string{}
	for added, deleted := range Renames(e.before.Set, e.after.Set) {
		e.oldNames[manifest.ObjectName(added)] = manifest.ObjectName(deleted)
	}
	e.digest = sync.OnceValue(func() string {
		return e.before.DigestOfAdditions(e.after.Set) + e.after.DigestOfAdditions(e.before.Set)
	})
	e.hasConfirmedWaypoint = sync.OnceValue(func() map[istio.Object]bool { return findConfirmedWaypoints(e.after.Set) })
}

// isPolicyChanged reports whether the policy "namespace/name" differs between the revisions.
func (e *edit) isPolicyChanged(policy string) bool {
	namespace, name, _ := strings.Cut(policy, "/")
	return e.changedPolicies[policyName{namespace, name}]
}

// validatePolicies returns an error if any policy is invalid.
func (e *edit) validatePolicies() error {
	for side, r := range e.revisions().all() {
		var errs []error
		for i := range r.Policies {
			// An unchanged policy is validated only once.
			if p := &r.Policies[i].Policy; side == sideBefore || e.changedPolicies[nameOf(p)] {
				errs = append(errs, p.Validate(e.options.Version))
			}
		}
		if err := errors.Join(errs...); err != nil {
			return r.LocateErrors(err)
		}
	}
	return nil
}

// policyRevision returns r as an argument of [Compare] for the named destination.
func (e *edit) policyRevision(r *revision, destination string, tcp bool) PolicyRevision {
	o := e.options.Options
	o.TargetName = destination
	o.TCP = tcp
	if e.whole != nil && o.Waypoint == "" {
		o.Waypoint = e.whole.labeledWaypoint(destination)
	}
	return PolicyRevision{Manifests: r.Set, PathOptions: r.normalization, Options: o}
}

// resolveDestination returns the name under which the report lists the one destination
// that the user selected. It may exist in only one revision.
func (e *edit) resolveDestination(name string) (string, error) {
	find := func(r *revision) error {
		_, err := proxypath.FindPossiblePaths(r.Set, e.policyRevision(r, name, e.options.TCP).Options)
		return err
	}
	err := find(&e.before)
	if err != nil && find(&e.after) != nil && !e.isUnchangedConflict(e.destination(name).Object) {
		return "", fmt.Errorf("%s: %w", e.before.input.Name, err)
	}
	if strings.Contains(name, "/") && !strings.Contains(name, ":") {
		return name, nil // scripts find it in the JSON as they wrote it
	}
	for side, r := range e.revisions().all() { // a host name may be that of a ServiceEntry
		o, err := r.ParseTarget(name, e.options.Namespace)
		if err == nil && (r.Defines(o) || r.IsTargeted(o) || side == sideAfter) {
			name = manifest.ObjectName(o)
		}
	}
	return name, nil
}
