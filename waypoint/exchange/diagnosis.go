package exchange

import (
	"cmp"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// failureInfo holds the facts about a failure that are known when the request
// ends. [exchange.diagnoseFailure] derives the remaining details from them.
type failureInfo struct {
	cause failures.Cause
	// status is the HTTP status of the local reply before any conversion to
	// gRPC, or 0 if there is none.
	status                int
	reason                string
	err                   error         // the upstream error
	host                  *cluster.Host // the host that failed to connect or respond
	timeoutEndReason      *endReason
	exceededPoolLimitName string // the connection pool limit that was hit

	// See the fields with the same names in [diagnosis.Facts].
	firstAttemptStart telemetry.RelativeTime
	reusedConnection  bool
	isRedirectLoop    bool
}

// recordReplyFailure records the local reply r as a failure if it has an HTTP
// or gRPC error status. A route may be configured to reply with any status.
func (e *exchange) recordReplyFailure(r *filter.Reply) {
	code, _ := r.GRPCStatus.Code()
	if r.Status >= http.StatusBadRequest || code > 0 {
		t := e.ensureOptional()
		t.cause = r.Cause
		t.status = r.Status
		t.reason = r.Reason
	}
}

// diagnoseFailure determines why the request failed, and adds the result to its
// telemetry record and to the failure log. A denial by policy is not a failure.
func (e *exchange) diagnoseFailure() {
	t, r := &e.ensureOptional().failureInfo, &e.fwd.rec
	if t.cause != failures.AuthorizationService && r.Authz.Verdict != nil && !r.Authz.Allowed {
		return
	}
	if t.status == 0 && t.cause == failures.Unknown {
		switch {
		case e.phase == phaseSendingResponse:
			// The client canceled a response that had already started.
			return
		case e.phase != phaseComplete:
			t.cause = failures.NoAnswer
		default:
			code, ok := r.GRPCStatus.Code()
			if ok && r.ResponseCode < http.StatusInternalServerError && !telemetry.ServerError(code) {
				// The application rejected the request, which is not a failure.
				return
			}
			t.cause = failures.EndpointError
		}
	}
	failure := diagnosis.Facts{
		Cause:               t.cause,
		Record:              r,
		LocalReplyStatus:    t.status,
		Detail:              t.reason,
		Err:                 t.err,
		Request:             &e.fwd.req,
		Received:            e.ReceivedHeaders(),
		Seen:                e.x.Seen,
		HoldNotice:          e.hcm.HoldNotice,
		Routes:              e.hcm.Routes,
		Route:               e.fwd.route,
		Cluster:             e.fwd.cluster,
		Host:                t.host,
		AwaitingRequestBody: e.isAwaitingRequestBody(),
		ReusedConnection:    t.reusedConnection,
		IsRedirectLoop:      t.isRedirectLoop,
		FirstAttemptStart:   t.firstAttemptStart,
	}
	if t.cause == failures.NoService {
		failure.TunnelDst, _ = netip.ParseAddrPort(e.fwd.req.Authority)
		failure.Listener = e.fwd.cluster.Config().InternalListener
	}
	failure.ExpiredTimeout, failure.LimitSettingName = e.exceededLimit()
	e.fwd.proxy.FailureLog.Diagnose(&failure)
}

// recordRetriedAttempt diagnoses the failed attempt f, which is about to be
// retried, and adds the result to the request's telemetry record.
func (e *exchange) recordRetriedAttempt(f *failure) {
	// A retry without a slot replaces a stale connection, which is routine. A
	// filter that failed open matters more than a retry.
	if !e.fwd.retry.holdsSlot || (e.fwd.rec.Tolerated != nil && e.fwd.rec.Tolerated.FailedOpen) {
		return
	}
	// The record cannot be copied, because the pump may be counting bytes in it.
	r := &e.fwd.rec
	status, grpcStatus := r.ResponseCode, r.GRPCStatus
	c := diagnosis.Facts{
		Cause:   f.cause,
		Record:  r,
		Err:     f.err,
		Request: &e.fwd.req,
		Route:   e.fwd.route,
		Cluster: e.fwd.cluster,
		Host:    f.host,
	}
	switch f.endReason {
	case endReasonRetriableResponse:
		c.Cause = failures.EndpointError
		r.ResponseCode = e.fwd.resp.Status
		if code, err := strconv.ParseUint(e.fwd.resp.Fields.Value(header.GRPCStatus), 10, 30); err == nil {
			r.GRPCStatus = telemetry.GRPC(uint32(code))
		}
	case endReasonPerTryTimeout:
		c.ExpiredTimeout = e.fwd.deadlines.perTryTimeout
		c.LimitSettingName = f.explanationForLog
	}
	r.Tolerated = c.DiagnoseFailure()
	r.ResponseCode = status
	r.GRPCStatus = grpcStatus
}

// isAwaitingRequestBody reports whether the request ended while the proxy was
// waiting for more of its body, and not for the endpoint to accept the data.
func (e *exchange) isAwaitingRequestBody() bool {
	if e.noRequestBody || e.fwd.deadlines.requestDuration() > 0 || e.fwd.req.Upgrade != "" ||
		(e.fwd.req.Fields.Has(header.Expect) && e.fwd.rec.BytesReceived == 0) {
		return false
	}
	if e.fwd.body.relay != nil {
		return !e.fwd.body.relay.hasWriteFailed()
	}
	return e.fwd.rec.UpstreamHost == "" && e.fwd.rec.BytesReceived > 0
}

// checkRedirectLoop records a failure if the redirect with the given status
// leads to an endless series of redirects.
func (e *exchange) checkRedirectLoop(status int) {
	if e.hcm.Routes.RedirectsForever(&route.Request{
		Head:          &e.fwd.req,
		Metadata:      e.x.Metadata.Get,
		HasClientCert: e.x.Conn.TLS,
	}) {
		t := e.ensureOptional()
		t.cause = failures.ConfiguredAnswer
		t.status = status
		t.isRedirectLoop = true
	}
}

// exceededLimit returns the duration and the configuration name, such as
// "idle_timeout", of the timeout that failed the request. If the request failed
// because of a connection pool limit instead, the duration is 0 and the name is
// that of the limit.
func (e *exchange) exceededLimit() (limit time.Duration, setting string) {
	var forward route.Forward
	if e.fwd.route != nil && e.fwd.route.Forward != nil {
		forward = *e.fwd.route.Forward
	}
	er := e.optional.timeoutEndReason
	if er != nil {
		setting = er.explanationForLog
	}
	switch er {
	case endReasonRouteTimeout:
		limit = e.fwd.deadlines.routeLimit
		if forward.Timeout != limit {
			setting = "grpc-timeout"
		}
	case endReasonPerTryTimeout:
		limit = e.fwd.deadlines.perTryTimeout
	case endReasonPerTryIdleTimeout:
		limit = e.fwd.retry.policy.PerTryIdleTimeout
	case endReasonStreamIdleTimeout:
		limit = e.hcm.StreamIdleTimeout
		if forward.IdleTimeout > 0 {
			limit = forward.IdleTimeout
			setting = "idle_timeout"
		}
	case endReasonMaxStreamDuration:
		limit = cmp.Or(max(forward.MaxStreamDuration, 0), e.hcm.MaxStreamDuration)
		if t, ok := e.grpcTimeout(&forward); ok && t != limit && forward.LimitsStream && forward.UseGRPCTimeout {
			limit = t
			setting = "grpc-timeout"
		}
	case endReasonUpstreamMaxDuration:
		limit = e.fwd.cluster.Config().MaxStreamDuration
	case endReasonConfigChanged:
		limit = cmp.Or(e.fwd.proxy.DrainTime, recheck.DefaultDrainTime)
	case endReasonFilterTimeout: // only the filter knows the duration
	case endReasonRequestTimeout:
		limit = e.hcm.RequestTimeout
	default:
		if e.optional.cause == failures.SlowClient {
			return e.hcm.RequestHeadersTimeout, "request_headers_timeout"
		}
		return 0, e.optional.exceededPoolLimitName
	}
	return limit, setting
}
