package rbac

import (
	"cmp"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

var _ filter.Policy = (*httpFilter)(nil)

// DenyOnly implements [filter.Policy].
func (f *httpFilter) DenyOnly() filter.HTTPFilter { return denyOnlyFilter{f} }

// A denyOnlyFilter adds the newest policies to the last valid version of a filter
// chain. That version's own policies report the requests that pass this filter, so
// each request is counted once.
type denyOnlyFilter struct{ *httpFilter }

func (f denyOnlyFilter) Request(x *filter.Exchange) filter.Action {
	if !f.denies(x) {
		return filter.Continue
	}
	return f.httpFilter.Request(x)
}

// denies reports whether the enforced policies deny x. It has no side effects.
func (f *httpFilter) denies(x *filter.Exchange) bool {
	p := f.policiesFor(x)
	if p.Enforced == nil {
		return false
	}
	a := newHTTPRequestAttributes(x)
	defer a.release()
	return !a.decide(p.Enforced).Allowed
}

// withHoldNotice completes the reason of the denial t if x uses an earlier version
// of its filter chain, whose policies the user may already have changed. x is nil
// for a connection.
func withHoldNotice(x *filter.Exchange, t *DecisionTelemetry, reason string) string {
	if x == nil || x.HoldNotice() == "" {
		return reason
	}
	return cmp.Or(reason, t.Reason()) + "; " + x.HoldNotice()
}
