package policydiff

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// This file names the edited values of routes and RequestAuthentications.

// A resourceValue is such a value. Its scope is a gateway's host or a token's issuer.
type resourceValue struct{ scope, field, value string }

// anyHost is Istio's pattern for all hosts.
const anyHost = "*"

// The fields of those values, as [EditedValues.Field] has them.
const (
	routeHosts    = "route hosts"
	routeMatches  = "route matches"
	routeRewrites = "route rewrites"
	routeBackends = "route backends"
	jwtIssuers    = "JWT issuers"
	jwtAudiences  = "JWT audiences"
)

// printable returns v.value without the value of a header that a route writes, which
// may be a credential, unless that is one of the policies' constants.
func (v resourceValue) printable(constants []string) string {
	_, change, _ := strings.Cut(v.value, matchSeparator)
	if _, written, ok := strings.Cut(change, "="); ok && !slices.Contains(constants, written) {
		return strings.TrimSuffix(v.value, "="+written)
	}
	return v.value
}

// matchSeparator precedes what a route does with the requests of a match.
const matchSeparator = " -> "

// routeValues returns the values of r for each of its hosts.
func routeValues(r *mesh.Rule) (all []resourceValue) {
	hosts := []string{anyHost}
	if isAtGateway(r) && len(r.Route.Hosts) > 0 {
		hosts = r.Route.Hosts
	}
	match := r.Describe()
	for _, host := range hosts {
		if host != anyHost {
			all = append(all, resourceValue{host, routeHosts, host})
		}
		all = append(all, resourceValue{host, routeMatches, match})
		for _, change := range r.Rewrite.Describe() {
			all = append(all, resourceValue{host, routeRewrites, match + matchSeparator + change})
		}
		for _, b := range r.Backends {
			backend := strings.TrimSuffix(fmt.Sprint(b.Host, ":", b.Port), ":0")
			all = append(all, resourceValue{host, routeBackends, strings.TrimSpace(match + matchSeparator + backend + " " + b.Subset)})
		}
	}
	return all
}

func (ev *evaluator) jwtValues() (all []resourceValue) {
	for _, r := range ev.jwtRules {
		all = append(all, resourceValue{r.Issuer, jwtIssuers, cmp.Or(r.Issuer, "*")})
		for _, audience := range r.Audiences {
			all = append(all, resourceValue{r.Issuer, jwtAudiences, audience})
		}
	}
	return all
}

// editedResources holds the values of one revision that the other lacks.
type editedResources struct {
	routes map[*mesh.Rule][]resourceValue
	jwt    []resourceValue
}

func findEditedResources(own, other *evaluator) editedResources {
	all := other.jwtValues()
	for _, r := range other.rules {
		all = append(all, routeValues(r)...)
	}
	known := map[resourceValue]bool{}
	for _, s := range all {
		known[s] = true
		known[resourceValue{scope: s.scope}] = true
		known[resourceValue{field: s.field, value: s.value}] = true
	}
	// A new host does not make the rest of its route new.
	isKnown := func(s resourceValue) bool {
		isNewScope := !known[resourceValue{scope: s.scope}]
		return known[s] || (isNewScope && known[resourceValue{field: s.field, value: s.value}])
	}
	e := editedResources{map[*mesh.Rule][]resourceValue{}, slices.DeleteFunc(own.jwtValues(), isKnown)}
	for _, r := range own.rules {
		edited := slices.DeleteFunc(routeValues(r), func(s resourceValue) bool {
			// Every new match has a backend, which the target or the decision names.
			isNewMatch := !isKnown(resourceValue{s.scope, routeMatches, r.Describe()})
			return isKnown(s) || (s.field == routeBackends && isNewMatch)
		})
		if len(edited) > 0 {
			e.routes[r] = edited
		}
	}
	return e
}

// usedBy returns the values that take part in ev's decision on q. gain is by how
// much that decision is more permissive than the other revision's.
func (e *editedResources) usedBy(ev *evaluator, q *query.Query, gain int) (used []resourceValue) {
	for _, s := range e.jwt {
		admitsAudience := gain > 0 && q.Claims["aud"] == s.value
		requiresAudience := gain < 0 && q.Claims["aud"] == nil // the other revision requires none
		decides := gain != 0 && (s.field == jwtIssuers || admitsAudience || requiresAudience)
		hasIssuer := q.Claims != nil && (s.scope == "" || q.Claims["iss"] == s.scope)
		if decides && hasIssuer {
			used = append(used, s)
		}
	}
	if len(e.routes) == 0 {
		return used
	}
	result, err := ev.Evaluate(ev.pathOptions, q)
	if err != nil {
		return used // authorizeRequest has reported it
	}
	for _, path := range result.Paths {
		for _, r := range path.Rules {
			for _, s := range e.routes[r] {
				if mesh.MatchesHost(s.scope, q.Host) {
					used = append(used, s)
				}
			}
		}
	}
	return used
}

// nameResourceValues adds the edited values that q uses to its change, unless the edits
// of the policies explain that by themselves.
func (r *recorder) nameResourceValues(pair outcomes, q *query.Query) {
	gain := pair.After.permissiveness() - pair.Before.permissiveness()
	removed := r.edited.Before.usedBy(r.before, q, -gain)
	added := r.edited.After.usedBy(r.after, q, gain)
	// r.onlyPolicies may lack the provider of a new CUSTOM policy.
	by := pair.After.DecidingRule
	isNewProvider := by.Provider != "" && r.before.Manifests.Policy(by.Namespace, by.Name) == nil
	if len(removed)+len(added) == 0 || isNewProvider {
		return
	}
	if r.onlyPolicies == nil {
		var edits []*PolicyEdit
		for i, e := range r.report.PolicyEdits {
			if !e.AttachmentOnly { // a route can cause that
				edits = append(edits, &r.report.PolicyEdits[i])
			}
		}
		r.onlyPolicies = r.before.cloneWithPoliciesReplaced(edits, r.after.enforcedPolicies)
	}
	if isBypass := pair.Before.equivalent(pair.After); !isBypass {
		withOldResources := r.onlyPolicies.authorizeRequest(q)
		if withOldResources.equivalent(pair.After) {
			return
		}
	}
	for _, v := range added {
		r.name(EditedValues{Added, v.field, []string{v.printable(r.constants)}}, pair, q)
	}
	for _, v := range removed {
		r.name(EditedValues{Removed, v.field, []string{v.printable(r.constants)}}, pair, q)
	}
}

// tryResourceValues looks for a changed request that uses each edited value of a side.
func (pr *prover) tryResourceValues(one *casePair, side side) {
	s := pr.solver
	var regions []solver.Formula
	for _, e := range pr.edited.at(side).jwt {
		token := s.HasToken(solver.View{})
		if e.scope != "" {
			token = s.Is(solver.Claim("iss"), e.scope)
		}
		regions = append(regions, token)
		if e.field == jwtAudiences {
			regions = append(regions, s.And(token, s.Is(solver.Claim("aud"), e.value)))
		}
	}
	for _, path := range one.class.cases.at(side) {
		for _, rule := range path.Rules {
			for _, e := range pr.edited.at(side).routes[rule] {
				regions = append(regions, s.And(proxypath.HostMatches(s, solver.View{}, e.scope), path.When))
			}
		}
	}
	for _, region := range slices.Compact(regions) {
		for permissive, changed := range one.changed.all() {
			pr.addExample(permissive, nil, region, one.when, changed)
		}
	}
}
