package exchange

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// What becomes of a request is decided in this file: the status of an answer of our own, the response flag and the details for logs, the cause for the log of
// failures, and whether another attempt is made first.

// ending is a way in which a request, or one attempt of it, ends without the whole answer of an endpoint. What filters deny is theirs.
// nil is none.
type endReason struct {
	status      int
	flag        telemetry.Flag
	details     string
	body        string         // the answer's body
	cause       failures.Cause // for the log of failures
	explanation string         // what that log says beside it; of a timeout the setting
	class       endClass
	retryOn     route.RetryOn // another attempt follows if the policy has one of these
}

// kind is what endings have in common.
type endClass uint8

const (
	classTimeout  endClass = 1 << iota // a timer has ended the request, or an attempt
	classPerTry                        // … that of a single attempt, after which another may follow
	classStream                        // … that of the stream as a whole, whoever is waited for
	classEndpoint                      // it says something of the attempt's endpoint
)

// anyReset are the words of retry policies that are for every attempt without an answer (Envoy: wouldRetryFromReset).
const retryOnAnyReset = route.Retry5xx | route.RetryGatewayError | route.RetryReset

// These are the endings: the answer's status, the response flag and the response code details are Envoy's, save config_refused and
// filter_error, which it has not. "{}" stands for the reason of a reset, which is in the next column; see ending.reset. A status of
// 0 is the configuration's, and 408 is 504 when the client's request has come whole.
var (
	// Timeouts.
	perTryTimeout = newEndReason(504, "UT", "upstream_per_try_timeout", "upstream request timeout",
		failures.TryTimeout, "perTryTimeout", classTimeout|classPerTry, retryOnAnyReset)
	perTryIdleTimeout = newEndReason(504, "UT", "upstream_per_try_idle_timeout", "upstream request timeout",
		failures.IdleTimeout, "per_try_idle_timeout", classTimeout|classPerTry, retryOnAnyReset)
	routeTimeout = newEndReason(504, "UT", "response_timeout", "upstream request timeout",
		failures.RouteTimeout, "timeout", classTimeout, 0)
	streamIdleTimeout = newEndReason(408, "SI", "stream_idle_timeout", "stream timeout", failures.IdleTimeout,
		"stream_idle_timeout", classTimeout|classStream, 0)
	maxStreamDuration = newEndReason(408, "", "max_duration_timeout", "downstream duration timeout",
		failures.DurationLimit, "max_stream_duration", classTimeout|classStream, 0)
	upstreamMaxStreamDuration = newEndReason(408, "UMSDR", "upstream_max_stream_duration_reached",
		"upstream max stream duration reached", failures.DurationLimit, "max_stream_duration",
		classTimeout|classStream, 0)
	requestTimeout = newEndReason(408, "", "request_overall_timeout", "request timeout", failures.SlowClient,
		"request_timeout", classTimeout|classStream, 0)
	// interrupted: a filter has ended the request.
	filterTimeout = newEndReason(504, "UT", "filter_timeout", "upstream request timeout", failures.RouteTimeout,
		"a timeout set by an extension", classTimeout|classStream, 0)

	// withdrawn means that a push ended the request. See recheck.go.
	configChanged = newEndReason(503, "", "configuration_changed", "", failures.DurationLimit,
		recheck.DrainSetting, 0, 0)

	// What happens to an attempt before the answer's head has come. The client gets this if there is no other attempt.
	connectFailure = newEndReason(503, "UF", "{}", "remote connection failure", failures.EndpointUnreachable, "",
		classEndpoint, retryOnAnyReset|route.RetryConnectFailure|route.RetryResetBeforeRequest)
	connectTimeout = newEndReason(503, "UF", "{}", "connection timeout", failures.EndpointUnreachable, "",
		classEndpoint, retryOnAnyReset|route.RetryConnectFailure|route.RetryResetBeforeRequest)
	refusedStream = newEndReason(503, "UR", "{}", "remote refused stream reset", failures.EndpointReset, "",
		classEndpoint, retryOnAnyReset|route.RetryRefusedStream)
	remoteReset = newEndReason(503, "UR", "{}", "remote reset", failures.EndpointReset, "", classEndpoint,
		retryOnAnyReset)
	localReset = newEndReason(503, "LR", "{}", "local reset", failures.EndpointReset, "", classEndpoint,
		retryOnAnyReset)
	connTerminated = newEndReason(503, "UC", "{}", "connection termination", failures.EndpointReset, "",
		classEndpoint, retryOnAnyReset)
	protocolError = newEndReason(502, "UPE", "{}", "protocol error", failures.BadAnswer, "", classEndpoint,
		retryOnAnyReset)
	unsendableRequest = newEndReason(503, "LR", "{}", "local reset", failures.BadRequest, "", 0, 0)
	// unwanted: an answer that the retry policy does not want; the client gets it if there is no other attempt.
	retriableResponse = newEndReason(0, "", "", "", failures.Unknown, "", 0, 0)
	// given: the client gave up, or broke the rules in its body: the endpoint has nothing to do with it.
	downstreamAborted = newEndReason(503, "", "{}", "local reset", failures.EndpointReset, "", 0, 0)

	// There is no attempt.
	noHealthyUpstream = newEndReason(503, "UH", "no_healthy_upstream", "no healthy upstream",
		failures.NoEndpoints, "", 0, 0)
	dnsOverflow = newEndReason(503, "UO", "dns_cache_overflow", "DNS cache overflow",
		failures.NameNotFound, "", 0, 0)
	dnsFailure = newEndReason(503, "DF", "dns_resolution_failure", "DNS resolution failure",
		failures.NameNotFound, "", 0, 0)
	poolOverflow              = newEndReason(503, "UO", "{}", "overflow", failures.CircuitBreaker, "", 0, 0)
	unconditionalDropOverload = newEndReason(503, "UDO", "unconditional_drop_overload", "unconditional drop overload",
		failures.Dropped, "", 0, 0)
	dropOverload = newEndReason(503, "DO", "drop_overload", "drop overload", failures.Dropped, "", 0, 0)

	// There is no place for the request to go to.
	noRoute   = newEndReason(404, "NR", "route_not_found", "", failures.NoRoute, "", 0, 0)
	noCluster = newEndReason(0, "NC", "cluster_not_found", "", failures.NoDestination, "", 0, 0)
	noService = newEndReason(503, "UF", "upstream_reset_before_response_started{remote_connection_failure}", "",
		failures.NoService, "", 0, 0)
	redirectResponse  = newEndReason(0, "", "direct_response", "", failures.Unknown, "", 0, 0)
	directResponse    = newEndReason(0, "", "direct_response", "", failures.ConfiguredAnswer, "", 0, 0)
	unsupportedConfig = newEndReason(500, "NFCF", "config_refused",
		"the waypoint does not support the configuration for this request; see its log and /census",
		failures.RefusedConfig, "", 0, 0)

	// The request is not one that is taken.
	requestHeadersTimeout = newEndReason(408, "", "request_header_timeout", "request header timeout",
		failures.SlowClient, "", 0, 0)
	missingHost = newEndReason(400, "", "missing_host_header", "", failures.BadRequest,
		"the Host header is missing", 0, 0)
	badAuthority = newEndReason(400, "DPE", "invalid_authority", "", failures.BadRequest,
		"the authority is not a valid host[:port]", 0, 0)
	missingPath = newEndReason(404, "", "missing_path_rejected", "", failures.BadRequest,
		"the path is missing", 0, 0)
	relativePath = newEndReason(404, "", "absolute_path_rejected", "", failures.BadRequest,
		"the path does not start with /", 0, 0)
	badPath = newEndReason(400, "", "path_normalization_failed", "", failures.BadRequest,
		"the path contains invalid characters or escaped slashes", 0, 0)
	escapedSlashRedirect = newEndReason(307, "", "path_normalization_failed", "", failures.Unknown, "", 0, 0)
	upgradeRejected      = newEndReason(403, "", "upgrade_failed", "", failures.UpgradeRefused, "", 0, 0)
	noClientIP           = newEndReason(0, "", "rejecting_because_detection_failed", "", failures.BadRequest,
		"the header with the client's address is missing or invalid", 0, 0)
	strictHeaderCheckFailed = newEndReason(400, "IH", "request_headers_failed_strict_check", "",
		failures.BadRequest, "", 0, 0)
	overloaded  = newEndReason(503, "OM", "overload", "overload", failures.Overload, "", 0, 0)
	filterError = newEndReason(500, "", "filter_error", "", failures.FilterFailed, "", 0, 0)

	// The client gave up. Nobody gets an answer.
	clientReset        = newEndReason(0, "DR", "http2.remote_reset", "", failures.NoAnswer, "", 0, 0)
	clientDisconnected = newEndReason(0, "DC", "downstream_remote_disconnect", "", failures.NoAnswer, "", 0, 0)
)

