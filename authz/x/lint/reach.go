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

// reach looks for rules that can never make a difference.
func (l *linter) reach() {
	pr := newProver(l.target())
	type place struct {
		p    *policy
		rule int
	}
	var open []place
	gone := map[place]bool{} // rules without an effect
	for i, p := range l.policies {
		for rule := range p.Spec.GetRules() {
			mine := p.of(rule)
			if slices.ContainsFunc(mine, func(a *dnf.Alternative) bool { why, _ := pr.contradiction(a); return why != "" }) {
				continue
			}
			switch at := (place{p, rule}); {
			case l.deniedBefore(pr, p, rule, mine):
			case l.shadowed(pr, i, rule, mine):
				gone[at] = true
			default:
				open = append(open, at)
			}
		}
	}
	for _, at := range open {
		if l.searches > maxSearches {
			break
		}
		l.perhapsShadowed(pr, at.p, at.rule, func(p *policy, rule int) bool { return gone[place{p, rule}] })
	}
	l.companies = map[string]*company{} // they are large
}

// of are the alternatives of one rule.
func (p *policy) of(rule int) []*dnf.Alternative {
	var out []*dnf.Alternative
	for i := range p.alternatives {
		if p.alternatives[i].Rule == rule {
			out = append(out, &p.alternatives[i])
		}
	}
	return out
}

// shadowed reports a rule of which each alternative is covered by one of another rule. Of two rules that cover each other the
// later one is reported.
func (l *linter) shadowed(pr prover, index, rule int, mine []*dnf.Alternative) bool {
	p := l.policies[index]
	by, apart, others, opened := "", false, false, false
	for _, a := range mine {
		found := ""
		for _, b := range l.covering(p, p.kind, a) {
			o, j := b.policy, b.policy.place
			later := j > index || j == index && b.Rule > rule
			if j == index && b.Rule == rule || !pr.alternative(b.Alternative, a) || later && o.within(p) && pr.alternative(a, b.Alternative) {
				continue
			}
			if found = fmt.Sprintf("rules[%d]", b.Rule); o != p {
				found = o.name() + " " + found
			}
			opened = opened || o != p && l.opensMesh(o) >= 0
			apart, others = apart || l.apart(p, o), others || o != p
			break
		}
		if found == "" {
			return false
		}
		if by == "" {
			by = found
		}
	}
	if opened { // The rule mesh-wide-allow-all reports the cause once.
		return true
	}
	at := fmt.Sprintf("spec.rules[%d]", rule)
	text := fmt.Sprintf("rules[%d] is redundant: every request that it matches is also matched by %s", rule, by)
	if apart {
		l.reportAs(Info, p, "shadowed-rule", at, ifBoth+text, "check whether both policies are applied to the same "+
			"cluster")
		return true
	}
	reported := l.report(p, "shadowed-rule", at, text, "narrow "+by+" if it matches more than intended; otherwise "+
		"remove this rule")
	if !others { // without the rule, whoever takes away the other policy one day would lock people out
		l.offer(reported, p, at)
	}
	return true
}

// ifBoth begins a finding about two policies that need not be applied together.
const ifBoth = "If both policies are applied: "

// apart tells whether two policies need not be applied together.
func (l *linter) apart(p, o *policy) bool {
	return l.several && filepath.Dir(p.At("").File) != filepath.Dir(o.At("").File)
}

