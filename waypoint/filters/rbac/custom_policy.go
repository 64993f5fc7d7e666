package rbac

import (
	"runtime"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// extAuthzStatPrefix is the stat prefix that istiod uses for the shadow rules
// of CUSTOM policies. These rules are not a dry run. They mark the requests
// that the ext_authz filter checks, and that filter reports the result.
const extAuthzStatPrefix = "istio_ext_authz_"

// NewExtAuthzDecision returns a value for reporting one kind of decision, allow
// or deny, that an external service makes for a CUSTOM AuthorizationPolicy.
// base names the policy and the decision. Each report increments a counter in
// decisions, which may be nil. If dryRun is true, the decision is reported but
// not enforced.
//
// Call NewExtAuthzDecision once per policy and decision, and reuse the result.
func NewExtAuthzDecision(base telemetry.Verdict, dryRun bool, decisions *metrics.Decisions) *DecisionTelemetry {
	t := &DecisionTelemetry{Verdict: base, dryRun: dryRun, counter: &metrics.Counter{}}
	if decisions == nil {
		return t
	}
	counters, release := decisions.Use([]metrics.DecisionLabels{
		{Policy: t.Policy, Action: t.Action, Allowed: t.Allowed, DryRun: dryRun},
	})
	t.counter = counters[0]
	runtime.AddCleanup(t, func(release func()) { release() }, release)
	return t
}

// RecordRequest reports the authorization outcome t for the request x. It
// increments the decision metric, logs a denial, and stores the outcome in the
// request's telemetry record. A dry-run outcome is not stored there, because
// that record describes only enforced decisions and Istio's dry-run policies.
func (d *DenialLogger) RecordRequest(x *filter.Exchange, t *DecisionTelemetry, reason string) {
	if !t.Allowed {
		reason = withHoldNotice(x, t, reason)
	}
	t.record(&x.Record.Authz, reason)
	if !t.Allowed {
		a := newHTTPRequestAttributes(x)
		defer a.release()
		d.logDenial(a, t, reason, nil)
	}
}

// RecordConn is like [DenialLogger.RecordRequest], but for a connection.
func (d *DenialLogger) RecordConn(c *filter.Conn, t *DecisionTelemetry, reason string) {
	t.record(&c.Authz, reason)
	if !t.Allowed {
		a := newConnQuery(c)
		defer a.release()
		d.logDenial(a, t, reason, nil)
	}
}

// record reports that the authorization decision t was made for a request or
// connection. It increments the decision's counter. Unless t is a dry run, it
// also stores t and reason in the given [telemetry.Authz], for access logs and
// metrics.
func (t *DecisionTelemetry) record(to *telemetry.Authz, reason string) {
	t.counter.Inc()
	if !t.dryRun {
		*to = telemetry.Authz{Verdict: &t.Verdict, Detail: reason, DryRun: to.DryRun}
	}
}