// endings are all rows of the table.
var allEndReasons []*endReason

// row makes an ending. flag is the short name of its response flag.
func newEndReason(
	status int, flag, details, text string, cause failures.Cause, explanation string, kind endClass,
	retry route.RetryOn,
) *endReason {
	f, err := telemetry.ParseFlag(flag)
	if err != nil && flag != "" {
		panic(err)
	}
	k := &endReason{status, f, details, text, cause, explanation, kind, retry}
	allEndReasons = append(allEndReasons, k)
	return k
}

func (k *endReason) hasClass(class endClass) bool { return k != nil && k.class&class != 0 }

// reply is the answer that the client gets.
func (k *endReason) reply() filter.Reply {
	if k.details == "{}" {
		return k.resetReply("", false)
	}
	a := filter.Reply{Status: k.status, Flag: k.flag, Details: k.details, Body: k.body, Cause: k.cause}
	if !k.hasClass(classTimeout) {
		a.Reason = k.explanation
	}
	return a
}

// because is reply with words of somebody else for the log of failures.
func (k *endReason) replyWithReason(reason string) filter.Reply {
	r := k.reply()
	r.Reason = reason
	return r
}

// reset is the answer for an attempt that was reset. transport is the error of its connection, if there was one; retried: others came before it.
func (k *endReason) resetReply(transport string, retried bool) filter.Reply {
	reported, details := "reset reason: ", k.body
	if retried {
		reported = "retried and the latest reset reason: "
	}
	if transport != "" {
		details += "|" + transport
	}
	return filter.Reply{
		Status: k.status, Flag: k.flag, Cause: k.cause, Details: resetDetails("before", details),
		Body: "upstream connect error or disconnect/reset before headers. " + reported + k.body,
	}
}