// deniedBefore reports an ALLOW rule of which a DENY covers every alternative.
func (l *linter) deniedBefore(pr prover, p *policy, rule int, mine []*dnf.Alternative) bool {
	if !p.allows() {
		return false
	}
	by, apart := "", false
	for _, a := range mine {
		found := ""
		for _, b := range l.covering(p, denying, a) {
			if pr.alternative(b.Alternative, a) {
				found, apart = fmt.Sprintf("%s rules[%d]", b.policy.name(), b.Rule), apart || l.apart(p, b.policy)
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
		l.reportAs(Info, p, "deny-covers-allow", at, ifBoth+text, hint)
	} else {
		l.report(p, "deny-covers-allow", at, text, hint)
	}
	return true
}

// The search for a request that shows a rule's effect is bounded.
const (
	fewHints    = 60   // requests, which are enough for most rules
	maxHints    = 3000 // requests
	maxCompared = 300  // alternatives
	maxSearches = 150  // companies for which requests are made, at some ten milliseconds each; rules of those after them are not looked at
	maxKept     = 24   // companies of which the requests are remembered: those of a namespace, whose policies come one after another
)

// company is policies that count together, with requests made from their constants.
type company struct {
	requests []*authz.Request
	matchers []matcherOf
}

// covering are the alternatives of a kind that apply wherever p does and may cover one of it, in the order of the input.
func (l *linter) covering(p *policy, kind string, a *dnf.Alternative) []coverer {
	var out []coverer
	for _, peers := range l.over(p, kind) {
		if peers.coverers == nil {
			peers.coverers = newCoverers(peers.policies)
		}
		for _, c := range peers.coverers.candidates(a) {
			if p.within(c.policy) {
				out = append(out, c)
			}
		}
	}
	slices.SortStableFunc(out, func(a, b coverer) int { return cmp.Compare(a.policy.place, b.policy.place) })
	return slices.CompactFunc(out, func(a, b coverer) bool { return a.Alternative == b.Alternative })
}

type matcherOf struct {
	dnf.Matcher
	policy *policy
	rule   int
}

// perhapsShadowed asks requests made from the constants whether the rule ever makes a difference beside the others that are not
// gone.
func (l *linter) perhapsShadowed(pr prover, p *policy, rule int, gone func(*policy, int) bool) {
	if l.severity["perhaps-shadowed"] == "" {
		return
	}
	members := l.companyOf(p)
	if members == nil || pr.apartFromAll(p, rule, members, gone) {
		return
	}
	// Most rules show with the first few requests; the others are worth a search, of which there is time for some.
	c := l.company(members, fewHints)
	if c == nil {
		return
	}
	if matters, _ := c.difference(p, rule, gone); matters {
		return
	}
	if c = l.company(members, maxHints); c == nil {
		return
	}
	if matters, matched := c.difference(p, rule, gone); !matters && matched > 0 {
		l.report(p, "perhaps-shadowed", fmt.Sprintf("spec.rules[%d]", rule), fmt.Sprintf("the rule may be redundant: "+
			"all %d sample requests that lint generated for this rule also match other rules. Requests that lint "+
			"did not try may still need the rule", matched),
			"check whether the rule is needed: run \"waypoint authz diff\" on the policies with and without it")
	}
}

// difference tells whether a request was found that only this rule matches, and else how many it matches.
func (c *company) difference(p *policy, rule int, gone func(*policy, int) bool) (matters bool, matched int) {
	for _, r := range c.requests {
		mine, others := false, false
		for _, m := range c.matchers {
			if m.policy == p && m.rule == rule {
				mine = mine || m.Match(r)
			} else if !others && !gone(m.policy, m.rule) {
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

// apartFromAll proves for one alternative of a rule that no other rule matches any of its requests.
func (pr prover) apartFromAll(p *policy, rule int, members []*policy, gone func(*policy, int) bool) bool {
	return slices.ContainsFunc(p.of(rule), func(a *dnf.Alternative) bool {
		for _, o := range members {
			for i := range o.alternatives {
				b := &o.alternatives[i]
				if (o != p || b.Rule != rule) && !gone(o, b.Rule) && !pr.separate(a, b) {
					return false
				}
			}
		}
		return true
	})
}

// separate proves that no request matches both: by one attribute, of which they want different values.
func (pr prover) separate(a, b *dnf.Alternative) bool {
	for i := range a.Tests {
		t := &a.Tests[i]
		if !single(t.Dimension) || len(t.Values) == 0 {
			continue
		}
		if pr.anyOf(b, t.Dimension, func(o *dnf.Test) bool {
			return len(o.Values) > 0 && all(t.Values, func(v string) bool {
				return all(o.Values, func(w string) bool {
					if t.Dimension.Kind == dnf.Source {
						mine, _, ok := clientIn(a, t, v)
						theirs, _, known := clientIn(b, o, w)
						if ok && known && !strings.ContainsAny(mine+theirs, "*{") && mine != theirs {
							return true
						}
					}
					return sameForm(t, o, a, b) && pr.disjoint(t, v, o, w, a.Object().Namespace)
				})
			})
		}) {
			return true
		}
	}
	return false
}

// companyOf finds the policies of the same action that apply wherever p does; nil if p is alone with one rule, or they are too
// many.
func (l *linter) companyOf(p *policy) []*policy {
	var out []*policy
	alternatives := 0
	for _, peers := range l.over(p, p.kind) {
		for _, o := range peers.policies {
			if !p.within(o) || slices.Contains(out, o) {
				continue
			}
			if alternatives += len(o.alternatives); alternatives > maxCompared {
				return nil // at once: of thousands of policies each asks
			}
			out = append(out, o)
		}
	}
	if alternatives < 2 {
		return nil
	}
	slices.SortFunc(out, func(a, b *policy) int { return cmp.Compare(a.place, b.place) })
	return out
}

// company makes requests of the policies' constants, up to a limit, and what to ask them.
func (l *linter) company(members []*policy, limit int) *company {
	indexes := strconv.AppendInt(nil, int64(limit), 10)
	var same []istio.Policy
	for _, p := range members {
		same = append(same, p.Policy.Policy)
		indexes = strconv.AppendInt(append(indexes, ' '), int64(p.place), 10)
	}
	key := string(indexes)
	if known, ok := l.companies[key]; ok {
		return known
	}
	if len(l.companies) > maxKept {
		clear(l.companies)
	}
	if l.searches++; l.searches > maxSearches {
		return nil
	}
	l.companies[key] = nil // of policies that do not compile, which is reported
	found, err := witness.Of(same, witness.Options{Target: l.target(), Paths: l.paths, Limit: limit})
	if err != nil {
		return nil
	}
	c := &company{}
	for i := range found.Queries {
		if r, err := found.Queries[i].Request(l.paths); err == nil {
			c.requests = append(c.requests, r)
		}
	}
	for _, a := range dnf.Of(same) {
		m, err := a.Matcher(l.target())
		if err != nil {
			return nil
		}
		c.matchers = append(c.matchers, matcherOf{m, members[a.Policy], a.Rule})
	}
	l.companies[key] = c
	return c
}
