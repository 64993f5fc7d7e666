package recheck

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A FilterConfigKey identifies the configuration of a filter. Filters with
// equal keys behave alike.
type FilterConfigKey [16]byte

// AccessFilters lists the HTTP filters or network filters of a filter chain
// that affect whether a request or connection is allowed. After a configuration
// push, the old and the new list are compared to decide whether open requests
// may continue. The list is immutable once built. A nil *AccessFilters is an
// empty list.
type AccessFilters struct {
	nonRBACFilters []nonRBACFilter
	rbacFilters    []rbacPolicy
}

// A nonRBACFilter is a filter that can reject a request or change its
// attributes. Unlike an RBAC filter, it cannot be run again on a request that
// is already in flight.
type nonRBACFilter struct {
	configKey FilterConfigKey
	// canReject is true if the filter can reject a request, or if its output
	// reaches a filter that can.
	canReject bool
}

type rbacPolicy struct {
	configKey FilterConfigKey
	filter    filter.Policy
	// precedingFilterCount is the number of stages that run before the policy.
	precedingFilterCount int
}

// AddRejectingFilter appends a filter that can reject a request, such as
// ext_authz, to the list.
func (p *AccessFilters) AddRejectingFilter(key FilterConfigKey) {
	p.AddMutatingFilter(key)
	for i := range p.nonRBACFilters {
		p.nonRBACFilters[i].canReject = true
	}
}

// AddMutatingFilter appends a filter to the list that changes a request's
// attributes but never rejects the request.
func (p *AccessFilters) AddMutatingFilter(key FilterConfigKey) {
	p.nonRBACFilters = append(p.nonRBACFilters, nonRBACFilter{configKey: key})
}

// AddPolicy appends an RBAC filter.
func (p *AccessFilters) AddPolicy(key FilterConfigKey, f filter.Policy) {
	p.rbacFilters = append(p.rbacFilters, rbacPolicy{key, f, len(p.nonRBACFilters)})
}

// HaveSameNonRBACFilters reports whether the lists a and b have the same
// filters in the same order, ignoring RBAC filters.
func HaveSameNonRBACFilters(a, b *AccessFilters) bool {
	return slices.Equal(a.orEmpty().nonRBACFilters, b.orEmpty().nonRBACFilters)
}

func (p *AccessFilters) orEmpty() *AccessFilters {
	if p == nil {
		return &AccessFilters{}
	}
	return p
}

// CheckConnection decides whether an open connection is kept, drained or denied
// after a configuration push. It compares the network filters that originally
// allowed the connection with the current ones.
func CheckConnection(old, current *AccessFilters, c *filter.Conn) Result {
	return recheckAgainstNewFilters(old, current, func(p filter.Policy, _ int, stale bool) (*filter.Denial, bool) {
		return p.Reevaluate(&filter.Exchange{Conn: c}, stale)
	})
}

// A policyEvaluator evaluates the RBAC filter p again for an in-flight request.
// The integer argument selects which saved attributes of the request to use:
// those after that many non-RBAC filters of the old configuration had run. The
// argument stale is true if the new configuration's filters might have produced
// different attributes.
type policyEvaluator func(p filter.Policy, stages int, stale bool) (denial *filter.Denial, certain bool)

// recheckAgainstNewFilters decides whether a request or connection is kept,
// drained or denied after its filters have changed. It looks for each current
// non-RBAC filter among the old filters, in order. It evaluates the current
// RBAC filters with the callback.
func recheckAgainstNewFilters(old, current *AccessFilters, evaluate policyEvaluator) (result Result) {
	if old == current {
		return result
	}
	old, current = old.orEmpty(), current.orEmpty()
	// passed counts the old stages up to the last match.
	passed, stale := 0, false
	policies := current.rbacFilters
	for position := 0; ; position++ {
		for ; len(policies) > 0 && policies[0].precedingFilterCount == position; policies = policies[1:] {
			if !stale && old.hasPolicy(policies[0].configKey, position) {
				continue
			}
			switch denial, certain := evaluate(policies[0].filter, passed, stale); {
			case !certain:
				result.Action = Drain
			case denial != nil:
				return Result{Action: Deny, Denial: denial}
			}
		}
		if position == len(current.nonRBACFilters) {
			return result
		}
		next := current.nonRBACFilters[position]
		skipped := slices.IndexFunc(old.nonRBACFilters[passed:], func(s nonRBACFilter) bool {
			return s.configKey == next.configKey
		})
		passed += skipped + 1
		stale = stale || skipped != 0
		if skipped < 0 && next.canReject {
			result.Action = Drain
		}
	}
}

func (p *AccessFilters) hasPolicy(key FilterConfigKey, position int) bool {
	return slices.ContainsFunc(p.rbacFilters, func(q rbacPolicy) bool {
		return q.configKey == key && q.precedingFilterCount == position
	})
}