// late are the details of an attempt that was reset when its answer had begun.
func (k *endReason) lateResetDetails() string {
	if k.details != "{}" {
		return k.details
	}
	return resetDetails("after", k.body)
}

func resetDetails(when, reason string) string {
	return "upstream_reset_" + when + "_response_started{" + strings.ReplaceAll(reason, " ", "_") + "}"
}

// malformed is the answer to a head or a body that breaks the rules of its protocol. The codec knows which.
func (e *exchange) malformedReply(m *message.MalformedError) filter.Reply {
	e.env.Stats.Malformed.Add(1)
	r := filter.Reply{Status: m.Status, Body: http.StatusText(m.Status), Details: m.Details,
		Flag:  telemetry.FlagDownstreamProtocolError,
		Cause: failures.BadRequest, Reason: m.Reason}
	if m.Status == http.StatusNotFound {
		r.Body = ""
	}
	if m.Details == missingHost.details { // Envoy's connection manager finds that out, not its codec
		r.Body, r.Flag = "", telemetry.FlagNone
	}
	if m.Status == http.StatusServiceUnavailable { // the head is well, and there is no memory for it
		r.Flag, r.Cause = overloaded.flag, failures.Overload
	}
	return r
}

// tooLate is the answer for a timeout.
func (e *exchange) timeoutReply(k *endReason) filter.Reply {
	e.ensureCold().expiredTimeout = k
	r := k.reply()
	if k.hasClass(classStream) && k != requestTimeout && e.requestDuration() > 0 {
		r.Status = http.StatusGatewayTimeout // the backend is what is waited for
	}
	return r
}

