package rollout

import (
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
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
	// causes holds the DENY rules that close a port, or the zero value if no ALLOW rule matches.
	causes []authz.Source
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
				a.causes = append(a.causes, p.Verdict.Source)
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

// judgeAdmission rates whether p makes pods deny the waypoint of one of their Services. e is
// the enforcement of p in set.
func judgeAdmission(set *manifest.Set, p *istio.Policy, e istio.Enforcement) (istio.Pitfall, CheckResult) {
	testsAddresses := slices.ContainsFunc(set.Policies, func(p manifest.Policy) bool {
		return len(manifest.TargetRefs(&p.Policy)) == 0 && addressFieldPattern().MatchString(encodeJSON(p.Spec))
	})
	isCause := func(rule authz.Source) bool {
		isAllow := p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW
		return (rule.IsZero() && isAllow) || (rule.Namespace == p.Namespace && rule.Name == p.Name)
	}
	var pitfall istio.Pitfall
	worst := Passed
	_, destinations := guardedDestinations(set, e)
	for _, d := range destinations {
		a, _ := findAdmission(set, d) //nolint:errcheck // The result covers the ports before the error.
		if worst != Failed && slices.ContainsFunc(a.causes, isCause) {
			worst = a.result(testsAddresses)
			ports := strings.Join(a.closed, ", ")
			pitfall = istio.Pitfall{
				ID:   findingid.WaypointDenied,
				Text: fmt.Sprintf("The pods of %s deny the waypoint %s for port %s.", d, waypointOf(set, d), ports),
				Fix:  "Admit the principal " + a.identity + " in the policies that select these pods.",
			}
		}
	}
	return pitfall, worst
}
