package verdict

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file checks that ztunnel lets a waypoint connect to the pods behind it.

// An Admission says on which ports the pods of a destination deny its waypoint.
type Admission struct {
	// ClosedPorts lists those ports, in decimal.
	ClosedPorts []string
	// Identity is the waypoint's principal, if a port is closed.
	Identity string
	// IsUncertain is true if a port is closed only for some addresses or target ports.
	IsUncertain bool

	ports int // of the destination
	// causes holds the DENY rules that close a port, or the zero value if no ALLOW rule matches.
	causes []authz.Source
}

// FindAdmission returns the admission of d. After an error, the result covers the
// ports up to that point.
func FindAdmission(set *manifest.Set, d istio.Object) (Admission, error) {
	ports := set.Ports(d)
	a := Admission{ports: len(ports)}
	evaluator := proxypath.Evaluator{Manifests: set}
	options := proxypath.OptionsTo(set, d, true)
	findDenials := func(q query.Query) ([]proxypath.ProxyResult, error) {
		results, err := evaluator.Evaluate(options, &q)
		if err != nil {
			return nil, err
		}
		admits := func(p proxypath.ProxyResult) bool {
			return !proxypath.IsDenialByZtunnel(p) || p.WaypointIdentity == ""
		}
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
				a.Identity = p.WaypointIdentity
				if !slices.Contains(a.causes, p.Verdict.Source) {
					a.causes = append(a.causes, p.Verdict.Source)
				}
				if number := strconv.Itoa(int(port.Number)); !slices.Contains(a.ClosedPorts, number) {
					a.ClosedPorts = append(a.ClosedPorts, number)
				}
			}
			return strconv.FormatBool(len(denials) > 0), err
		})
		if err != nil {
			return a, err
		}
		a.IsUncertain = a.IsUncertain || deciding != nil
	}
	return a, nil
}

// Severity rates a. It is only a warning if some ports are open, which may be
// intended, or if the denial is uncertain.
func (a Admission) Severity() Severity {
	switch {
	case len(a.ClosedPorts) == 0:
		return None
	case a.IsUncertain || len(a.ClosedPorts) < a.ports:
		return Warning
	}
	return Failure
}

// judgeAdmission rates whether p makes pods deny the waypoint of one of their Services. e is
// the enforcement of p in set.
func judgeAdmission(set *manifest.Set, p *istio.Policy, e istio.Enforcement) (istio.Pitfall, Severity) {
	isCause := func(rule authz.Source) bool {
		isAllow := p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW
		return (rule.IsZero() && isAllow) || (rule.Namespace == p.Namespace && rule.Name == p.Name)
	}
	var pitfall istio.Pitfall
	worst := None
	_, destinations := guardedDestinations(set, e)
	for _, d := range destinations {
		a, _ := FindAdmission(set, d) //nolint:errcheck // The result covers the ports before the error.
		if worst != Failure && slices.ContainsFunc(a.causes, isCause) {
			worst = a.Severity()
			ports := strings.Join(a.ClosedPorts, ", ")
			waypoint := gatewayName(proxypath.WaypointOf(set, d))
			pitfall = istio.Pitfall{
				ID:   findingid.WaypointDenied,
				Text: fmt.Sprintf("The pods of %s deny the waypoint %s for port %s.", d, waypoint, ports),
				Fix:  "Admit the principal " + a.Identity + " in the policies that select these pods.",
			}
		}
	}
	return pitfall, worst
}
