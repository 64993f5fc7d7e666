package rollout

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file compares the decisions of two models.

// revisions holds two models in the form that policydiff compares.
type revisions policydiff.Pair[policydiff.PolicyRevision]

func newRevisions(before, after *manifest.Set) (revisions, error) {
	normalization, err := before.PathOptions()
	return revisions{
		Before: policydiff.PolicyRevision{Manifests: before, PathOptions: normalization},
		After:  policydiff.PolicyRevision{Manifests: after, PathOptions: normalization},
	}, err
}

// to returns r for the HTTP requests or the TCP connections to d.
func (r revisions) to(d istio.Object, tcp bool) revisions {
	r.Before.Options = proxypath.OptionsTo(r.Before.Manifests, d, tcp)
	r.After.Options = r.Before.Options
	return r
}

// rulesOut reports whether [policydiff.FindChange] is certain that match selects nothing.
func rulesOut(before, after *manifest.Set, d istio.Object, match policydiff.ChangeFilter) bool {
	change, err := policydiff.FindChange(before, after, d, match)
	return change == nil && err == nil
}

// exceptClient removes the requests of one principal from traffic, and returns it.
func exceptClient(traffic []policydiff.Traffic, principal string) []policydiff.Traffic {
	for i := range traffic {
		traffic[i].SkipClient = principal
	}
	return traffic
}

// compareExtensions returns an error if an extension that may deny requests to
// d applies in only one of the models a and b.
func compareExtensions(a, b *manifest.Set, d istio.Object) error {
	pathsA, errA := proxypath.FindPossiblePaths(a, proxypath.OptionsTo(a, d, false))
	pathsB, errB := proxypath.FindPossiblePaths(b, proxypath.OptionsTo(b, d, false))
	if err := cmp.Or(errA, errB); err != nil {
		return err
	}
	if only := append(extensionsOnlyOn(pathsA, pathsB), extensionsOnlyOn(pathsB, pathsA)...); len(only) > 0 {
		return fmt.Errorf("%s applies on only one of the two paths", only[0])
	}
	return nil
}

// extensionsOnlyOn returns the results of [extensionsOn] for paths that other lacks.
func extensionsOnlyOn(paths, other *proxypath.Chains) []istio.Object {
	shared := extensionsOn(other)
	return slices.DeleteFunc(extensionsOn(paths), func(e istio.Object) bool { return slices.Contains(shared, e) })
}
