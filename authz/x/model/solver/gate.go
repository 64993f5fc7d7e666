package solver

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A Gate holds the enforced rules of the proxies that a request passes through. It
// is immutable.
type Gate struct {
	deny  []Formula
	allow [][]Formula          // a request must match one rule of each list
	ask   map[string][]Formula // the CUSTOM rules, by provider

	passes, asks Formula
	key          string
}

// Passes returns the condition that g does not deny a request.
func (g *Gate) Passes() Formula { return g.passes }

// Asks returns the condition that a CUSTOM rule of g matches.
func (g *Gate) Asks() Formula { return g.asks }

// Key returns a string that is equal for gates with the same rules.
func (g *Gate) Key() string { return g.key }

// Gate returns the rules of chain, without its dry runs and AUDIT rules.
func (s *Solver) Gate(chain authz.Chain, v View) *Gate {
	g := &Gate{ask: map[string][]Formula{}}
	for _, stage := range chain {
		if stage.TCP != nil && !s.isHTTP(&v) {
			stage = *stage.TCP
		}
		if stage.Provider != "" {
			_, conditions := s.rules(stage.Shadow, &v)
			g.ask[stage.Provider] = append(g.ask[stage.Provider], conditions...)
		}
		if stage.Enforced == nil || stage.Enforced.Action() == authz.Log {
			continue
		}
		var allow []Formula
		rules, conditions := s.rules(stage.Enforced, &v)
		for i, f := range conditions {
			if rules[i].Action == authz.Deny {
				// In an ordered set, the earlier rules take precedence.
				g.deny = append(g.deny, s.And(f, -s.Or(allow...)))
			} else {
				allow = append(allow, f)
			}
		}
		if stage.Enforced.Action() == authz.Allow {
			g.allow = append(g.allow, allow)
		}
	}
	return s.Join(g)
}

// Denying returns a gate with one DENY rule for each condition.
func (s *Solver) Denying(conditions ...Formula) *Gate { return s.Join(&Gate{deny: conditions}) }

// Join returns a gate that has the rules of all gates.
func (s *Solver) Join(gates ...*Gate) *Gate {
	all := &Gate{ask: map[string][]Formula{}}
	for _, g := range gates {
		all.deny = append(all.deny, g.deny...)
		all.allow = append(all.allow, g.allow...)
		for provider, rules := range g.ask {
			all.ask[provider] = append(all.ask[provider], rules...)
		}
	}
	var parts []Formula
	for _, list := range all.allow {
		parts = append(parts, s.Or(list...))
	}
	all.passes = s.And(append(parts, -s.Or(all.deny...))...)
	all.asks = False
	all.key = fmt.Sprint(all.passes)
	for _, provider := range slices.Sorted(maps.Keys(all.ask)) {
		asks := s.Or(all.ask[provider]...)
		all.asks = s.Or(all.asks, asks)
		all.key += fmt.Sprintf(" %q %d", provider, asks)
	}
	return all
}

// A Difference is one way in which a gate may be stricter than another.
type Difference struct {
	// Goals describes the requests, for [Solver.Solve]. The first is a rule, and the
	// second says that no rule of that kind matches in the gate that lacks it.
	Goals []Formula
	// AllowedBy lists the other gate's ALLOW rules that may admit these requests.
	// It is nil if Goals already names the rule.
	AllowedBy []Formula
}

// Differences covers the requests that a admits, and that b denies or sends to a
// further provider. It returns an element for each rule that only one of them has,
// so the rules that they share cost no search.
func (s *Solver) Differences(a, b *Gate) (all []Difference) {
	lists := a.allow
	if lists == nil {
		lists = [][]Formula{{True}}
	}
	denied := s.Or(a.deny...)
	for _, f := range without(b.deny, a.deny) {
		all = append(all, Difference{Goals: []Formula{f, -denied, a.passes}, AllowedBy: lists[0]})
	}
	for _, provider := range slices.Sorted(maps.Keys(b.ask)) {
		asked := s.Or(a.ask[provider]...)
		for _, f := range without(b.ask[provider], a.ask[provider]) {
			all = append(all, Difference{Goals: []Formula{f, -asked, a.passes, b.passes}, AllowedBy: lists[0]})
		}
	}
	for i, list := range b.allow {
		impliesList := func(own []Formula) bool { return len(without(own, list)) == 0 }
		if slices.ContainsFunc(lists, impliesList) {
			continue
		}
		// The requests match a rule of each list of a, so any list would do.
		// The one in the same position probably has the fewest other rules.
		allowed := s.Or(list...)
		for _, f := range without(lists[min(i, len(lists)-1)], list) {
			d := Difference{Goals: []Formula{f, -allowed, a.passes}}
			if i > 0 && len(lists) > 1 {
				d.AllowedBy = lists[0]
			}
			all = append(all, d)
		}
	}
	return all
}

// Stopped yields an example that satisfies within for each of the
// [Solver.Differences] of a and b that has one.
func (s *Solver) Stopped(a, b *Gate, within Formula) iter.Seq[query.Query] {
	return func(yield func(query.Query) bool) {
		for _, d := range s.Differences(a, b) {
			q, ok := s.Solve(append(d.Goals, within)...)
			if !ok {
				continue
			}
			if !yield(q) {
				return
			}
		}
	}
}

// without returns the distinct elements of all that are not in others.
func without(all, others []Formula) (rest []Formula) {
	seen := map[Formula]bool{False: true}
	for _, f := range others {
		seen[f] = true
	}
	for _, f := range all {
		if !seen[f] {
			seen[f] = true
			rest = append(rest, f)
		}
	}
	return rest
}
