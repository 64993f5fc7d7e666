package lint

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/witness"
)

// checkShadowing reports rules that can never affect a decision.
func (l *linter) checkShadowing() {
	pr := newProver(l.target())
	type ruleRef struct {
		p    *policy
		rule int
	}
	var open []ruleRef
	redundant := map[ruleRef]bool{} // rules proved to have no effect
	for i, p := range l.policies {
		for rule := range p.Spec.GetRules() {
			mine := p.ruleAlternatives(rule)
			if slices.ContainsFunc(mine, func(a *dnf.Alternative) bool {
				reason, _ := pr.findContradiction(a)
				return reason != ""
			}) {
				continue
			}
			switch at := (ruleRef{p, rule}); {
			case l.checkDenyCoversAllow(pr, p, rule, mine):
			case l.checkShadowedRule(pr, i, rule, mine):
				redundant[at] = true
			default:
				open = append(open, at)
			}
		}
	}
	for _, at := range open {
		if l.searchCount > maxSearches {
			break
		}
		l.checkPossiblyShadowed(pr, at.p, at.rule, func(p *policy, rule int) bool {
			return redundant[ruleRef{p, rule}]
		})
	}
	l.sampleCache = map[string]*requestSample{} // release the samples, which are large
}

// ruleAlternatives returns the alternatives of the rule of p with the given
// index.
func (p *policy) ruleAlternatives(rule int) []*dnf.Alternative {
	var out []*dnf.Alternative
	for i := range p.alternatives {
		if p.alternatives[i].RuleIndex == rule {
			out = append(out, &p.alternatives[i])
		}
	}
	return out
}

// checkShadowedRule reports a rule if each of its alternatives is covered by an
// alternative of another rule, and returns whether that is the case. If two
// rules cover each other, only the later one is reported.
func (l *linter) checkShadowedRule(pr prover, index, rule int, mine []*dnf.Alternative) bool {
	p := l.policies[index]
	by, apart, others, opened := "", false, false, false
	for _, a := range mine {
		found := ""
		for _, b := range l.coverCandidates(p, p.actionKey, a) {
			o, j := b.policy, b.policy.inputOrder
			later := j > index || j == index && b.RuleIndex > rule
			if j == index && b.RuleIndex == rule || !pr.coversAlternative(b.Alternative, a) ||
				later && o.isWithinScopeOf(p) && pr.coversAlternative(a, b.Alternative) {
				continue
			}
			if found = fmt.Sprintf("rules[%d]", b.RuleIndex); o != p {
				found = o.name() + " " + found
			}
			opened = opened || o != p && l.meshWideAllowAllRule(o) >= 0
			apart, others = apart || l.inSeparateExamples(p, o), others || o != p
			break
		}
		if found == "" {
			return false
		}
		if by == "" {
			by = found
		}
	}
	// The lint rule mesh-wide-allow-all reports the cause once.
	if opened {
		return true
	}
	at := fmt.Sprintf("spec.rules[%d]", rule)
	text := fmt.Sprintf("rules[%d] is redundant: every request that it matches is also matched by %s", rule, by)
	if apart {
		l.reportWithSeverity(Info, p, "shadowed-rule", at, ifBothAppliedPrefix+text,
			"check whether both policies are applied to the same "+
				"cluster")
		return true
	}
	reported := l.report(p, "shadowed-rule", at, text, "narrow "+by+" if it matches more than intended; otherwise "+
		"remove this rule")
	// Offer removal only if the covering rule is in the same policy. Otherwise,
	// deleting the other policy later would lock clients out.
	if !others {
		l.proposeEdit(reported, p, at)
	}
	return true
}

// ifBothAppliedPrefix starts the message of a finding about two policies that
// are not necessarily applied together.
const ifBothAppliedPrefix = "If both policies are applied: "

// inSeparateExamples reports whether p and o belong to different examples and
// so are not necessarily applied together.
func (l *linter) inSeparateExamples(p, o *policy) bool {
	return l.separateExamples && filepath.Dir(p.PlaceOf("").File) != filepath.Dir(o.PlaceOf("").File)
}

