package exchange

import (
	"cmp"
	"errors"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// This file decides the outcome of a request: the status of the local reply,
// the response flag and details for access logs, the cause for the failure log,
// and whether the request is retried first.

// An endReason describes one way in which a request or an attempt can end
// without a complete upstream response. Filters supply their own replies when
// they deny a request. A nil *endReason means that nothing has failed.
type endReason struct {
	localReplyStatus    int
	responseFlag        telemetry.Flag
	responseCodeDetails string
	replyBody           string         // body of the local reply
	cause               failures.Cause // for the failure log
	// explanationForLog is added to the failure log. For a timeout, it is the
	// name of the setting.
	explanationForLog string
	failureCategories failureCategorySet
	retryOnConditions route.RetryOn // retry conditions that match this reason
}

// failureCategorySet is a set of flags that classify why a request failed, for
// example whether the failure is a per-try timeout or a stream timeout.
type failureCategorySet uint8

const (
	reasonIsTimeout failureCategorySet = 1 << iota // a timer ended the request or attempt
	// A timeout that limits one attempt; a retry may follow.
	reasonIsPerTryTimeout
	reasonIsStreamTimeout // a timeout of the whole stream
	// Attributable to the attempt's endpoint.
	reasonIsEndpointFault
)

// retryOnAnyReset holds the retry conditions that match every attempt that ends
// without a response (Envoy: wouldRetryFromReset).
const retryOnAnyReset = route.Retry5xx | route.RetryGatewayError | route.RetryReset

// These variables are all the values of [endReason]. Each describes one way in
// which a request can fail, such as a timeout. Their status, response flag and
// response code details match Envoy's, except for config_refused and
// filter_error, which Envoy does not have.
//
// Some arguments are placeholders. Details of "{}" are built from the reset
// reason in the following argument; see endReason.resetReply. A status of 0 is
// supplied by the configuration. A status of 408 becomes 504 if the request has
// been fully received.
var (
	// Timeouts.
	endReasonPerTryTimeout = newEndReason(504, "UT", "upstream_per_try_timeout", "upstream request timeout",
		failures.TryTimeout, "perTryTimeout", reasonIsTimeout|reasonIsPerTryTimeout, retryOnAnyReset)
	endReasonPerTryIdleTimeout = newEndReason(504, "UT", "upstream_per_try_idle_timeout", "upstream request timeout",
		failures.IdleTimeout, "per_try_idle_timeout", reasonIsTimeout|reasonIsPerTryTimeout, retryOnAnyReset)
	endReasonRouteTimeout = newEndReason(504, "UT", "response_timeout", "upstream request timeout",
		failures.RouteTimeout, "timeout", reasonIsTimeout, 0)
	endReasonStreamIdleTimeout = newEndReason(408, "SI", "stream_idle_timeout", "stream timeout", failures.IdleTimeout,
		"stream_idle_timeout", reasonIsTimeout|reasonIsStreamTimeout, 0)
	endReasonMaxStreamDuration = newEndReason(408, "", "max_duration_timeout", "downstream duration timeout",
		failures.DurationLimit, "max_stream_duration", reasonIsTimeout|reasonIsStreamTimeout, 0)
	endReasonUpstreamMaxDuration = newEndReason(408, "UMSDR", "upstream_max_stream_duration_reached",
		"upstream max stream duration reached", failures.DurationLimit, "max_stream_duration",
		reasonIsTimeout|reasonIsStreamTimeout|reasonIsPerTryTimeout, retryOnAnyReset)
	endReasonRequestTimeout = newEndReason(408, "", "request_overall_timeout", "request timeout", failures.SlowClient,
		"request_timeout", reasonIsTimeout|reasonIsStreamTimeout, 0)
	// endReasonFilterTimeout means that a filter called Interrupt.
	endReasonFilterTimeout = newEndReason(504, "UT", "filter_timeout", "upstream request timeout",
		failures.RouteTimeout,
		"a timeout set by an extension", reasonIsTimeout|reasonIsStreamTimeout, 0)

	// endReasonConfigChanged means that a push ended the request. See
	// recheck.go.
	endReasonConfigChanged = newEndReason(503, "", "configuration_changed", "", failures.DurationLimit,
		recheck.DrainSettingName, 0, 0)

	// Failures of an attempt before the response headers arrive. The client
	// receives the reply only if there is no retry.
	endReasonConnectFailure = newEndReason(503, "UF", "{}", "remote connection failure",
		failures.EndpointUnreachable, "",
		reasonIsEndpointFault, retryOnAnyReset|route.RetryConnectFailure|route.RetryResetBeforeRequest)
	endReasonConnectTimeout = newEndReason(503, "UF", "{}", "connection timeout", failures.EndpointUnreachable, "",
		reasonIsEndpointFault, retryOnAnyReset|route.RetryConnectFailure|route.RetryResetBeforeRequest)
	endReasonRefusedStream = newEndReason(503, "UR", "{}", "remote refused stream reset", failures.EndpointReset, "",
		reasonIsEndpointFault, retryOnAnyReset|route.RetryRefusedStream)
	endReasonRemoteReset = newEndReason(503, "UR", "{}", "remote reset", failures.EndpointReset, "", reasonIsEndpointFault,
		retryOnAnyReset)
	endReasonLocalReset = newEndReason(503, "LR", "{}", "local reset", failures.EndpointReset, "", reasonIsEndpointFault,
		retryOnAnyReset)
	endReasonConnTerminated = newEndReason(503, "UC", "{}", "connection termination", failures.EndpointReset, "",
		reasonIsEndpointFault, retryOnAnyReset)
	endReasonProtocolError = newEndReason(502, "UPE", "{}", "protocol error", failures.BadAnswer, "", reasonIsEndpointFault,
		retryOnAnyReset)
	endReasonUnsendableRequest = newEndReason(503, "LR", "{}", "local reset", failures.BadRequest, "", 0, 0)
	// endReasonRetriableResponse means that the retry policy matches the
	// upstream response. Such a response reaches the client only if no retry is
	// allowed.
	endReasonRetriableResponse = newEndReason(0, "", "", "", failures.Unknown, "", 0, 0)
	// endReasonDownstreamAborted means that the client disconnected or sent an
	// invalid body. The endpoint is not at fault.
	endReasonDownstreamAborted = newEndReason(503, "", "{}", "local reset", failures.EndpointReset, "", 0, 0)

	// Failures that prevent an attempt from starting.
	endReasonNoHealthyUpstream = newEndReason(503, "UH", "no_healthy_upstream", "no healthy upstream",
		failures.NoEndpoints, "", 0, 0)
	endReasonDNSCacheOverflow = newEndReason(503, "UO", "dns_cache_overflow", "DNS cache overflow",
		failures.NameNotFound, "", 0, 0)
	endReasonDNSFailure = newEndReason(503, "DF", "dns_resolution_failure", "DNS resolution failure",
		failures.NameNotFound, "", 0, 0)
	endReasonConnPoolOverflow  = newEndReason(503, "UO", "{}", "overflow", failures.CircuitBreaker, "", 0, 0)
	endReasonUnconditionalDrop = newEndReason(503, "UDO", "unconditional_drop_overload", "unconditional drop overload",
		failures.Dropped, "", 0, 0)
	endReasonDropOverload = newEndReason(503, "DO", "drop_overload", "drop overload", failures.Dropped, "", 0, 0)

	// The request has no destination to be forwarded to.
	endReasonNoRoute   = newEndReason(404, "NR", "route_not_found", "", failures.NoRoute, "", 0, 0)
	endReasonNoCluster = newEndReason(0, "NC", "cluster_not_found", "", failures.NoDestination, "", 0, 0)
	endReasonNoService = newEndReason(503, "UF",
		"upstream_reset_before_response_started{remote_connection_failure}", "",
		failures.NoService, "", 0, 0)
	endReasonRedirect          = newEndReason(0, "", "direct_response", "", failures.Unknown, "", 0, 0)
	endReasonDirectResponse    = newEndReason(0, "", "direct_response", "", failures.ConfiguredAnswer, "", 0, 0)
	endReasonUnsupportedConfig = newEndReason(500, "NFCF", "config_refused",
		"the waypoint does not support the configuration for this request; see its log and /census",
		failures.RefusedConfig, "", 0, 0)

	// The request is rejected.
	endReasonRequestHeadersTimeout = newEndReason(408, "", "request_header_timeout", "request header timeout",
		failures.SlowClient, "", 0, 0)
	endReasonMissingHost = newEndReason(400, "", "missing_host_header", "", failures.BadRequest,
		"the Host header is missing", 0, 0)
	endReasonBadAuthority = newEndReason(400, "DPE", "invalid_authority", "", failures.BadRequest,
		failurereason.InvalidAuthority, 0, 0)
	endReasonMissingPath = newEndReason(404, "", "missing_path_rejected", "", failures.BadRequest,
		"the path is missing", 0, 0)
	endReasonQueryWithoutType = newEndReason(400, "", "query_missing_content_type", "", failures.BadRequest,
		"a QUERY request has no Content-Type header", 0, 0)
	endReasonRelativePath = newEndReason(404, "", "absolute_path_rejected", "", failures.BadRequest,
		"the path does not start with /", 0, 0)
	endReasonBadPath = newEndReason(400, "", "path_normalization_failed", "", failures.BadRequest,
		"the path contains invalid characters or escaped slashes", 0, 0)
	endReasonEscapedSlashRedirect = newEndReason(307, "", "path_normalization_failed", "", failures.Unknown, "", 0, 0)
	endReasonUpgradeRejected      = newEndReason(403, "", "upgrade_failed", "", failures.UpgradeRefused, "", 0, 0)
	endReasonNoClientIP           = newEndReason(0, "", "rejecting_because_detection_failed", "", failures.BadRequest,
		"the header with the client's address is missing or invalid", 0, 0)
	endReasonStrictHeaderCheck = newEndReason(400, "IH", "request_headers_failed_strict_check", "",
		failures.BadRequest, "", 0, 0)
	endReasonOverloaded  = newEndReason(503, "OM", "overload", "overload", failures.Overload, "", 0, 0)
	endReasonFilterError = newEndReason(500, "", "filter_error", "", failures.FilterFailed, "", 0, 0)

	// The client aborted the request, so no response is sent.
	endReasonClientReset        = newEndReason(0, "DR", "http2.remote_reset", "", failures.NoAnswer, "", 0, 0)
	endReasonClientDisconnected = newEndReason(0, "DC", "downstream_remote_disconnect", "", failures.NoAnswer, "", 0, 0)
)

// allEndReasons lists every end reason that newEndReason has created.
var allEndReasons []*endReason

// newEndReason defines one way in which a request can fail, such as a route
// timeout, and registers it in allEndReasons. The arguments status and text
// make up the local reply. flag is an Envoy response flag such as "UT", and
// details is the response code details.
func newEndReason(
	status int, flag, details, text string, cause failures.Cause, explanation string, kind failureCategorySet,
	retry route.RetryOn,
) *endReason {
	f, err := telemetry.ParseFlag(flag)
	if err != nil && flag != "" {
		panic(err)
	}
	er := &endReason{status, f, details, text, cause, explanation, kind, retry}
	allEndReasons = append(allEndReasons, er)
	return er
}

func (er *endReason) hasFlag(class failureCategorySet) bool {
	return er != nil && er.failureCategories&class != 0
}

// localReply returns the local reply that the client receives when its request
// ends for the reason er.
func (er *endReason) localReply() filter.Reply {
	if er.responseCodeDetails == "{}" {
		return er.resetReply("", false)
	}
	a := filter.Reply{
		Status:       er.localReplyStatus,
		ResponseFlag: er.responseFlag,
		Details:      er.responseCodeDetails,
		Body:         er.replyBody,
		Cause:        er.cause,
	}
	if !er.hasFlag(reasonIsTimeout) {
		a.Reason = er.explanationForLog
	}
	return a
}

// explainedReply returns the local reply for the failure er, with a custom
// explanation for the failure log. The string argument replaces the default
// explanation of er.
func (er *endReason) explainedReply(reason string) filter.Reply {
	r := er.localReply()
	r.Reason = reason
	return r
}

// resetReply returns the local reply for an attempt that was reset. transport
// is the connection's error, or "". retried is true if there were earlier
// attempts.
func (er *endReason) resetReply(transport string, retried bool) filter.Reply {
	reported, details := "reset reason: ", er.replyBody
	if retried {
		reported = "retried and the latest reset reason: "
	}
	if transport != "" {
		details += "|" + transport
	}
	return filter.Reply{
		Status:       er.localReplyStatus,
		ResponseFlag: er.responseFlag,
		Cause:        er.cause,
		Details:      resetDetails("before", details),
		Body:         "upstream connect error or disconnect/reset before headers. " + reported + er.replyBody,
	}
}

// lateResetDetails returns the response code details for an attempt that was
// reset after its response had started.
func (er *endReason) lateResetDetails() string {
	if er.responseCodeDetails != "{}" {
		return er.responseCodeDetails
	}
	return resetDetails("after", er.replyBody)
}

func resetDetails(when, reason string) string {
	return "upstream_reset_" + when + "_response_started{" + strings.ReplaceAll(reason, " ", "_") + "}"
}

// malformedReply counts a request whose headers or body violate the protocol,
// and returns its local reply. m is the codec's error.
func (e *exchange) malformedReply(m *message.MalformedError) filter.Reply {
	e.fwd.proxy.Stats.Malformed.Add(1)
	r := filter.Reply{
		Status:       m.Status,
		Body:         http.StatusText(m.Status),
		Details:      m.Details,
		ResponseFlag: telemetry.FlagDownstreamProtocolError,
		Cause:        failures.BadRequest,
		Reason:       m.Reason,
	}
	if m.Status == http.StatusNotFound {
		r.Body = ""
	}
	// Envoy detects this in its connection manager, not in its codec.
	if m.Details == endReasonMissingHost.responseCodeDetails {
		r.Body = ""
		r.ResponseFlag = telemetry.FlagNone
	}
	// The headers are valid, but there is no memory for them.
	if m.Status == http.StatusServiceUnavailable {
		r.ResponseFlag = endReasonOverloaded.responseFlag
		r.Cause = failures.Overload
	}
	return r
}

// timeoutReply returns the local reply for a request whose timeout er has
// expired. It also remembers er for the failure log.
func (e *exchange) timeoutReply(er *endReason) filter.Reply {
	e.ensureOptional().timeoutEndReason = er
	r := er.localReply()
	if er.hasFlag(reasonIsStreamTimeout) && er != endReasonRequestTimeout && e.fwd.deadlines.requestDuration() > 0 {
		r.Status = http.StatusGatewayTimeout // the proxy was waiting for the upstream
	}
	if er == endReasonMaxStreamDuration {
		const deadlineExceeded = 4
		r.GRPCStatus = telemetry.GRPC(deadlineExceeded)
	}
	// The client is too slow, so it would not finish its body in time for the
	// connection to be reused.
	if c, ok := e.downstream.(http1Stream); ok && er == endReasonRequestTimeout {
		c.CloseAfterResponse()
	}
	return r
}

// A failure describes an attempt that produced no response for the client.
type failure struct {
	*endReason
	transportReason string // the connection's error, for logs

	// staleConn is true if a reused connection closed before any byte of the
	// response arrived.
	staleConn bool
	// requestNotSent is true if the connection stopped accepting requests
	// before the headers were written, so the endpoint received nothing.
	requestNotSent bool
	// endpointUnresponsive is true if the endpoint was found to be unresponsive
	// while the request waited for a connection, and other endpoints exist.
	endpointUnresponsive bool
	host                 *cluster.Host // the host that failed to connect or respond
	err                  error         // the connection or response error
	breaker              string        // the connection pool limit that was hit
}

// replyWithFailure sends the local reply for f, the failure of the last
// attempt.
func (e *exchange) replyWithFailure(f *failure) {
	if e.fwd.deadlines.clientAborted() {
		return // recorded by finish
	}
	if r := e.fwd.body.errorReply.Load(); r != nil { // the client's fault, not the endpoint's
		e.sendLocalReply(*r)
		return
	}
	t := e.ensureOptional()
	t.host = f.host
	t.err = f.err
	t.exceededPoolLimitName = f.breaker
	// Two in a row are not a race.
	t.reusedConnection = f.staleConn && !e.fwd.retry.noTransparentRetry
	var r filter.Reply
	switch {
	case f.endReason == endReasonConfigChanged:
		e.endAfterRecheck()
		return
	case f.hasFlag(reasonIsTimeout):
		r = e.timeoutReply(f.endReason)
	case f.responseCodeDetails == "{}":
		r = f.resetReply(f.transportReason, e.fwd.attemptIndex > 0)
		if e.fwd.retry.sentInterim {
			r.Details = f.lateResetDetails()
		}
	default:
		r = f.localReply()
	}
	if f.endReason == endReasonConnPoolOverflow {
		r.Headers = []string{"x-envoy-overloaded", "true"}
	}
	e.fwd.rec.UpstreamTransportFailureReason = f.transportReason
	e.sendLocalReply(r)
}

// abortResponse handles an error in the middle of a response. It records the
// cause and resets both streams, so that the client can detect that the
// response is incomplete.
func (e *exchange) abortResponse(err error) {
	if e.fwd.deadlines.clientAborted() {
		// A client that requested "Connection: close" disconnects as soon as it
		// has the last byte, possibly before the proxy has seen the end of the
		// body. Such a response is complete.
		if e.sentFullContentLength() {
			e.phase = phaseComplete
		}
		return
	}
	reason := e.fwd.classifyStreamError(err).endReason
	switch {
	case reason == endReasonConfigChanged:
		e.recordRecheckEnd()
	case reason == endReasonOverloaded:
		e.recordEviction()
	case !reason.hasFlag(reasonIsTimeout) && reason != endReasonDownstreamAborted &&
		e.responseFilters.isLocalError(err):
		e.recordBodyFilterError(err)
	default:
		e.fwd.reportCutResponse(reason)
		t := e.ensureOptional()
		t.cause = failures.CutOff
		if reason.hasFlag(reasonIsTimeout) {
			t.cause = reason.cause
			t.timeoutEndReason = reason
		}
		if invalid := message.AsMalformed(err); invalid != nil && reason == endReasonProtocolError {
			t.cause = failures.BadAnswer // such as trailers beyond a limit
			t.err = invalid
		}
		if reason == endReasonConnTerminated && e.fwd.lease.Stream.Version() != message.HTTP2 {
			reason = endReasonProtocolError // the HTTP/1.1 body ended prematurely
		}
		e.recordReason(reason.responseFlag, reason.lateResetDetails())
	}
	e.fwd.lease.Stream.Reset(message.Cancel)
	e.downstream.Reset(message.InternalError)
}

// recordEviction records that the proxy has reset the request to free memory.
func (e *exchange) recordEviction() {
	e.ensureOptional().cause = failures.Overload
	e.recordReason(endReasonOverloaded.responseFlag, endReasonOverloaded.responseCodeDetails)
}

// recordBodyFilterError records why the response body could not be passed
// through the filters.
func (e *exchange) recordBodyFilterError(err error) {
	r := endReasonFilterError.explainedReply("a filter failed to process the response body: " + err.Error())
	if errors.Is(err, errNoMemory) {
		r = endReasonOverloaded.localReply()
	} else if reported, ok := errors.AsType[*filter.Reply](err); ok {
		r = filter.Reply{
			ResponseFlag: reported.ResponseFlag,
			Details: cmp.Or(reported.Details,
				r.Details),
			Cause:  cmp.Or(reported.Cause, r.Cause),
			Reason: reported.Reason,
		}
	}
	e.recordReason(r.ResponseFlag, r.Details)
	t := e.ensureOptional()
	t.cause = r.Cause
	t.reason = r.Reason
}

// recordMalformedReset records a malformed HTTP/2 request, which gets a stream
// reset instead of a response.
func (e *exchange) recordMalformedReset(m *message.MalformedError) {
	r := e.malformedReply(m)
	e.recordReason(r.ResponseFlag, r.Details)
	t := e.ensureOptional()
	t.cause = r.Cause
	t.reason = r.Reason
}

// recordDownstreamReset records that the client reset the request, violated the
// protocol or disconnected before the response was complete.
func (e *exchange) recordDownstreamReset() {
	reset := e.fwd.deadlines.downstreamReset.Load()
	if errors.Is(reset, message.ErrEvicted) {
		e.recordEviction()
		return
	}
	if m := message.AsMalformed(reset); m != nil {
		e.recordMalformedReset(m)
		return
	}
	e.fwd.proxy.Stats.DownstreamReset.Add(1)
	er := endReasonClientDisconnected
	if e.downstream.Version() == message.HTTP2 && reset.ResetByPeer && !reset.ConnLost {
		er = endReasonClientReset
	}
	e.recordReason(er.responseFlag, er.responseCodeDetails)
}

// recordReason adds the response flag to the telemetry record, and sets the
// response code details unless details is empty.
func (e *exchange) recordReason(flag telemetry.Flag, details string) {
	e.fwd.rec.Flags.Set(flag)
	if details != "" {
		e.fwd.rec.ResponseCodeDetails = details
	}
}
