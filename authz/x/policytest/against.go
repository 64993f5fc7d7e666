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
type Against struct {
	Set *manifest.Set
	// Choice is for cases that do not name a target.
	Choice manifest.Choice
	Paths  pathnorm.Options
	// Pods is how pods take part in the mesh where the files do not tell.
	Pods istio.Mode
}

// Run asks for each case all proxies that its request meets. An error is one of the policies, with its place.
func (a *Against) Run(cases []Case) (*Result, error) {
	policies := a.Set.IstioPolicies()
	// Mistakes are told also in policies that no case is about.
	if _, err := istio.Compile(policies, istio.Target{Version: a.Choice.Version, RootNamespace: a.Set.RootNamespace()}); err != nil {
		return nil, a.Set.Locate(err)
	}
	r := &runner{Against: a, judge: proxypath.Judge{Set: a.Set, Paths: a.Paths}, cover: newCover(policies), asks: map[*proxypath.Rules][]asked{}}
	out := &Result{}
	for _, c := range cases {
		o, err := r.run(c)
		if err != nil {
			return nil, err
		}
		out.Outcomes = append(out.Outcomes, o)
	}
	out.Coverage = r.cover.result()
	return out, nil
}

// policyWords puts a reason into the words of policies.
func policyWords(r authz.Reason) authz.Reason {
	if r.Attribute == "any" { // istiod makes of a policy without rules one that matches nothing
		return authz.Reason{Attribute: "the number of rules", Wanted: "at least 1", Got: "0"}
	}
	return authz.Reason{Attribute: reasontext.Attribute(r.Attribute), Wanted: reasontext.Wanted(r.Attribute, r.Wanted), Got: reasontext.Got(r.Attribute, r.Got)}
}