// failure is an attempt that gave no answer for the client.
type attemptFailure struct {
	*endReason
	transportReason string // the connection's error, as logs have it

	staleConn    bool          // a kept connection ended before a byte of the answer
	notSent      bool          // the connection took no more requests when the head was to go out: nobody has seen any of it
	unresponsive bool          // the endpoint was found silent while the request waited for a connection, and there are others
	host         *cluster.Host // that could not be connected to, or gave no answer
	err          error         // what was wrong with the connection, or the answer
	poolLimit    string        // of the connection pool, which was reached
}

// again tells whether another attempt follows a failure, and waits as long as the policy says before it.
//
// Beyond Envoy's rules there is one: a kept connection on which the backend closed while the request was on its way
// (RFC 9112, 9.3.1). If the method is idempotent and no byte of an answer came, the request is sent again, once, without
// counting as a retry; Envoy answers 503. The same goes for a request of any method whose connection was told to take no more before the
// head went out: in Envoy, which picks a connection and writes to it in one step, that cannot happen.
func (e *exchange) waitForRetry(f *attemptFailure) bool {
	s := &e.retry
	switch {
	case f.endReason == retriableResponse: // decided when the answer was there
	case e.hasClientAborted() || e.headersSent || !e.body.canReplay():
		return false
	case (f.notSent || f.staleConn && isIdempotent(e.req.Method) && !s.requestExcluded) && !s.resent:
		s.resent = true
		e.env.Stats.Retries.Add(1)
		return true
	case s.retryOn&f.retryOn == 0 || !e.acquireRetry():
		return false
	}
	e.env.Stats.Retries.Add(1)
	e.Wait(s.nextBackoff(e.attemptIndex))
	e.invalidateClock()
	if expired := e.expiredReason(); expired != nil { // which is then what the request failed of
		f.endReason = expired
		return false
	}
	return !e.hasClientAborted()
}

// mayRetry tells whether the policy's number of retries, and the cluster's circuit breaker, allow one more. What the latter gives is given back when that attempt
// ends; see proxy.
func (e *exchange) acquireRetry() bool {
	s := &e.retry
	switch {
	case e.attemptIndex < s.maxRetries && e.cluster.TryBeginRetry():
		s.holdsRetrySlot = true
		return true
	case e.attemptIndex < s.maxRetries:
		e.rec.Flags.Set(telemetry.FlagUpstreamOverflow)
	case s.maxRetries > 0:
		e.rec.Flags.Set(telemetry.FlagUpstreamRetryLimitExceeded)
	}
	return false
}

// triesAgain tells whether another attempt follows an endpoint's answer.
func (e *exchange) shouldRetryResponse(h *message.Head) bool {
	s := &e.retry
	return s.retryOn != 0 && s.isRetriableResponse(h) && (e.attemptIndex >= s.maxRetries || e.body.canReplay()) &&
		e.acquireRetry()
}

// wantsAnswer tells whether an answer may be tried again (Envoy: wouldRetryFromHeaders). gRPC statuses count when they are in
// the head, that is in an answer that consists of trailers only.
func (s *retryState) isRetriableResponse(h *message.Head) bool {
	if h.Fields.Has(header.XEnvoyOverloaded) {
		return false
	}
	if h.Fields.Has(header.XEnvoyRateLimited) {
		return s.retryOn&route.RetryEnvoyRatelimited != 0
	}
	st := h.Status
	switch {
	case s.retryOn&route.Retry5xx != 0 && st >= 500 && st < 600,
		s.retryOn&route.RetryGatewayError != 0 && (st == 502 || st == 503 || st == 504),
		s.retryOn&route.RetryRetriable4xx != 0 && st == http.StatusConflict,
		s.retryOn&route.RetryRetriableStatusCodes != 0 && slices.Contains(s.policy.Statuses, st):
		return true
	}
	if s.retryOn&route.RetryRetriableHeaders != 0 &&
		slices.ContainsFunc(s.policy.RetriableHeaders, func(m route.HeaderMatch) bool { return m.Match(h) }) {
		return true
	}
	status := h.Fields.Value(header.GRPCStatus)
	return status != "" && s.retryOn&retryOnByGRPCStatus[status] != 0
}

