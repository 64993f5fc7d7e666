package rollout

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
)

// This file checks that ztunnel lets a waypoint connect to the pods behind it.

// An admission says on which ports the pods of a destination deny its waypoint.
type admission struct {
	ports    int
	closed   []string
	identity string // of the waypoint, if a port is closed
	// causes holds the DENY rules that close a port, or the zero value if no ALLOW rule matches.
	causes []authz.Source
	// isUncertain is true if a port is closed only for some addresses or target ports.
	isUncertain bool
}

// findAdmission returns the admission of d. After an error, the result covers the
// ports up to that point.
func findAdmission(set *manifest.Set, d istio.Object) (admission, error) {
	ports := set.Ports(d)
	a := admission{ports: len(ports)}
	evaluator := proxypath.Evaluator{Manifests: set}
	options := pathOptions(set, d, true)
	findDenials := func(q query.Query) ([]proxypath.ProxyResult, error) {
		results, err := evaluator.Evaluate(options, &q)
		if err != nil {
			return nil, err
		}
		admits := func(p proxypath.ProxyResult) bool { return !isDenialByZtunnel(p) || p.WaypointIdentity == "" }
		return slices.DeleteFunc(slices.Concat(results.Results...), admits), nil
	}
	for _, port := range ports {
		q := query.Query{IsTCPConnection: true, Port: port.Number}
		asGiven, err := evaluator.Evaluate(options, &q)
		if err != nil {
			return a, err
		}
		facts := evaluator.FindMissingFacts(asGiven, &q, nil)
		deciding, _, err := facts.Try(q, func(trial query.Query) (string, error) {
			denials, err := findDenials(trial)
			for _, p := range denials {
				a.identity = p.WaypointIdentity
				if !slices.Contains(a.causes, p.Verdict.Source) {
					a.causes = append(a.causes, p.Verdict.Source)
				}
				addOnce(&a.closed, "%d", port.Number)
			}
			return strconv.FormatBool(len(denials) > 0), err
		})
		if err != nil {
			return a, err
		}
		a.isUncertain = a.isUncertain || deciding != nil
	}
	return a, nil
}

// result rates a. It is only a warning if some ports are open, which may be
// intended, or if the denial is uncertain.
func (a admission) result() CheckResult {
	switch {
	case len(a.closed) == 0:
		return Passed
	case a.isUncertain || len(a.closed) < a.ports:
		return Warning
	}
	return Failed
}

// checkPodsAdmit checks the admission of each destination.
func (c *policyChecker) checkPodsAdmit() {
	for _, d := range c.destinations {
		a, err := findAdmission(c.set, d)
		if err != nil {
			c.report.addNotChecked("policy", "whether the pods of "+d.String()+" admit the waypoint", err)
		}
		verb := "deny"
		if a.isUncertain {
			verb = "may deny"
		}
		if result := a.result(); result != Passed {
			c.report.addCheck("policy", result,
				fmt.Sprintf("pods of %s %s the waypoint's connections for port %s", d, verb, strings.Join(a.closed, ", ")),
				"Admit the principal "+a.identity+" in the policies that select these pods. "+findingid.EnrollmentCaution)
		}
	}
}

// judgeAdmission rates whether p makes pods deny the waypoint of one of their Services. e is
// the enforcement of p in set.
func judgeAdmission(set *manifest.Set, p *istio.Policy, e istio.Enforcement) (istio.Pitfall, CheckResult) {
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
			worst = a.result()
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
