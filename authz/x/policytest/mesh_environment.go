package policytest

import (
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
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
	policies := t.Manifests.IstioPolicies()
	// Report invalid policies even if no case exercises them.
	_, err := istio.Compile(policies,
		istio.Target{Version: t.TargetOptions.Version, RootNamespace: t.Manifests.RootNamespace()})
	if err != nil {
		return nil, t.Manifests.LocateErrors(err)
	}
	r := &policyTestRunner{
		MeshUnderTest:            t,
		evaluator:                proxypath.Evaluator{Manifests: t.Manifests, Normalization: t.PathOptions},
		coverage:                 newCoverageTracker(policies),
		coverageRecordersByProxy: map[*proxypath.ProxyRules][]ruleCoverageRecorder{},
	}
	out := &Result{}
	for _, c := range cases {
		o, err := r.runCase(c)
		if err != nil {
			return nil, err
		}
		out.Outcomes = append(out.Outcomes, o)
	}
	out.Coverage = r.coverage.result()
	return out, nil
}