// grpcRetries are the words of retry policies for statuses of gRPC.
var retryOnByGRPCStatus = map[string]route.RetryOn{
	"1":  route.RetryGRPCCancelled,
	"4":  route.RetryGRPCDeadlineExceeded,
	"8":  route.RetryGRPCResourceExhausted,
	"13": route.RetryGRPCInternal,
	"14": route.RetryGRPCUnavailable,
}

func isIdempotent(method string) bool {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return true
	}
	return false
}

// giveUp answers for the last attempt.
func (e *exchange) replyWithFailure(f *attemptFailure) {
	if e.hasClientAborted() {
		return // recorded by finish
	}
	if r := e.body.errorReply.Load(); r != nil { // the client's fault, not the endpoint's
		e.sendLocalReply(*r)
		return
	}
	t := e.ensureCold()
	t.host, t.err, t.poolLimit = f.host, f.err, f.poolLimit
	t.reusedConnection = f.staleConn && !e.retry.resent // two in a row are not a race
	var r filter.Reply
	switch {
	case f.endReason == configChanged:
		e.abortForConfigChange()
		return
	case f.hasClass(classTimeout):
		r = e.timeoutReply(f.endReason)
	case f.details == "{}":
		r = f.resetReply(f.transportReason, e.attemptIndex > 0)
	default:
		r = f.reply()
	}
	if f.endReason == poolOverflow {
		r.Headers = []string{"x-envoy-overloaded", "true"}
	}
	e.rec.UpstreamTransportFailureReason = f.transportReason
	e.sendLocalReply(r)
}

// cutOff is a response that ended before its end: the client must see that, so its stream is reset.
func (e *exchange) abortResponse(err error) {
	if e.hasClientAborted() {
		// One that asked for the connection to be closed leaves as soon as it has counted the last byte, which may be before we
		// have seen the end ourselves. That is an answer like any other.
		e.responseComplete = e.sentFullContentLength()
		return
	}
	switch reason := e.classifyStreamError(err).endReason; {
	case reason == configChanged:
		e.recordConfigChange()
	case !reason.hasClass(classTimeout) && reason != downstreamAborted && e.answer.failedLocally(err):
		e.recordBodyFilterError(err)
	default:
		t := e.ensureCold()
		t.cause = failures.CutOff
		if reason.hasClass(classTimeout) {
			t.cause, t.expiredTimeout = reason.cause, reason
		}
		if reason == connTerminated && e.lease.Stream.Version() != message.HTTP2 {
			reason = protocolError // HTTP/1.1 says how a body ends, and it did not
		}
		e.recordOutcome(reason.flag, reason.lateResetDetails())
	}
	e.lease.Stream.Reset(message.Cancel)
	e.downstream.Reset(message.InternalError)
}

// noteNotPassed notes why the body of an answer has not come through the filters.
func (e *exchange) recordBodyFilterError(err error) {
	r := filterError.replyWithReason("a filter failed to process the response body: " + err.Error())
	if errors.Is(err, errNoMemory) {
		r = overloaded.reply()
	} else if reported, ok := errors.AsType[*filter.Reply](err); ok {
		r = filter.Reply{
			Flag: reported.Flag, Details: cmp.Or(reported.Details, r.Details), Cause: cmp.Or(reported.Cause, r.Cause),
			Reason: reported.Reason,
		}
	}
	e.recordOutcome(r.Flag, r.Details)
	t := e.ensureCold()
	t.cause, t.reason = r.Cause, r.Reason
}

// left notes that the client has gone before it had its answer.
func (e *exchange) recordDownstreamReset() {
	e.env.Stats.DownstreamReset.Add(1)
	k := clientDisconnected
	if reason := e.downstreamReset.Load(); e.downstream.Version() == message.HTTP2 && reason.Remote &&
		!reason.ConnLost {
		k = clientReset
	}
	e.recordOutcome(k.flag, k.details)
}

// note tells the record how the request has ended.
func (e *exchange) recordOutcome(flag telemetry.Flag, details string) {
	e.rec.Flags.Set(flag)
	if details != "" {
		e.rec.ResponseCodeDetails = details
	}
}
