package policydiff

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/solver"
	"github.com/gowaypoint/gowaypoint/internal/istioname"
	"github.com/gowaypoint/gowaypoint/internal/proxysetting"
)

// On gowaypoint, the remoteIpBlocks of a DENY rule also test the calling pod. Beside an ALLOW
// of an office's addresses, a DENY of 10.0.0.0/8 changes nothing on Envoy, but denies every
// request through a gateway on gowaypoint. This file finds such changes.

// tryDeniedCallers adds the changes for requests that Envoy allows in both revisions, and that
// gowaypoint denies in one because of the caller's address.
func (pr *prover) tryDeniedCallers() error {
	if pr.settings.TCP || !slices.ContainsFunc(pr.rules, dnf.DeniesRemoteAddresses) || !pr.after.mayRunGowaypoint() {
		return nil
	}
	edited := editedWaypointRules(pr.before.enforcedPolicies, pr.after.enforcedPolicies)
	if !slices.ContainsFunc(slices.Concat(edited.Before, edited.After), dnf.DeniesRemoteAddresses) {
		return nil
	}
	classes, err := pr.requestClasses()
	if err != nil {
		return err
	}

	s := pr.solver
	for _, class := range classes {
		before, err := pr.waypointsOf(pr.before, class.cases.Before)
		if err != nil {
			return err
		}
		after, err := pr.waypointsOf(pr.after, class.cases.After)
		if err != nil {
			return err
		}

		for _, was := range before {
			for _, is := range after {
				if !is.mayRunGowaypoint {
					continue
				}
				allowedByEnvoy := s.And(s.Or(class.members...), was.passesEnvoy, is.passesEnvoy)
				within := s.And(allowedByEnvoy, pr.isGatewayOf(is.runtime))
				for q := range s.Stopped(was.gate, is.gate, within) {
					pr.tryCaller(q)
				}
				if !was.mayRunGowaypoint {
					continue // Envoy has not denied those callers.
				}
				for q := range s.Stopped(is.gate, was.gate, within) {
					pr.tryCaller(q)
				}
			}
		}
	}
	return nil
}

// A calledWaypoint is a waypoint that sees the client.
type calledWaypoint struct {
	rules            *proxypath.ProxyRules
	runtime          *query.Waypoint
	mayRunGowaypoint bool
	// gate has the rules as gowaypoint tests them.
	gate *solver.Gate
	// passesEnvoy holds for the requests that reach the waypoint, and that all proxies on
	// their path allow if they run Envoy.
	passesEnvoy solver.Formula
}

// waypointsOf returns the waypoints at which the given cases of ev start.
func (pr *prover) waypointsOf(ev *evaluator, cases []proxypath.Case) (all []calledWaypoint, err error) {
	s := pr.solver
	for _, one := range cases {
		if len(one.Proxies) == 0 || one.Proxies[0].Runtime() == nil || one.Views[0].TCP {
			continue
		}
		p := &one.Proxies[0]
		rules, err := ev.CompiledRulesForProxy(p)
		if err != nil {
			return nil, err
		}

		// A canary can have the same rules on another proxy.
		i := slices.IndexFunc(all, func(w calledWaypoint) bool {
			return w.rules == rules && w.mayRunGowaypoint == p.MayRunGowaypoint()
		})
		if i < 0 {
			i = len(all)
			view := one.Views[0]
			view.TestsCaller = true
			gate := s.Gate(rules.AuthzFilterChain, view)
			all = append(all, calledWaypoint{rules, p.Runtime(), p.MayRunGowaypoint(), gate, solver.False})
		}
		all[i].passesEnvoy = s.Or(all[i].passesEnvoy, s.And(one.When, one.Gate.Passes()))
	}
	return all, nil
}

// isGatewayOf returns the condition that w may trust the client's forwarded address. The own
// address of any other client must be allowed as a remote one, which the proof for Envoy covers.
func (pr *prover) isGatewayOf(w *query.Waypoint) solver.Formula {
	if w.TrustedGateways == nil {
		return solver.True
	}
	var listed []solver.Formula
	for _, pattern := range w.TrustedGateways {
		if pattern == proxysetting.NoGateway {
			continue
		}
		name := istioname.TrimScheme(pattern)
		matcher := authz.Exact(istioname.Scheme + name)
		if prefix, ok := strings.CutSuffix(name, "*"); ok {
			matcher = authz.Prefix(istioname.Scheme + prefix)
		} else if suffix, ok := strings.CutPrefix(name, "*"); ok {
			matcher = authz.Suffix(suffix)
		}
		listed = append(listed, pr.solver.Matches(solver.View{}, solver.Identity, &matcher))
	}
	return pr.solver.Or(listed...)
}

// tryCaller is like tryOnGowaypoint, but skips a change that the report already has for Envoy.
// Otherwise, each edit to a list of denied clients would appear twice.
func (pr *prover) tryCaller(q query.Query) {
	if _, isReported := pr.found.index[pr.outcomes(new(onGowaypoint(q)))]; !isReported {
		pr.tryOnGowaypoint(q)
	}
}
