package recheck

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A FilterConfigHash identifies the configuration of a filter. Filters with
// equal keys behave alike.
type FilterConfigHash [16]byte

// AccessControlFilters lists the HTTP filters or network filters of a filter
// chain that affect whether a request or connection is allowed. After a
// configuration push, the old and the new list are compared to decide whether
// open requests may continue. The list is immutable once built. A nil
// *AccessControlFilters is an empty list.
type AccessControlFilters struct {
	nonRBACFilters         []nonRepeatableFilter
	reevaluableRBACFilters []rbacFilterEntry
}

// A nonRepeatableFilter is a filter that can reject a request or change its
// attributes. Unlike an RBAC filter, it cannot be run again on a request that
// is already in flight.
type nonRepeatableFilter struct {
	configHash FilterConfigHash
	// canCauseRequestDenial is true if the filter can reject a request, or if
	// its output reaches a filter that can.
	canCauseRequestDenial bool
}

type rbacFilterEntry struct {
	configHash FilterConfigHash
	filter     filter.ReevaluablePolicy
	// nonRBACFiltersBefore is the number of stages that run before the policy.
	nonRBACFiltersBefore int
}

// AddRejectingFilter appends a filter that can reject a request, such as
// ext_authz, to the list.
func (p *AccessControlFilters) AddRejectingFilter(key FilterConfigHash) {
	p.AddRequestMutatingFilter(key)
	for i := range p.nonRBACFilters {
		p.nonRBACFilters[i].canCauseRequestDenial = true
	}
}

// AddRequestMutatingFilter appends a filter that can change a request's
// attributes, such as its headers, but never rejects a request. The argument
// key is the hash of the filter's configuration.
func (p *AccessControlFilters) AddRequestMutatingFilter(key FilterConfigHash) {
	p.nonRBACFilters = append(p.nonRBACFilters, nonRepeatableFilter{configHash: key})
}

// AddRBACFilter appends an RBAC filter.
func (p *AccessControlFilters) AddRBACFilter(key FilterConfigHash, f filter.ReevaluablePolicy) {
	p.reevaluableRBACFilters = append(p.reevaluableRBACFilters, rbacFilterEntry{key, f, len(p.nonRBACFilters)})
}

// FiltersEqualIgnoringRBAC reports whether the lists a and b have the same
// filters in the same order, ignoring RBAC filters.
func FiltersEqualIgnoringRBAC(a, b *AccessControlFilters) bool {
	return slices.Equal(a.emptyIfNil().nonRBACFilters, b.emptyIfNil().nonRBACFilters)
}

func (p *AccessControlFilters) emptyIfNil() *AccessControlFilters {
	if p == nil {
		return &AccessControlFilters{}
	}
	return p
}

// CheckConnection decides whether an open connection is kept, drained or denied
// after a configuration push. It compares the network filters that originally
// allowed the connection with the current ones.
func CheckConnection(old, current *AccessControlFilters, c *filter.Conn) Decision {
	return recheckAgainstNewFilters(old, current,
		func(p filter.ReevaluablePolicy, _ int, stale bool) (*filter.Denial, bool) {
			return p.Reevaluate(&filter.Exchange{Conn: c}, stale)
		})
}

// A reevaluateRBACFunc evaluates the RBAC filter p for a request that is
// already in flight.
//
// The proxy keeps a copy of the request's attributes from before the first
// filter, and another from after each non-RBAC filter. The argument stages is
// the index of the copy to evaluate p on. The argument stale is true if the new
// configuration's filters might have modified the request differently. The
// result certain is false if no reliable decision is possible.
type reevaluateRBACFunc func(p filter.ReevaluablePolicy, stages int, stale bool) (denial *filter.Denial, certain bool)

// recheckAgainstNewFilters decides whether an in-flight request or connection
// is kept, drained or denied after a push. The argument old lists the filters
// that it passed, and current lists the filters of the new configuration.
//
// Non-RBAC filters cannot be run again. The function only checks that each
// current one appears among the old ones, in the same order. RBAC filters can
// be run again, and the function calls evaluate to do so.
func recheckAgainstNewFilters(old, current *AccessControlFilters, evaluate reevaluateRBACFunc) (result Decision) {
	if old == current {
		return result
	}
	old, current = old.emptyIfNil(), current.emptyIfNil()
	// passed counts the old stages up to the last match.
	passed, stale := 0, false
	policies := current.reevaluableRBACFilters
	for position := 0; ; position++ {
		for ; len(policies) > 0 && policies[0].nonRBACFiltersBefore == position; policies = policies[1:] {
			if !stale && old.hasRBACFilterAtPosition(policies[0].configHash, position) {
				continue
			}
			switch denial, certain := evaluate(policies[0].filter, passed, stale); {
			case !certain:
				result.Action = Drain
			case denial != nil:
				return Decision{Action: Deny, PolicyDenial: denial}
			}
		}
		if position == len(current.nonRBACFilters) {
			return result
		}
		next := current.nonRBACFilters[position]
		skipped := slices.IndexFunc(old.nonRBACFilters[passed:], func(s nonRepeatableFilter) bool {
			return s.configHash == next.configHash
		})
		passed += skipped + 1
		stale = stale || skipped != 0
		if skipped < 0 && next.canCauseRequestDenial {
			result.Action = Drain
		}
	}
}

func (p *AccessControlFilters) hasRBACFilterAtPosition(key FilterConfigHash, position int) bool {
	return slices.ContainsFunc(p.reevaluableRBACFilters, func(q rbacFilterEntry) bool {
		return q.configHash == key && q.nonRBACFiltersBefore == position
	})
}
