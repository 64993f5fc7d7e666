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
func (j *commonRBACFilter) WritesRequestMetadata() bool {
	return j.Shadow != nil && !strings.HasPrefix(j.ShadowRulesStatPrefix, dryRunStatPrefix)
}

// Reevaluate implements [filter.Reevaluator]. It evaluates the filter's
// policies again for a stream or TCP session that is already open. It logs a
// denial, so that the operator can see why the stream or session was reset.
func (j *commonRBACFilter) Reevaluate(x *filter.Exchange, stale bool) (denial *filter.Denial, certain bool) {
	if j.Enforced == nil {
		return nil, true
	}
	var q *requestAttributes
	if x.Request != nil {
		q = newHTTPRequestAttributes(x)
	} else {
		q = newConnQuery(x.Conn)
	}
	defer q.release()
	d := authorizeSNIForms(j.Enforced, &q.authzRequest)
	if q.wasRouteMetadataRead || stale && q.readMutable {
		return nil, false
	}
	if d.Allowed {
		return nil, true
	}
	v := j.enforcedOutcomes.lookup(&d)
	reason := j.denialLogger.explainDecision(j.Enforced, q, q.startTime())
	j.denialLogger.logDenial(q, v, cmp.Or(reason, v.Reason()), nil)
	return &filter.Denial{
			TerminationDetails: d.Details, AuthzDecision: telemetry.Authz{Verdict: &v.Verdict, Detail: reason},
		},
		true
}
