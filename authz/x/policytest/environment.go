package policytest

import (
	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

// Against is the mesh that cases are tried against, as its files tell it.
type Environment struct {
	Set *manifest.Set
	// Choice is for cases that do not name a target.
	TargetOptions manifest.TargetOptions
	PathOptions   pathnorm.Options
	// Pods is how pods take part in the mesh where the files do not tell.
	DefaultPodMode istio.Mode
}

// Run asks for each case all proxies that its request meets. An error is one of the policies, with its place.
func (a *Environment) Run(cases []Case) (*Result, error) {
	policies := a.Set.IstioPolicies()
	// Mistakes are told also in policies that no case is about.
	if _, err := istio.Compile(policies,
		istio.Target{Version: a.TargetOptions.Version, RootNamespace: a.Set.RootNamespace()}); err != nil {
		return nil, a.Set.LocateErrors(err)
	}
	r := &runner{
		Environment: a, evaluator: proxypath.Evaluator{Set: a.Set, PathOptions: a.PathOptions},
		coverage: newCoverageTracker(policies), probes: map[*proxypath.ProxyRules][]coverageProbe{},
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

// policyWords puts a reason into the words of policies.
func reasonInPolicyTerms(r authz.Reason) authz.Reason {
	if r.Attribute == "any" { // istiod makes of a policy without rules one that matches nothing
		return authz.Reason{Attribute: "the number of rules", Wanted: "at least 1", Got: "0"}
	}
	return authz.Reason{
		Attribute: reasontext.AttributeName(r.Attribute), Wanted: reasontext.FormatExpected(r.Attribute, r.Wanted),
		Got: reasontext.FormatActual(r.Attribute, r.Got),
	}
}
