package exchange

import (
	"cmp"
	"net/http"
	"net/netip"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// trouble is why a request fails, as far as whoever ends it knows. diagnose makes the rest of it.
type failureInfo struct {
	cause          failures.Cause
	status         int // of our own answer, before it became one for gRPC; 0: there is none
	reason         string
	err            error         // of the endpoint
	host           *cluster.Host // that could not be connected to, or gave no answer
	expiredTimeout *endReason    // that has passed
	poolLimit      string        // of a connection pool, that was reached

	reusedConnection bool // see [diagnosis.Case]
	redirectLoop     bool
}

// noteTrouble notes what an answer of our own says of the request, if it is an error: a rule may answer with any status itself.
func (e *exchange) recordReplyFailure(r *filter.Reply) {
	code, _ := r.GRPCStatus.Code()
	if r.Status >= http.StatusBadRequest || code > 0 {
		t := e.ensureCold()
		t.cause, t.status, t.reason = r.Cause, r.Status, r.Reason
	}
}

// diagnose finds out why the request failed, for its record and the log of failures. What policy denied is no failure.
func (e *exchange) diagnose() {
	t, r := &e.ensureCold().failureInfo, &e.rec
	if t.cause != failures.AuthorizationService && r.Authz.Verdict != nil && !r.Authz.Allowed {
		return
	}
	if t.status == 0 && t.cause == failures.Unknown {
		switch {
		case !e.responseComplete && e.headersSent: // the client has seen an answer begin, and wanted no more of it
			return
		case !e.responseComplete:
			t.cause = failures.NoAnswer
		default:
			if code, ok := r.GRPCStatus.Code(); ok && r.ResponseCode < http.StatusInternalServerError &&
				!telemetry.ServerError(code) {
				return // the application has said no, which is its business
			}
			t.cause = failures.EndpointError
		}
	}
	c := diagnosis.Case{
		Cause: t.cause, Record: r, Status: t.status, Detail: t.reason, Err: t.err, Request: &e.req,
		Routes: e.http.Routes, Route: e.route, Cluster: e.cluster, Host: t.host,
		AwaitingUpload: e.isAwaitingUpload(), ReusedConnection: t.reusedConnection, RedirectLoop: t.redirectLoop,
	}
	if t.cause == failures.NoService {
		c.TunnelDst, _ = netip.ParseAddrPort(e.req.Authority)
		c.Listener = e.cluster.Config().InternalListener
	}
	c.Timeout, c.Setting = e.exceededLimit()
	e.env.FailureLog.Diagnose(&c)
}

// isAwaitingUpload reports whether the request ended while the proxy was waiting
// for more of its body, and not for the endpoint to accept the data.
func (e *exchange) isAwaitingUpload() bool {
	if e.noBody || e.requestDuration() > 0 || e.req.Upgrade != "" ||
		e.req.Fields.Has(header.Expect) && e.rec.BytesReceived == 0 {
		return false
	}
	e.body.mu.Lock()
	defer e.body.mu.Unlock()
	return !e.body.writeFailed && (e.body.pumpStarted || e.rec.UpstreamHost == "" && e.rec.BytesReceived > 0)
}

// checkRedirectLoop records a failure if the redirect with the given status leads
// to an endless series of redirects.
func (e *exchange) checkRedirectLoop(status int) {
	if e.http.Routes.RedirectsForever(&route.Request{Head: &e.req, Metadata: e.x.Metadata.Get,
		HasClientCert: e.x.Conn.TLS}) {
		t := e.ensureCold()
		t.cause, t.status, t.redirectLoop = failures.ConfiguredAnswer, status, true
	}
}

// exceeded is how long the timeout was that has passed, and which setting that or another limit is.
func (e *exchange) exceededLimit() (limit time.Duration, setting string) {
	var forward route.Forward
	if e.route != nil && e.route.Forward != nil {
		forward = *e.route.Forward
	}
	k := e.cold.expiredTimeout
	if k != nil {
		setting = k.explanation
	}
	switch k {
	case routeTimeout:
		if limit = e.routeLimit; forward.Timeout != limit {
			setting = "grpc-timeout"
		}
	case perTryTimeout:
		limit = e.perTryLimit
	case perTryIdleTimeout:
		limit = e.retry.policy.PerTryIdleTimeout
	case streamIdleTimeout:
		if limit = e.http.StreamIdleTimeout; forward.IdleTimeout > 0 {
			limit, setting = forward.IdleTimeout, "idle_timeout"
		}
	case maxStreamDuration:
		if limit = e.http.MaxStreamDuration; forward.MaxStreamDuration > 0 {
			limit = forward.MaxStreamDuration
		}
	case upstreamMaxStreamDuration:
		limit = e.cluster.Config().MaxStreamDuration
	case configChanged:
		limit = cmp.Or(e.env.DrainTime, recheck.DefaultDrainTime)
	case filterTimeout: // only the filter knows how long
	case requestTimeout:
		limit = e.http.RequestTimeout
	default:
		if e.cold.cause == failures.SlowClient {
			return e.http.RequestHeadersTimeout, "request_headers_timeout"
		}
		return 0, e.cold.poolLimit
	}
	return limit, setting
}
