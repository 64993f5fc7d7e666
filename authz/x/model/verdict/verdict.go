// Package verdict judges whether a policy works as written in a mesh. Both
// "waypoint status" and "waypoint conformance" use it, so that they agree.
//
// [Judge] rates the pitfalls that package istio finds in the form of a policy, and
// adds two that take an evaluation: a waypoint hides a denied client from the pods
// ([FindHiddenClient]), or the pods deny their waypoint ([FindAdmission]).
// [IsBypassedByHeadless] finds the requests that avoid the waypoint.
//
// The package reads only a [manifest.Set], and needs no cluster.
package verdict

import (
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A Verdict holds the pitfalls of one policy, by their [Severity].
type Verdict struct {
	// Failures holds the pitfalls that keep the policy from working as written.
	Failures []istio.Pitfall
	// Warnings holds those that may be intended. Mere advice is left out.
	Warnings []istio.Pitfall
}

func (v *Verdict) add(pitfall istio.Pitfall, severity Severity) {
	switch severity {
	case Failure:
		v.Failures = append(v.Failures, pitfall)
	case Warning:
		v.Warnings = append(v.Warnings, pitfall)
	case None:
	}
}

// Judge rates the pitfalls in e, the enforcement of p in set. It returns an error
// if it could not determine the effect of a pitfall.
func Judge(set *manifest.Set, p *istio.Policy, e istio.Enforcement) (Verdict, error) {
	var v Verdict
	hidden, err := FindHiddenClient(set, p, e, func(d istio.Object) bool { return d.Namespace == p.Namespace })
	if err != nil {
		return v, err
	}
	for _, pitfall := range e.Traps {
		pitfall.Fix = Hint(&pitfall)
		v.add(pitfall, Rate(pitfall.ID, e, false))
	}
	v.add(judgeAdmission(set, p, e))
	if hidden != nil {
		v.Failures = append(v.Failures, *hidden)
	}
	return v, nil
}
