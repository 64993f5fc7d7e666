package policydiff

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// ResourceOptions configures [FindResourceEdits].
type ResourceOptions struct {
	// Target, unless it is the zero value, limits the result to what concerns it.
	Target istio.Object
	// FoundChanges is true if [Compare] has reported a change.
	FoundChanges bool
}

// FindResourceEdits returns the edits to settings, ports, routes and labels that may change
// what the policies protect. It also names the other changed settings, except the
// irrelevant ones. It disregards the destination in the options of before and after.
func FindResourceEdits(before, after PolicyRevision, o ResourceOptions) (edits []UncomparedEdit, settings []string) {
	e := newResourceEdits(before, after, o)
	edits, settings = e.classifySettings()
	if len(after.Manifests.Policies) > 0 {
		edits = slices.Concat(edits, e.findDetours(), e.relabeledNamespaces())
	}
	slices.SortFunc(edits, func(a, b UncomparedEdit) int { return cmp.Compare(a.Message, b.Message) })
	return edits, settings
}

// dependentPolicies returns the policies of after whose effect on a logged request depends
// on a changed setting in a way that evaluating this request does not show. It maps the
// namespace and name of each to such a setting.
func dependentPolicies(before, after PolicyRevision) map[istio.Object]string {
	// The settings that Compare evaluates are then left out.
	e := newResourceEdits(before, after, ResourceOptions{FoundChanges: true})
	dependents := map[istio.Object]string{}
	add := func(setting string, test policyTest) {
		for _, p := range e.lastingPolicies() {
			if test(p) {
				dependents[istio.Object{Namespace: p.Namespace, Name: p.Name}] = setting
			}
		}
	}
	for _, c := range e.changedSettings() {
		add(c.String(), e.dependents(&c))
	}

	// A proxy logs the normalized path, so a log does not show what less normalization leaves.
	was, is := before.PathOptions, after.PathOptions
	normalizesLess := (was.Normalize && !is.Normalize) || (was.MergeSlashes && !is.MergeSlashes) ||
		(was.UnescapeSlashes && !is.UnescapeSlashes)
	if normalizesLess {
		add("the path normalization", testsPathValues)
	}
	return dependents
}

func newResourceEdits(before, after PolicyRevision, o ResourceOptions) *resourceEdits {
	return &resourceEdits{
		ResourceOptions: o,
		before:          before,
		after:           after,
		renames:         Renames(before.Manifests, after.Manifests),
		oldWorkloads:    workloadsByName(before.Manifests),
	}
}

// A resourceEdits holds the arguments of [FindResourceEdits].
type resourceEdits struct {
	ResourceOptions
	before, after PolicyRevision
	renames       map[istio.Object]istio.Object
	oldWorkloads  map[istio.Object][]*istio.Workload
}

// oldName returns the object of the old revision that o is or replaces.
func (e *resourceEdits) oldName(o istio.Object) istio.Object { return cmp.Or(e.renames[o], o) }

// concerns reports whether an edit to any of objects is to be reported.
func (e *resourceEdits) concerns(objects ...istio.Object) bool {
	return e.Target == istio.Object{} || slices.ContainsFunc(objects, func(o istio.Object) bool {
		return manifest.ObjectName(o) == manifest.ObjectName(e.Target)
	})
}

// optionsFor returns the options of r for a request to a port of destination.
func (r *PolicyRevision) optionsFor(destination istio.Object, port uint16) proxypath.Options {
	o := r.Options
	o.TargetName = manifest.ObjectName(destination)
	o.Port = port
	o.SkipNameCheck = true
	return o
}
