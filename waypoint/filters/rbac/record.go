package rbac

import (
	"runtime"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// markPrefix is what istiod has before the results of the shadow rules of action CUSTOM. These are no dry run: they mark the requests
// about which ext_authz asks, and that filter tells what came of it.
const extAuthzStatPrefix = "istio_ext_authz_"

// NewVerdict makes a verdict by somebody else's word: of a policy of action CUSTOM, whose service was asked. It is counted as decisions of policies
// are. One of a dry run is only told, and decides nothing. Make it once for each policy and outcome. decisions may be nil.
func NewCustomOutcome(base telemetry.Verdict, dryRun bool, decisions *metrics.Decisions) *PolicyOutcome {
	v := &PolicyOutcome{Verdict: base, dryRun: dryRun, counter: &metrics.Counter{}}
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

// Tell writes down a verdict about a request: in its record, in the metric of decisions and, if it was denied, in the log. The record is
// about what was done: a dry run is not in it.
func (d *DenialLogger) RecordRequest(x *filter.Exchange, v *PolicyOutcome, reason string) {
	if v.record(&x.Record.Authz, reason); !v.Allowed {
		q := newRequestQuery(x)
		defer q.release()
		d.logDenial(q, v, reason, nil)
	}
}

// TellConn is Tell for a connection.
func (d *DenialLogger) RecordConn(c *filter.Conn, v *PolicyOutcome, reason string) {
	if v.record(&c.Authz, reason); !v.Allowed {
		q := newConnQuery(c)
		defer q.release()
		d.logDenial(q, v, reason, nil)
	}
}

// record counts a verdict, and writes it down unless it is of a dry run.
func (v *PolicyOutcome) record(to *telemetry.Authz, reason string) {
	v.counter.Inc()
	if !v.dryRun {
		*to = telemetry.Authz{Verdict: &v.Verdict, Detail: reason}
	}
}
