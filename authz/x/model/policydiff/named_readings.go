package policydiff

import (
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// The solver models Envoy. gowaypoint also tests how a backend may read a request, so a DENY
// of /api/ denies /api too, until an edit exempts that path. Such an edit names the path or
// host that it affects. This file tries those on gowaypoint.

// mayRunGowaypoint reports whether a waypoint on the paths of ev is not known to run Envoy.
func (ev *evaluator) mayRunGowaypoint() bool {
	return slices.ContainsFunc(ev.listProxiesOnAllPaths(), (*proxypath.Proxy).MayRunGowaypoint)
}

// tryNamedReadings adds the changes that only gowaypoint has, for the paths and hosts in
// the edited rules. It also records the restrictions that the edit may lift only there.
func (pr *prover) tryNamedReadings() error {
	if pr.settings.TCP || !pr.after.mayRunGowaypoint() {
		return nil
	}
	edited := editedWaypointRules(pr.before.enforcedPolicies, pr.after.enforcedPolicies)
	rules := slices.Concat(edited.Before, edited.After)
	if len(rules) == 0 {
		return nil
	}
	classes, err := pr.requestClasses()
	if err != nil {
		return err
	}
	var reaching, passing []solver.Formula // gowaypoint, too, denies what Envoy denies
	for _, class := range classes {
		var reached, passed []solver.Formula
		for _, one := range class.cases.After {
			if len(one.Proxies) > 0 && one.Proxies[0].MayRunGowaypoint() {
				reached = append(reached, one.When)
				passed = append(passed, pr.solver.And(one.When, one.Gate.Passes()))
			}
		}
		members := pr.solver.Or(class.members...)
		reaching = append(reaching, pr.solver.And(pr.solver.Or(reached...), members))
		passing = append(passing, pr.solver.And(pr.solver.Or(passed...), members))
	}
	lifted := pr.findLiftedRestrictions(edited, pr.solver.Or(reaching...), pr.solver.Or(passing...))
	pr.found.report.liftedRestrictions = lifted

	for i := range rules {
		for _, named := range pr.namedRequests(&rules[i]) {
			for _, passes := range passing {
				if q, ok := pr.solver.Solve(named, passes); ok {
					pr.tryOnGowaypoint(q)
				}
			}
		}
	}
	return nil
}

// waypointRules returns the rules of those policies that have targetRefs and are no dry run.
func waypointRules(policies []istio.Policy) []dnf.ExpandedRule {
	return slices.DeleteFunc(dnf.ExpandRules(policies), func(r dnf.ExpandedRule) bool {
		return len(manifest.TargetRefs(r.Policy())) == 0 || manifest.IsDryRun(r.Policy())
	})
}

// editedWaypointRules returns, for each of the lists, the [waypointRules] that the other lacks.
func editedWaypointRules(before, after []istio.Policy) (edited Pair[[]dnf.ExpandedRule]) {
	rules := Pair[[]dnf.ExpandedRule]{waypointRules(before), waypointRules(after)}
	keyOf := func(r *dnf.ExpandedRule) string {
		return r.Policy().Spec.GetProvider().GetName() + r.DeduplicationKey()
	}
	for side, own := range rules.all() {
		known := map[string]bool{}
		for _, r := range rules.at(side.other()) {
			known[keyOf(&r)] = true
		}
		var onlyOwn []dnf.ExpandedRule
		for _, r := range own {
			if key := keyOf(&r); !known[key] {
				known[key] = true
				onlyOwn = append(onlyOwn, r)
			}
		}
		edited.set(side, onlyOwn)
	}
	return edited
}

// namedRequests returns a condition for each path and host that r names. It holds for the
// requests that have this value, and that satisfy the rule's constraints on other attributes.
func (pr *prover) namedRequests(r *dnf.ExpandedRule) (all []solver.Formula) {
	attributes := map[dnf.AttributeKind]solver.Attribute{dnf.Path: solver.Path, dnf.Host: solver.Host}
	for _, c := range r.Constraints {
		if !hasReadings(c) {
			continue
		}
		attribute := attributes[c.Attribute.Kind]
		others := slices.DeleteFunc(slices.Clone(r.Constraints), func(other dnf.Constraint) bool {
			return other.Attribute == c.Attribute
		})
		rest := pr.translator.formula(solver.View{}, r, others...)
		for _, value := range slices.Concat(c.Values, c.NotValues) {
			for _, text := range withUsualSpellings(instancesOf(value, attribute)) {
				// A value that is too long for a pattern is no realistic request either.
				if pattern, err := authz.Regex(regexp.QuoteMeta(text)); err == nil {
					all = append(all, pr.solver.And(pr.solver.Matches(solver.View{}, attribute, &pattern), rest))
				}
			}
		}
	}
	return all
}

// instancesOf returns the simplest paths or hosts that a value of a policy matches.
func instancesOf(value string, a solver.Attribute) []string {
	if strings.Contains(value, "{*") {
		return []string{strings.NewReplacer("{*}", "x", "{**}", "x").Replace(value)}
	}
	if suffix, ok := strings.CutPrefix(value, "*"); ok && a == solver.Path {
		return []string{"/x" + suffix}
	} else if ok {
		return []string{"x" + suffix}
	}
	if prefix, ok := strings.CutSuffix(value, "*"); ok {
		return []string{prefix, prefix + "x"}
	}
	return []string{value}
}

// withUsualSpellings returns texts, and each in lowercase and without a trailing slash. A
// new DENY of /Health/ can change nothing on Envoy, and deny /health on gowaypoint.
func withUsualSpellings(texts []string) []string {
	all := slices.Clone(texts)
	for _, text := range texts {
		trimmed := strings.TrimSuffix(text, "/")
		for _, usual := range []string{trimmed, strings.ToLower(text), strings.ToLower(trimmed)} {
			if usual != "" && !slices.Contains(all, usual) {
				all = append(all, usual)
			}
		}
	}
	return all
}

// tryOnGowaypoint records a change if q has one on gowaypoint, and none on Envoy.
func (pr *prover) tryOnGowaypoint(q query.Query) {
	onEnvoy := pr.outcomes(&q)
	q.Prediction = query.GowaypointEverywhere
	q.FromGateway = true // The solver's remote address is a trusted one.
	pair := pr.outcomes(&q)
	if onEnvoy.Before.equivalent(onEnvoy.After) && !pair.Before.equivalent(pair.After) {
		pair.Before.qualify(", on gowaypoint")
		pair.After.qualify(", on gowaypoint")
		pr.found.addChange(pair, false, &q)
	}
}
