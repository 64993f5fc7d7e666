package authzcmd

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// A widening is a group of denied requests to one destination that further
// policies would allow.
type widening struct {
	target istio.Object
	policydiff.DecisionChange
}

func (w widening) String() string {
	return fmt.Sprintf("%v (%s)", &w.ExampleRequest, w.After.DecidedBy)
}

// findWidening returns the requests that before denies and after allows, where
// after only enforces more policies. If tryReadings is true, that includes
// the requests that only gowaypoint denies, where it may run.
func findWidening(before, after *manifest.Set, tryReadings bool) ([]widening, error) {
	// A first ALLOW policy can only deny more.
	if !slices.ContainsFunc(before.Policies, func(p manifest.Policy) bool {
		return p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW && !manifest.IsDryRun(&p.Policy)
	}) {
		return nil, nil
	}
	found, err := policydiff.CompareAdditions(before, after, tryReadings)
	if err != nil {
		return nil, err
	}
	var all []widening
	for _, d := range found {
		for _, change := range d.Changes {
			was, is := change.Before.Decision, change.After.Decision
			mayBeDenied := was == policydiff.Denied || was == policydiff.DependsOnProxyPath
			if !mayBeDenied || is == was || is == policydiff.Denied {
				continue
			}
			for _, destination := range d.Destinations {
				all = append(all, widening{destination.Object, change})
			}
		}
	}
	reachedLimit := func(d *policydiff.Difference) bool { return d.Coverage.SearchLimitReached }
	if all == nil && slices.ContainsFunc(found, reachedLimit) {
		return nil, errors.New("cannot check whether access would widen: the search stopped at its limit")
	}
	return all, nil
}

// findWideningInAnyRelease is like findWidening for generated policies, in each patch release
// that the mesh may run.
func findWideningInAnyRelease(before, after *manifest.Set) ([]widening, error) {
	var all []widening
	for _, set := range policydiff.InEachRelease(after) {
		old := before
		if set != after {
			old = before.WithRelease(set.Mesh.Version, false)
		}
		// The logged paths were served, so they open nothing on the proxy that logged them.
		widened, err := findWidening(old, set, false)
		if err != nil {
			return nil, err
		}
		all = append(all, widened...)
	}
	return all, nil
}

// withGenerated returns a copy of set to which the policies have been applied.
func withGenerated(set *manifest.Set, policies []traffic.GeneratedPolicy) (*manifest.Set, error) {
	var text bytes.Buffer
	if err := traffic.WriteYAML(&text, policies, nil); err != nil {
		return nil, err
	}
	generated, err := manifest.Read([]manifest.SourceFile{{Name: "suggestion", Data: text.Bytes()}}, manifest.Options{})
	if err != nil {
		return nil, err
	}
	kept := slices.DeleteFunc(slices.Clone(set.Policies), func(p manifest.Policy) bool {
		return generated.Policy(p.Namespace, p.Name) != nil
	})
	return set.WithPolicies(append(kept, generated.Policies...)), nil
}

// withoutWidening returns the policies that pg generated, changed so that they
// allow nothing that the mesh denies. It warns about a policy that it must omit.
func withoutWidening(
	warnings io.Writer, pg *traffic.PolicyGenerator, policies []traffic.GeneratedPolicy,
) ([]traffic.GeneratedPolicy, error) {
	for pg.Mesh != nil && len(pg.Mesh.Policies) > 0 && len(policies) > 0 {
		suggested, err := withGenerated(pg.Mesh, policies)
		if err != nil {
			return nil, err
		}
		widened, err := findWideningInAnyRelease(pg.Mesh, suggested)
		if err != nil || len(widened) == 0 {
			return policies, err
		}
		// Each round restricts or removes at least one policy.
		restricted := map[int]bool{}
		for _, w := range widened {
			i := culprit(policies, w)
			if i < 0 {
				return nil, fmt.Errorf("the policies would allow what %s denies today: %s", manifest.ObjectName(w.target), w)
			}
			if restricted[i] || pg.Restrict(&policies[i]) {
				restricted[i] = true
				continue
			}
			fmt.Fprintf(warnings, "warning: wrote no policy for %s, because it would allow what %s denies today: %s\n",
				policies[i].ProtectedResourceName, manifest.ObjectName(w.target), quoteIfUnprintable(w.String()))
			policies = slices.Delete(policies, i, i+1)
			break
		}
	}
	return policies, nil
}

// culprit returns the index of the policy that causes w, or -1. If the deciding
// rule belongs to an earlier proxy, it is a policy that overlaps an existing one.
func culprit(policies []traffic.GeneratedPolicy, w widening) int {
	by := w.After.DecidingRule
	for _, matches := range []func(p traffic.GeneratedPolicy) bool{
		func(p traffic.GeneratedPolicy) bool {
			return p.Service.Namespace == by.Namespace && p.Name == by.Name &&
				((p.KeptRules == nil && len(p.Replaces)+len(p.Overlaps) > 0) || p.Service.Kind == "Gateway")
		},
		func(p traffic.GeneratedPolicy) bool {
			return p.Service.Namespace == w.target.Namespace && p.UsesWorkloadSelector && len(p.Overlaps) > 0
		},
		func(p traffic.GeneratedPolicy) bool { return p.Service.Namespace == by.Namespace && p.Name == by.Name },
	} {
		if i := slices.IndexFunc(policies, matches); i >= 0 {
			return i
		}
	}
	return -1
}
