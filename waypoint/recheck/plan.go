package recheck

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A ConfigHash identifies the configuration of a filter. Filters with equal
// keys behave alike.
type ConfigHash [16]byte

// Plan lists the HTTP filters or network filters of a filter chain that affect
// whether a request or connection is allowed. After a configuration push, the
// old and the new list are compared to decide whether open requests may
// continue. The list is immutable once built. A nil *Plan is an empty list.
type Plan struct {
	runOnceFilters []runOnceFilter
	policies       []rbacFilterEntry
	summary        *Plan // nil if there are no RBAC filters to leave out
}

// Summary returns p without its compiled policies. It can stand for p as the old
// plan of a comparison, so a connection that has passed p need not keep them
// alive.
func (p *Plan) Summary() *Plan {
	if p == nil || p.summary == nil {
		return p
	}
	return p.summary
}

// A runOnceFilter is a filter that can reject a request or change its
// attributes. Unlike an RBAC filter, it cannot be run again on a request that
// is already in flight.
type runOnceFilter struct {
	filterConfigHash ConfigHash
	// affectsAuthorization is true if the filter can reject a request, or if
	// its output reaches a filter that can.
	affectsAuthorization bool
}

type rbacFilterEntry struct {
	configHash ConfigHash
	rbacFilter filter.Reevaluator
	// stage is the number of stages that run before the policy.
	stage int
}

// AddGuard appends a filter that can reject a request, such as ext_authz, to
// the list.
func (p *Plan) AddGuard(key ConfigHash) {
	p.AddTransformer(key)
	for i := range p.runOnceFilters {
		p.runOnceFilters[i].affectsAuthorization = true
	}
}

// AddTransformer appends a filter that can change a request's attributes, such
// as its headers, but never rejects a request. key is the hash of the filter's
// configuration.
func (p *Plan) AddTransformer(key ConfigHash) {
	p.runOnceFilters = append(p.runOnceFilters, runOnceFilter{filterConfigHash: key})
	p.Summary().runOnceFilters = p.runOnceFilters
}

// AddRBAC appends an RBAC filter.
func (p *Plan) AddRBAC(key ConfigHash, f filter.Reevaluator) {
	p.policies = append(p.policies, rbacFilterEntry{key, f, len(p.runOnceFilters)})
	if p.summary == nil {
		p.summary = &Plan{runOnceFilters: p.runOnceFilters}
	}
	p.summary.policies = append(p.summary.policies, rbacFilterEntry{key, nil, len(p.runOnceFilters)})
}

// EqualExceptRBAC reports whether the lists a and b have the same filters in
// the same order, ignoring RBAC filters.
func EqualExceptRBAC(a, b *Plan) bool {
	return slices.Equal(a.emptyIfNil().runOnceFilters, b.emptyIfNil().runOnceFilters)
}

func (p *Plan) emptyIfNil() *Plan {
	if p == nil {
		return &Plan{}
	}
	return p
}

// CheckConnection decides whether an open connection is kept, drained or denied
// after a configuration push. It compares the network filters that originally
// allowed the connection with the current ones.
func CheckConnection(old, current *Plan, c *filter.Conn) Decision {
	return compare(old, current, func(p filter.Reevaluator, _ int, stale bool) (*filter.Denial, bool) {
		return p.Reevaluate(&filter.Exchange{Conn: c}, stale)
	})
}

// An rbacEvaluatorFunc evaluates the RBAC filter p for a request that is already
// in flight.
//
// The proxy keeps a copy of the request's attributes from before the first
// filter, and another from after each non-RBAC filter. stages is the index of
// the copy to evaluate p on. stale is true if the new configuration's filters
// might have modified the request differently. The result certain is false if
// no reliable decision is possible.
type rbacEvaluatorFunc func(p filter.Reevaluator, stages int, stale bool) (denial *filter.Denial, certain bool)

// compare decides whether an in-flight request or connection is kept, drained
// or denied after a push. old lists the filters that it passed, and current
// lists the filters of the new configuration.
//
// Non-RBAC filters cannot be run again. The function only checks that each
// current one appears among the old ones, in the same order. RBAC filters can
// be run again, and the function calls evaluate to do so.
func compare(old, current *Plan, evaluate rbacEvaluatorFunc) (result Decision) {
	if old.Summary() == current.Summary() {
		return result
	}
	old = old.emptyIfNil()
	current = current.emptyIfNil()
	// passed counts the old stages up to the last match.
	passed, stale := 0, false
	policies := current.policies
	for position := 0; ; position++ {
		for ; len(policies) > 0 && policies[0].stage == position; policies = policies[1:] {
			if !stale && old.hasRBACAt(policies[0].configHash, position) {
				continue
			}
			denial, certain := evaluate(policies[0].rbacFilter, passed, stale)
			switch {
			case !certain:
				result.Action = Drain
			case denial != nil:
				return Decision{Action: Deny, PolicyDenial: denial}
			}
		}
		if position == len(current.runOnceFilters) {
			return result
		}
		next := current.runOnceFilters[position]
		skipped := slices.IndexFunc(old.runOnceFilters[passed:], func(s runOnceFilter) bool {
			return s.filterConfigHash == next.filterConfigHash
		})
		passed += skipped + 1
		stale = stale || skipped != 0
		if skipped < 0 && next.affectsAuthorization {
			result.Action = Drain
		}
	}
}

func (p *Plan) hasRBACAt(key ConfigHash, position int) bool {
	return slices.ContainsFunc(p.policies, func(q rbacFilterEntry) bool {
		return q.configHash == key && q.stage == position
	})
}
