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
type trouble struct {
	cause   failures.Cause
	status  int // of our own answer, before it became one for gRPC; 0: there is none
	said    string
	err     error         // of the endpoint
	host    *cluster.Host // that could not be connected to, or gave no answer
	timeout *ending       // that has passed
	limit   string        // of a connection pool, that was reached

	reusedConnection bool // see [diagnosis.Case]
	redirectLoop     bool
}

// noteTrouble notes what an answer of our own says of the request, if it is an error: a rule may answer with any status itself.
func (e *exchange) noteTrouble(r *filter.Reply) {
	code, _ := r.GRPC.Code()
	if r.Status >= http.StatusBadRequest || code > 0 {
		t := e.more()
		t.cause, t.status, t.said = r.Cause, r.Status, r.Why
	}
}

// diagnose finds out why the request failed, for its record and the log of failures. What policy denied is no failure.
func (e *exchange) diagnose() {
	t, r := &e.more().trouble, &e.rec
	if t.cause != failures.AuthorizationService && r.Authz.Verdict != nil && !r.Authz.Allowed {
		return
	}
	if t.status == 0 && t.cause == failures.Unknown {
		switch {
		case !e.ended && e.headSent: // the client has seen an answer begin, and wanted no more of it
			return
		case !e.ended:
			t.cause = failures.NoAnswer
		default:
			if code, ok := r.GRPCStatus.Code(); ok && r.ResponseCode < http.StatusInternalServerError && !telemetry.ServerError(code) {
				return // the application has said no, which is its business
			}
			t.cause = failures.EndpointError
		}
	}
	c := diagnosis.Case{
		Cause: t.cause, Record: r, Status: t.status, Said: t.said, Err: t.err, Request: &e.req, Routes: e.http.Routes, Route: e.route, Cluster: e.cluster, Host: t.host,
		AwaitingUpload: e.isAwaitingUpload(), ReusedConnection: t.reusedConnection, RedirectLoop: t.redirectLoop,
	}
	if t.cause == failures.NoService {
		c.Tunnel, _ = netip.ParseAddrPort(e.req.Authority)
		c.Dispatch = e.cluster.Config().Internal
	}
	c.Limit, c.Setting = e.exceeded()
	e.env.Failures.Diagnose(&c)
}

// isAwaitingUpload reports whether the request ended while the proxy was waiting
// for more of its body, and not for the endpoint to accept the data.
func (e *exchange) isAwaitingUpload() bool {
	if e.noBody || e.sentAfter() > 0 || e.req.Upgrade != "" || e.req.Fields.Has(header.Expect) && e.rec.BytesReceived == 0 {
		return false
	}
	e.body.mu.Lock()
	defer e.body.mu.Unlock()
	return !e.body.writeFailed && (e.body.pumped || e.rec.UpstreamHost == "" && e.rec.BytesReceived > 0)
}

// checkRedirectLoop records a failure if the redirect with the given status leads
// to an endless series of redirects.
func (e *exchange) checkRedirectLoop(status int) {
	if e.http.Routes.RedirectsForever(&route.Request{Head: &e.req, Metadata: e.x.Metadata.Get, ClientCert: e.x.Conn.TLS}) {
		t := e.more()
		t.cause, t.status, t.redirectLoop = failures.ConfiguredAnswer, status, true
	}
}

// exceeded is how long the timeout was that has passed, and which setting that or another limit is.
func (e *exchange) exceeded() (limit time.Duration, setting string) {
	var forward route.Forward
	if e.route != nil && e.route.Forward != nil {
		forward = *e.route.Forward
	}
	k := e.rare.timeout
	if k != nil {
		setting = k.more
	}
	switch k {
	case routeTimeout:
		if limit = e.allowed; forward.Timeout != limit {
			setting = "grpc-timeout"
		}
	case tryTimeout:
		limit = e.perTry
	case tryIdle:
		limit = e.retry.policy.PerTryIdleTimeout
	case streamIdle:
		if limit = e.http.StreamIdleTimeout; forward.IdleTimeout > 0 {
			limit, setting = forward.IdleTimeout, "idle_timeout"
		}
	case streamDuration:
		if limit = e.http.MaxStreamDuration; forward.MaxStreamDuration > 0 {
			limit = forward.MaxStreamDuration
		}
	case upstreamDuration:
		limit = e.cluster.Config().MaxStreamDuration
	case withdrawn:
		limit = cmp.Or(e.env.DrainTime, recheck.DefaultDrainTime)
	case interrupted: // only the filter knows how long
	case requestSlow:
		limit = e.http.RequestTimeout
	default:
		if e.rare.cause == failures.SlowClient {
			return e.http.RequestHeadersTimeout, "request_headers_timeout"
		}
		return 0, e.rare.limit
	}
	return limit, setting
}
