package policydiff

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/solver"
)

// This file names the edited values of routes and RequestAuthentications.

// A setting is such a value. Its scope is a gateway's host or a token's issuer.
type setting struct{ scope, field, value string }

// The fields of settings, as [EditedValues.Field] has them.
const (
	routeHosts    = "route hosts"
	routeMatches  = "route matches"
	routeRewrites = "route rewrites"
	routeBackends = "route backends"
	jwtIssuers    = "JWT issuers"
	jwtAudiences  = "JWT audiences"
)

// printable returns s.value without the value of a header that a route writes, which
// may be a credential, unless that is one of the policies' constants.
func (s setting) printable(constants []string) string {
	_, change, _ := strings.Cut(s.value, " -> ")
	if _, value, ok := strings.Cut(change, "="); ok && !slices.Contains(constants, value) {
		return strings.TrimSuffix(s.value, "="+value)
	}
	return s.value
}

// routeSettings returns the settings of r for each of its hosts.
func routeSettings(r *mesh.Rule) (all []setting) {
	hosts := []string{"*"}
	if isAtGateway(r) && len(r.Route.Hosts) > 0 {
		hosts = r.Route.Hosts
	}
	match := r.Describe()
	for _, host := range hosts {
		if host != "*" {
			all = append(all, setting{host, routeHosts, host})
		}
		all = append(all, setting{host, routeMatches, match})
		for _, change := range r.Rewrite.Describe() {
			all = append(all, setting{host, routeRewrites, match + " -> " + change})
		}
		for _, b := range r.Backends {
			backend := strings.TrimSuffix(fmt.Sprint(b.Host, ":", b.Port), ":0")
			all = append(all, setting{host, routeBackends, strings.TrimSpace(match + " -> " + backend + " " + b.Subset)})
		}
	}
	return all
}

func (ev *evaluator) jwtSettings() (all []setting) {
	for _, r := range ev.jwtRules {
		all = append(all, setting{r.Issuer, jwtIssuers, cmp.Or(r.Issuer, "*")})
		for _, audience := range r.Audiences {
			all = append(all, setting{r.Issuer, jwtAudiences, audience})
		}
	}
	return all
}

// editedSettings holds the settings of one revision that the other lacks.
type editedSettings struct {
	routes map[*mesh.Rule][]setting
	jwt    []setting
}

func findEditedSettings(own, other *evaluator) editedSettings {
	all := other.jwtSettings()
	for _, r := range other.rules {
		all = append(all, routeSettings(r)...)
	}
	known := map[setting]bool{}
	for _, s := range all {
		known[s] = true
		known[setting{scope: s.scope}] = true
		known[setting{field: s.field, value: s.value}] = true
	}
	// A new host does not make the rest of its route new.
	isKnown := func(s setting) bool {
		return known[s] || (!known[setting{scope: s.scope}] && known[setting{field: s.field, value: s.value}])
	}
	e := editedSettings{map[*mesh.Rule][]setting{}, slices.DeleteFunc(own.jwtSettings(), isKnown)}
	for _, r := range own.rules {
		edited := slices.DeleteFunc(routeSettings(r), func(s setting) bool {
			// Every new match has a backend, which the target or the decision names.
			return isKnown(s) || (s.field == routeBackends && !isKnown(setting{s.scope, routeMatches, r.Describe()}))
		})
		if len(edited) > 0 {
			e.routes[r] = edited
		}
	}
	return e
}

// usedBy returns the settings that take part in ev's decision on q. gain is by how
// much that decision is more permissive than the other revision's.
func (e *editedSettings) usedBy(ev *evaluator, q *query.Query, gain int) (used []setting) {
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
				if s.scope == "*" || mesh.MatchesHost(s.scope, q.Host) {
					used = append(used, s)
				}
			}
		}
	}
	return used
}

// nameSettings adds the edited settings that q uses to its change, unless the edits
// of the policies explain that by themselves.
func (r *recorder) nameSettings(pair [2]AuthzOutcome, q *query.Query) {
	gain := pair[newSide].permissiveness() - pair[oldSide].permissiveness()
	removed := r.edited[oldSide].usedBy(r.was, q, -gain)
	added := r.edited[newSide].usedBy(r.is, q, gain)
	// r.onlyPolicies may lack the provider of a new CUSTOM policy.
	by := pair[newSide].DecidingRule
	isNewProvider := by.Provider != "" && r.was.Manifests.Policy(by.Namespace, by.Name) == nil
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
		r.onlyPolicies = r.was.cloneWithPoliciesReplaced(edits, r.is.enforcedPolicies)
	}
	if isBypass := pair[oldSide].equivalent(pair[newSide]); !isBypass {
		withoutSettings := r.onlyPolicies.authorizeRequest(q)
		if withoutSettings.equivalent(pair[newSide]) {
			return
		}
	}
	for _, v := range added {
		r.name(EditedValues{"added", v.field, []string{v.printable(r.constants)}}, pair, q)
	}
	for _, v := range removed {
		r.name(EditedValues{"removed", v.field, []string{v.printable(r.constants)}}, pair, q)
	}
}

// tryEditedSettings looks for a changed request that uses each edited setting of a side.
func (pr *prover) tryEditedSettings(one *contrast, side int) {
	s := pr.solver
	var regions []solver.Formula
	for _, e := range pr.edited[side].jwt {
		token := s.HasToken(solver.View{})
		if e.scope != "" {
			token = s.Is(solver.Claim("iss"), e.scope)
		}
		regions = append(regions, token)
		if e.field == jwtAudiences {
			regions = append(regions, s.And(token, s.Is(solver.Claim("aud"), e.value)))
		}
	}
	for _, path := range one.flow.cases[side] {
		for _, rule := range path.Rules {
			for _, e := range pr.edited[side].routes[rule] {
				regions = append(regions, s.And(proxypath.HostMatches(s, solver.View{}, e.scope), path.When))
			}
		}
	}
	for _, region := range slices.Compact(regions) {
		for looser, changed := range one.changed {
			pr.addExample(looser, nil, region, one.when, changed)
		}
	}
}