// checkDenyCoversAllow reports an ALLOW rule if each of its alternatives is
// covered by a DENY rule, and returns whether that is the case.
func (l *linter) checkDenyCoversAllow(pr prover, p *policy, rule int, mine []*dnf.Alternative) bool {
	if !p.isAllow() {
		return false
	}
	by, apart := "", false
	for _, a := range mine {
		found := ""
		for _, b := range l.coverCandidates(p, denyActionKey, a) {
			if pr.coversAlternative(b.Alternative, a) {
				found, apart = fmt.Sprintf("%s rules[%d]", b.policy.name(), b.RuleIndex),
					apart || l.inSeparateExamples(p, b.policy)
				break
			}
		}
		if found == "" {
			return false
		}
		by = found
	}
	at, text := fmt.Sprintf("spec.rules[%d]", rule), fmt.Sprintf("DENY takes precedence over ALLOW, and %s denies "+
		"every request that rules[%d] allows", by, rule)
	const hint = "narrow the DENY rule, for example with notPrincipals or notPaths, or remove this rule"
	if apart {
		l.reportWithSeverity(Info, p, "deny-covers-allow", at, ifBothAppliedPrefix+text, hint)
	} else {
		l.report(p, "deny-covers-allow", at, text, hint)
	}
	return true
}

// These constants limit the search for a request that shows that a rule has an
// effect.
const (
	quickSampleSize         = 60   // requests; enough for most rules
	fullSampleSize          = 3000 // requests
	maxComparedAlternatives = 300  // per group of compared policies
	// maxSearches limits the number of request samples that are generated, at
	// tens of milliseconds each. Rules that would need further samples are not
	// checked.
	maxSearches = 150
	// maxCachedSamples limits the number of cached request samples. It is
	// enough for one namespace, whose policies are adjacent in the input.
	maxCachedSamples = 24
)

// A requestSample holds requests generated from the constants of policies that
// apply together, and matchers for the rules of those policies.
type requestSample struct {
	requests []*authz.Request
	matchers []ruleMatcher
}

// coverCandidates returns, in input order, the alternatives that may cover a,
// which is an alternative of p. It considers the policies that have the action
// key kind and apply wherever p does.
func (l *linter) coverCandidates(p *policy, kind string, a *dnf.Alternative) []coverCandidate {
	var out []coverCandidate
	for _, peers := range l.enclosingGroups(p, kind) {
		if peers.index == nil {
			peers.index = newCoverIndex(peers.policies)
		}
		for _, c := range peers.index.candidates(a) {
			if p.isWithinScopeOf(c.policy) {
				out = append(out, c)
			}
		}
	}
	slices.SortStableFunc(out, func(a, b coverCandidate) int {
		return cmp.Compare(a.policy.inputOrder, b.policy.inputOrder)
	})
	return slices.CompactFunc(out, func(a, b coverCandidate) bool { return a.Alternative == b.Alternative })
}

type ruleMatcher struct {
	dnf.Matcher
	policy *policy
	rule   int
}

// checkPossiblyShadowed reports a rule of p if every generated request that
// matches it also matches another rule. Rules for which redundant returns true
// are ignored.
func (l *linter) checkPossiblyShadowed(pr prover, p *policy, rule int, redundant func(*policy, int) bool) {
	if l.severity["perhaps-shadowed"] == "" {
		return
	}
	members := l.peerPolicies(p)
	if members == nil || pr.isDisjointFromOtherRules(p, rule, members, redundant) {
		return
	}
	// A small sample shows the effect of most rules. The others need a full
	// search, and there is time for only a limited number of those.
	c := l.sampleRequests(members, quickSampleSize)
	if c == nil {
		return
	}
	if matters, _ := c.findExclusiveMatch(p, rule, redundant); matters {
		return
	}
	if c = l.sampleRequests(members, fullSampleSize); c == nil {
		return
	}
	if matters, matched := c.findExclusiveMatch(p, rule, redundant); !matters && matched > 0 {
		l.report(p, "perhaps-shadowed", fmt.Sprintf("spec.rules[%d]", rule), fmt.Sprintf("the rule may be redundant: "+
			"all %d sample requests that lint generated for this rule also match other rules. Requests that lint "+
			"did not try may still need the rule", matched),
			"check whether the rule is needed: run \"waypoint authz diff\" on the policies with and without it")
	}
}

// findExclusiveMatch reports whether a request in the sample matches the given
// rule of p and no other rule. If there is no such request, matched is the
// number of requests that the rule matches.
func (c *requestSample) findExclusiveMatch(
	p *policy, rule int, redundant func(*policy, int) bool,
) (matters bool, matched int) {
	for _, r := range c.requests {
		mine, others := false, false
		for _, m := range c.matchers {
			if m.policy == p && m.rule == rule {
				mine = mine || m.Match(r)
			} else if !others && !redundant(m.policy, m.rule) {
				others = m.Match(r)
			}
		}
		switch {
		case mine && !others:
			return true, matched
		case mine:
			matched++
		}
	}
	return false, matched
}

