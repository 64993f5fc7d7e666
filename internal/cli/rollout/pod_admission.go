package rollout

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// This file checks that ztunnel lets a waypoint connect to the pods behind it.

// An admission says on which ports the pods of a destination deny its waypoint.
type admission struct {
	ports    int
	closed   []string
	identity string // of the waypoint, if a port is closed
}

// findAdmission returns the admission of d. After an error, the result covers the
// ports up to that point.
func findAdmission(set *manifest.Set, d istio.Object) (admission, error) {
	ports := set.Ports(d)
	a := admission{ports: len(ports)}
	evaluator := proxypath.Evaluator{Manifests: set}
	for _, port := range ports {
		q := &query.Query{IsTCPConnection: true, Port: port.Number}
		results, err := evaluator.Evaluate(pathOptions(set, d, true), q)
		if err != nil {
			return a, err
		}
		for _, p := range slices.Concat(results.Results...) {
			if isDenialByZtunnel(p) && p.WaypointIdentity != "" {
				a.identity = p.WaypointIdentity
				addOnce(&a.closed, "%d", port.Number)
			}
		}
	}
	return a, nil
}

// result rates a. It is only a warning if some ports are open, which may be
// intended, or if a policy for pods tests addresses, which the model does not know.
func (a admission) result(testsAddresses bool) CheckResult {
	switch {
	case len(a.closed) == 0:
		return Passed
	case testsAddresses || len(a.closed) < a.ports:
		return Warning
	}
	return Failed
}

// addressFieldPattern matches the fields of a policy's JSON that test an address.
var addressFieldPattern = lazyregexp.New(`(?i)"(not)?(remote)?ipBlocks"|"(source|remote|destination)\.ip"`)

// checkPodsAdmit checks the admission of each destination, given all policies.
func (c *policyChecker) checkPodsAdmit(policies []kubeObject) {
	testsAddresses := slices.ContainsFunc(policies, func(p kubeObject) bool {
		return len(p.targetRefs()) == 0 && addressFieldPattern().Match(p.raw)
	})
	verb := "deny"
	if testsAddresses {
		verb = "may deny"
	}
	for _, d := range c.destinations {
		a, err := findAdmission(c.set, d)
		if err != nil {
			c.report.addNotChecked("policy", "whether the pods of "+d.String()+" admit the waypoint", err)
		}
		if result := a.result(testsAddresses); result != Passed {
			c.report.addCheck("policy", result,
				fmt.Sprintf("pods of %s %s the waypoint's connections for port %s", d, verb, strings.Join(a.closed, ", ")),
				"Admit the principal "+a.identity+" in the policies that select these pods. "+findingid.EnrollmentCaution)
		}
	}
}

// judgeAdmission rates whether the pods that p selects admit the waypoints of their
// Services. e is the enforcement of p in set.
func judgeAdmission(set *manifest.Set, p *istio.Policy, e istio.Enforcement) CheckResult {
	testsAddresses := slices.ContainsFunc(set.Policies, func(p manifest.Policy) bool {
		return len(manifest.TargetRefs(&p.Policy)) == 0 && addressFieldPattern().MatchString(encodeJSON(p.Spec))
	})
	isGuarded := map[string]bool{}
	for _, by := range e.By {
		isGuarded[by.Guards.Name] = true
	}
	worst := Passed
	seen := map[istio.Object]bool{}
	for _, w := range set.Workloads(p.Namespace) {
		for _, s := range set.ServicesOf(w) {
			if !isGuarded[w.Name] || s.Waypoint == nil || seen[s.Object] {
				continue
			}
			seen[s.Object] = true
			a, err := findAdmission(set, s.Object)
			if result := a.result(testsAddresses); result == Failed {
				return Failed
			} else if result == Warning || err != nil {
				worst = Warning
			}
		}
	}
	return worst
}
