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
	v := &DecisionTelemetry{Verdict: base, dryRun: dryRun, counter: &metrics.Counter{}}
	if decisions == nil {
		return v
	}
	counters, release := decisions.Use([]metrics.DecisionLabels{
		{Policy: v.Policy, Action: v.Action, Allowed: v.Allowed, DryRun: dryRun},
	})
	v.counter = counters[0]
	runtime.AddCleanup(v, func(release func()) { release() }, release)
	return v
}

// RecordRequest reports the authorization outcome v for the request x. It
// increments the decision metric, logs a denial, and stores the outcome in the
// request's telemetry record. A dry-run outcome is not stored there, because
// that record describes only enforced decisions.
func (d *DenialLogger) RecordRequest(x *filter.Exchange, v *DecisionTelemetry, reason string) {
	if v.record(&x.Record.Authz, reason); !v.Allowed {
		q := newHTTPRequestAttributes(x)
		defer q.release()
		d.logDenial(q, v, reason, nil)
	}
}

// RecordConn is like [DenialLogger.RecordRequest], but for a connection.
func (d *DenialLogger) RecordConn(c *filter.Conn, v *DecisionTelemetry, reason string) {
	if v.record(&c.Authz, reason); !v.Allowed {
		q := newConnQuery(c)
		defer q.release()
		d.logDenial(q, v, reason, nil)
	}
}

// record reports that the authorization decision v was made for a request or
// connection. It increments the decision's counter. Unless v is a dry run, it
// also stores v and reason in the given [telemetry.Authz], for access logs and
// metrics.
func (v *DecisionTelemetry) record(to *telemetry.Authz, reason string) {
	v.counter.Inc()
	if !v.dryRun {
		*to = telemetry.Authz{Verdict: &v.Verdict, Detail: reason}
	}
}