// isDisjointFromOtherRules reports whether the given rule of p has an
// alternative that provably shares no request with any other rule of members.
func (pr prover) isDisjointFromOtherRules(
	p *policy, rule int, members []*policy, redundant func(*policy, int) bool,
) bool {
	return slices.ContainsFunc(p.ruleAlternatives(rule), func(a *dnf.Alternative) bool {
		for _, o := range members {
			for i := range o.alternatives {
				b := &o.alternatives[i]
				if (o != p || b.RuleIndex != rule) && !redundant(o, b.RuleIndex) && !pr.alternativesDisjoint(a, b) {
					return false
				}
			}
		}
		return true
	})
}

// alternativesDisjoint reports whether a and b require different values for
// some attribute, which proves that no request matches both.
func (pr prover) alternativesDisjoint(a, b *dnf.Alternative) bool {
	for i := range a.Constraints {
		t := &a.Constraints[i]
		if !isSingleValued(t.Dimension) || len(t.Values) == 0 {
			continue
		}
		if pr.anyConstraint(b, t.Dimension, func(o *dnf.Constraint) bool {
			return len(o.Values) > 0 && allMatch(t.Values, func(v string) bool {
				return allMatch(o.Values, func(w string) bool {
					if t.Dimension.Kind == dnf.Source {
						mine, _, ok := parseClientValue(a, t, v)
						theirs, _, known := parseClientValue(b, o, w)
						if ok && known && !strings.ContainsAny(mine+theirs, "*{") && mine != theirs {
							return true
						}
					}
					return sameValueSyntax(t, o, a, b) && pr.valuesDisjoint(t, v, o, w, a.Policy().Namespace)
				})
			})
		}) {
			return true
		}
	}
	return false
}

// peerPolicies returns the policies that have the same action as p and apply
// wherever p does, including p. It returns nil if they have fewer than two
// alternatives in total, or too many to compare.
func (l *linter) peerPolicies(p *policy) []*policy {
	var out []*policy
	alternatives := 0
	for _, peers := range l.enclosingGroups(p, p.actionKey) {
		for _, o := range peers.policies {
			if !p.isWithinScopeOf(o) || slices.Contains(out, o) {
				continue
			}
			if alternatives += len(o.alternatives); alternatives > maxComparedAlternatives {
				// Return early, because this is called for each of possibly
				// thousands of policies.
				return nil
			}
			out = append(out, o)
		}
	}
	if alternatives < 2 {
		return nil
	}
	slices.SortFunc(out, func(a, b *policy) int { return cmp.Compare(a.inputOrder, b.inputOrder) })
	return out
}

// sampleRequests generates up to limit requests from the constants in members
// and compiles a matcher for each alternative. It returns nil if the policies
// do not compile or maxSearches is exceeded.
func (l *linter) sampleRequests(members []*policy, limit int) *requestSample {
	indexes := strconv.AppendInt(nil, int64(limit), 10)
	var same []istio.Policy
	for _, p := range members {
		same = append(same, p.Policy.Policy)
		indexes = strconv.AppendInt(append(indexes, ' '), int64(p.inputOrder), 10)
	}
	key := string(indexes)
	if known, ok := l.sampleCache[key]; ok {
		return known
	}
	if len(l.sampleCache) > maxCachedSamples {
		clear(l.sampleCache)
	}
	if l.searchCount++; l.searchCount > maxSearches {
		return nil
	}
	// The entry stays nil if the policies do not compile, which is reported
	// elsewhere.
	l.sampleCache[key] = nil
	found, err := witness.Generate(same, witness.Options{Target: l.target(), PathOptions: l.pathOptions, Limit: limit})
	if err != nil {
		return nil
	}
	c := &requestSample{}
	for i := range found.Queries {
		if r, err := found.Queries[i].Request(l.pathOptions); err == nil {
			c.requests = append(c.requests, r)
		}
	}
	for _, a := range dnf.Expand(same) {
		m, err := a.Matcher(l.target())
		if err != nil {
			return nil
		}
		c.matchers = append(c.matchers, ruleMatcher{m, members[a.PolicyIndex], a.RuleIndex})
	}
	l.sampleCache[key] = c
	return c
}
