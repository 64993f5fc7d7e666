package rbac

import (
	"cmp"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// dryRunStatPrefix is the start of the stat prefix that istiod uses for dry-run
// policies.
const dryRunStatPrefix = "istio_dry_run_"

var (
	_ filter.Reevaluator = (*httpFilter)(nil)
	_ filter.Reevaluator = (*networkFilter)(nil)
)

// WritesRequestMetadata implements [filter.Reevaluator]. It reports whether
// this RBAC filter writes dynamic metadata that a later filter, such as
// ext_authz, may act on. That is assumed for any filter with shadow_rules,
// except for the shadow rules that Istio generates for dry-run policies.
func (f *commonRBACFilter) WritesRequestMetadata() bool {
	return f.Shadow != nil && !strings.HasPrefix(f.ShadowRulesStatPrefix, dryRunStatPrefix)
}

// Reevaluate implements [filter.Reevaluator]. It evaluates the filter's
// policies again for a stream or TCP session that is already open. It logs a
// denial, so that the operator can see why the stream or session was reset.
func (f *commonRBACFilter) Reevaluate(x *filter.Exchange, stale bool) (denial *filter.Denial, certain bool) {
	if f.Enforced == nil {
		return nil, true
	}
	var a *requestAttributes
	if x.Request != nil {
		a = newHTTPRequestAttributes(x)
	} else {
		a = newConnQuery(x.Conn)
	}
	defer a.release()
	d := a.decide(f.Enforced)
	if a.wasRouteMetadataRead || (stale && a.readMutable) {
		return nil, false
	}
	if d.Allowed {
		return nil, true
	}
	t := f.enforcedOutcomes.lookup(&d)
	reason := f.denialLogger.explainDecision(f.Enforced, a, a.startTime())
	verdict := &t.Verdict
	if reason != "" {
		verdict = f.enforcedOutcomes.withExplainArgs(t.Verdict, a)
	}
	reason = withHoldNotice(x, t, reason)
	f.denialLogger.logDenial(a, t, cmp.Or(reason, t.Reason()), nil)
	decision := telemetry.Authz{Verdict: verdict, Detail: reason}
	return &filter.Denial{TerminationDetails: d.Details, AuthzDecision: decision, Counter: t.counter}, true
}
