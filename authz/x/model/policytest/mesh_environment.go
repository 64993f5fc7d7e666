package policytest

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// A MeshUnderTest is the mesh, as described by its manifests, against which
// test cases are run.
type MeshUnderTest struct {
	Manifests *manifest.Set
	// TargetOptions selects the target for cases that do not name one.
	TargetOptions manifest.TargetOptions
	PathOptions   pathnorm.Options
	// DefaultPodMode is the data plane mode of pods for which the manifests do
	// not specify one.
	DefaultPodMode istio.Mode
}

// Run runs the given policy test cases and returns their results. Each case's
// request is checked against the policies of every proxy on its route, such as
// the waypoint and the destination's ztunnel. If a policy is invalid, Run
// returns an error with the policy's file and line.
func (t *MeshUnderTest) Run(cases []Case) (*Result, error) {
	coverage := newCoverageTracker(t.Manifests.IstioPolicies())
	runners := map[string]*policyTestRunner{}
	out := &Result{}
	for _, c := range cases {
		if runners[c.Release] == nil {
			r, err := t.newRunner(c.Release, &coverage)
			if err != nil {
				return nil, err
			}
			runners[c.Release] = r
		}
		o, err := runners[c.Release].runCase(c)
		if err != nil {
			return nil, err
		}
		out.Outcomes = append(out.Outcomes, o)
	}
	out.Coverage = coverage.result()
	return out, nil
}

// newRunner returns the runner for the cases with the given [Case].Release.
func (t *MeshUnderTest) newRunner(release string, coverage *coverageTracker) (*policyTestRunner, error) {
	mesh := *t
	if release != "" {
		v, err := istio.ParseVersion(release)
		if err != nil {
			return nil, err
		}
		mesh.Manifests = t.Manifests.WithNamedRelease(release)
		mesh.TargetOptions.Version = v
	}

	// Report invalid policies even if no case exercises them.
	_, err := istio.Compile(mesh.Manifests.IstioPolicies(),
		istio.Target{Version: mesh.TargetOptions.Version, RootNamespace: mesh.Manifests.RootNamespace()})
	if err != nil {
		return nil, mesh.Manifests.LocateErrors(err)
	}
	return &policyTestRunner{
		MeshUnderTest:            &mesh,
		evaluator:                proxypath.Evaluator{Manifests: mesh.Manifests, Normalization: mesh.PathOptions},
		coverage:                 coverage,
		coverageRecordersByProxy: map[*proxypath.ProxyRules][]ruleCoverageRecorder{},
	}, nil
}

// ReleaseNotes returns a note for each file of cases that names a release of Istio which is
// newer than all known ones.
func ReleaseNotes(cases []Case) (notes []string) {
	for i, c := range cases {
		if i > 0 && c.File == cases[i-1].File {
			continue
		}
		if known, ok := istio.EffectiveVersion(c.Release); ok {
			notes = append(notes, fmt.Sprintf("%s: istiod %s is newer than the supported versions; treating it as %s",
				c.File, c.Release, known))
		}
	}
	return notes
}
