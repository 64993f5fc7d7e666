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
type ending struct {
	status  int
	flag    telemetry.Flag
	details string
	text    string         // the answer's body
	cause   failures.Cause // for the log of failures
	more    string         // what that log says beside it; of a timeout the setting
	kind    kind
	retry   route.RetryOn // another attempt follows if the policy has one of these
}

// kind is what endings have in common.
type kind uint8

const (
	timeout    kind = 1 << iota // a timer has ended the request, or an attempt
	ofTry                       // … that of a single attempt, after which another may follow
	ofStream                    // … that of the stream as a whole, whoever is waited for
	ofEndpoint                  // it says something of the attempt's endpoint
)

// anyReset are the words of retry policies that are for every attempt without an answer (Envoy: wouldRetryFromReset).
const anyReset = route.Retry5xx | route.RetryGatewayError | route.RetryReset

// These are the endings: the answer's status, the response flag and the response code details are Envoy's, save config_refused and
// filter_error, which it has not. "{}" stands for the reason of a reset, which is in the next column; see ending.reset. A status of
// 0 is the configuration's, and 408 is 504 when the client's request has come whole.
var (
	// Timeouts.
	tryTimeout       = row(504, "UT", "upstream_per_try_timeout", "upstream request timeout", failures.TryTimeout, "perTryTimeout", timeout|ofTry, anyReset)
	tryIdle          = row(504, "UT", "upstream_per_try_idle_timeout", "upstream request timeout", failures.IdleTimeout, "per_try_idle_timeout", timeout|ofTry, anyReset)
	routeTimeout     = row(504, "UT", "response_timeout", "upstream request timeout", failures.RouteTimeout, "timeout", timeout, 0)
	streamIdle       = row(408, "SI", "stream_idle_timeout", "stream timeout", failures.IdleTimeout, "stream_idle_timeout", timeout|ofStream, 0)
	streamDuration   = row(408, "", "max_duration_timeout", "downstream duration timeout", failures.DurationLimit, "max_stream_duration", timeout|ofStream, 0)
	upstreamDuration = row(408, "UMSDR", "upstream_max_stream_duration_reached", "upstream max stream duration reached", failures.DurationLimit, "max_stream_duration", timeout|ofStream, 0)
	requestSlow      = row(408, "", "request_overall_timeout", "request timeout", failures.SlowClient, "request_timeout", timeout|ofStream, 0)
	// interrupted: a filter has ended the request.
	interrupted = row(504, "UT", "filter_timeout", "upstream request timeout", failures.RouteTimeout, "a timeout set by an extension", timeout|ofStream, 0)

	// withdrawn means that a push ended the request. See recheck.go.
	withdrawn = row(503, "", "configuration_changed", "", failures.DurationLimit, recheck.DrainSetting, 0, 0)

	// What happens to an attempt before the answer's head has come. The client gets this if there is no other attempt.
	cannotConnect  = row(503, "UF", "{}", "remote connection failure", failures.EndpointUnreachable, "", ofEndpoint, anyReset|route.RetryConnectFailure|route.RetryResetBeforeRequest)
	connectTimeout = row(503, "UF", "{}", "connection timeout", failures.EndpointUnreachable, "", ofEndpoint, anyReset|route.RetryConnectFailure|route.RetryResetBeforeRequest)
	refusedStream  = row(503, "UR", "{}", "remote refused stream reset", failures.EndpointReset, "", ofEndpoint, anyReset|route.RetryRefusedStream)
	remoteReset    = row(503, "UR", "{}", "remote reset", failures.EndpointReset, "", ofEndpoint, anyReset)
	localReset     = row(503, "LR", "{}", "local reset", failures.EndpointReset, "", ofEndpoint, anyReset)
	terminated     = row(503, "UC", "{}", "connection termination", failures.EndpointReset, "", ofEndpoint, anyReset)
	protocolError  = row(502, "UPE", "{}", "protocol error", failures.BadAnswer, "", ofEndpoint, anyReset)
	unsendable     = row(503, "LR", "{}", "local reset", failures.BadRequest, "", 0, 0)
	// unwanted: an answer that the retry policy does not want; the client gets it if there is no other attempt.
	unwanted = row(0, "", "", "", failures.Unknown, "", 0, 0)
	// given: the client gave up, or broke the rules in its body: the endpoint has nothing to do with it.
	given = row(503, "", "{}", "local reset", failures.EndpointReset, "", 0, 0)

	// There is no attempt.
	noEndpoint  = row(503, "UH", "no_healthy_upstream", "no healthy upstream", failures.NoEndpoints, "", 0, 0)
	dnsOverflow = row(503, "UO", "dns_cache_overflow", "DNS cache overflow", failures.NameNotFound, "", 0, 0)
	dnsFailure  = row(503, "DF", "dns_resolution_failure", "DNS resolution failure", failures.NameNotFound, "", 0, 0)
	overflow    = row(503, "UO", "{}", "overflow", failures.CircuitBreaker, "", 0, 0)
	dropAll     = row(503, "UDO", "unconditional_drop_overload", "unconditional drop overload", failures.Dropped, "", 0, 0)
	dropSome    = row(503, "DO", "drop_overload", "drop overload", failures.Dropped, "", 0, 0)

	// There is no place for the request to go to.
	noRoute       = row(404, "NR", "route_not_found", "", failures.NoRoute, "", 0, 0)
	noCluster     = row(0, "NC", "cluster_not_found", "", failures.NoDestination, "", 0, 0)
	noService     = row(503, "UF", "upstream_reset_before_response_started{remote_connection_failure}", "", failures.NoService, "", 0, 0)
	redirected    = row(0, "", "direct_response", "", failures.Unknown, "", 0, 0)
	configured    = row(0, "", "direct_response", "", failures.ConfiguredAnswer, "", 0, 0)
	refusedConfig = row(500, "NFCF", "config_refused", "the waypoint does not support the configuration for this request; see its log and /census", failures.RefusedConfig, "", 0, 0)

	// The request is not one that is taken.
	headSlow       = row(408, "", "request_header_timeout", "request header timeout", failures.SlowClient, "", 0, 0)
	noHost         = row(400, "", "missing_host_header", "", failures.BadRequest, "the Host header is missing", 0, 0)
	badAuthority   = row(400, "DPE", "invalid_authority", "", failures.BadRequest, "the authority is not a valid host[:port]", 0, 0)
	noPath         = row(404, "", "missing_path_rejected", "", failures.BadRequest, "the path is missing", 0, 0)
	relativePath   = row(404, "", "absolute_path_rejected", "", failures.BadRequest, "the path does not start with /", 0, 0)
	badPath        = row(400, "", "path_normalization_failed", "", failures.BadRequest, "the path contains invalid characters or escaped slashes", 0, 0)
	escapedPath    = row(307, "", "path_normalization_failed", "", failures.Unknown, "", 0, 0)
	upgradeRefused = row(403, "", "upgrade_failed", "", failures.UpgradeRefused, "", 0, 0)
	noClientIP     = row(0, "", "rejecting_because_detection_failed", "", failures.BadRequest,
		"the header with the client's address is missing or invalid", 0, 0)
	strictHeader = row(400, "IH", "request_headers_failed_strict_check", "", failures.BadRequest, "", 0, 0)
	overloaded   = row(503, "OM", "overload", "overload", failures.Overload, "", 0, 0)
	brokenFilter = row(500, "", "filter_error", "", failures.FilterFailed, "", 0, 0)

	// The client gave up. Nobody gets an answer.
	clientReset = row(0, "DR", "http2.remote_reset", "", failures.NoAnswer, "", 0, 0)
	clientLeft  = row(0, "DC", "downstream_remote_disconnect", "", failures.NoAnswer, "", 0, 0)
)

// endings are all rows of the table.
var endings []*ending

// row makes an ending. flag is the short name of its response flag.
func row(status int, flag, details, text string, cause failures.Cause, more string, kind kind, retry route.RetryOn) *ending {
	f, err := telemetry.ParseFlag(flag)
	if err != nil && flag != "" {
		panic(err)
	}
	k := &ending{status, f, details, text, cause, more, kind, retry}
	endings = append(endings, k)
	return k
}

func (k *ending) is(what kind) bool { return k != nil && k.kind&what != 0 }

// reply is the answer that the client gets.
func (k *ending) reply() filter.Reply {
	if k.details == "{}" {
		return k.reset("", false)
	}
	a := filter.Reply{Status: k.status, Flag: k.flag, Details: k.details, Body: k.text, Cause: k.cause}
	if !k.is(timeout) {
		a.Why = k.more
	}
	return a
}

// because is reply with words of somebody else for the log of failures.
func (k *ending) because(why string) filter.Reply {
	r := k.reply()
	r.Why = why
	return r
}

// reset is the answer for an attempt that was reset. transport is the error of its connection, if there was one; retried: others came before it.
func (k *ending) reset(transport string, retried bool) filter.Reply {
	said, details := "reset reason: ", k.text
	if retried {
		said = "retried and the latest reset reason: "
	}
	if transport != "" {
		details += "|" + transport
	}
	return filter.Reply{
		Status: k.status, Flag: k.flag, Cause: k.cause, Details: resetDetails("before", details),
		Body: "upstream connect error or disconnect/reset before headers. " + said + k.text,
	}
}

// late are the details of an attempt that was reset when its answer had begun.
func (k *ending) late() string {
	if k.details != "{}" {
		return k.details
	}
	return resetDetails("after", k.text)
}

func resetDetails(when, reason string) string {
	return "upstream_reset_" + when + "_response_started{" + strings.ReplaceAll(reason, " ", "_") + "}"
}

// malformed is the answer to a head or a body that breaks the rules of its protocol. The codec knows which.
func (e *exchange) malformed(m *message.Malformed) filter.Reply {
	e.env.Stats.Malformed.Add(1)
	r := filter.Reply{Status: m.Status, Body: http.StatusText(m.Status), Details: m.Details, Flag: telemetry.FlagDownstreamProtocolError,
		Cause: failures.BadRequest, Why: m.Reason}
	if m.Status == http.StatusNotFound {
		r.Body = ""
	}
	if m.Details == noHost.details { // Envoy's connection manager finds that out, not its codec
		r.Body, r.Flag = "", telemetry.FlagNone
	}
	if m.Status == http.StatusServiceUnavailable { // the head is well, and there is no memory for it
		r.Flag, r.Cause = overloaded.flag, failures.Overload
	}
	return r
}

// tooLate is the answer for a timeout.
func (e *exchange) tooLate(k *ending) filter.Reply {
	e.more().timeout = k
	r := k.reply()
	if k.is(ofStream) && k != requestSlow && e.sentAfter() > 0 {
		r.Status = http.StatusGatewayTimeout // the backend is what is waited for
	}
	return r
}

// failure is an attempt that gave no answer for the client.
type failure struct {
	*ending
	transport string // the connection's error, as logs have it

	stale  bool          // a kept connection ended before a byte of the answer
	unsent bool          // the connection took no more requests when the head was to go out: nobody has seen any of it
	silent bool          // the endpoint was found silent while the request waited for a connection, and there are others
	host   *cluster.Host // that could not be connected to, or gave no answer
	err    error         // what was wrong with the connection, or the answer
	limit  string        // of the connection pool, which was reached
}

// again tells whether another attempt follows a failure, and waits as long as the policy says before it.
//
// Beyond Envoy's rules there is one: a kept connection on which the backend closed while the request was on its way
// (RFC 9112, 9.3.1). If the method is idempotent and no byte of an answer came, the request is sent again, once, without
// counting as a retry; Envoy answers 503. The same goes for a request of any method whose connection was told to take no more before the
// head went out: in Envoy, which picks a connection and writes to it in one step, that cannot happen.
func (e *exchange) again(f *failure) bool {
	s := &e.retry
	switch {
	case f.ending == unwanted: // decided when the answer was there
	case e.clientGone() || e.headSent || !e.body.replayable():
		return false
	case (f.unsent || f.stale && idempotent(e.req.Method) && !s.excluded) && !s.sentAgain:
		s.sentAgain = true
		e.env.Stats.Retries.Add(1)
		return true
	case s.on&f.retry == 0 || !e.mayRetry():
		return false
	}
	e.env.Stats.Retries.Add(1)
	e.Wait(s.pause(e.number))
	e.waited()
	if passed := e.timedOut(); passed != nil { // which is then what the request failed of
		f.ending = passed
		return false
	}
	return !e.clientGone()
}

// mayRetry tells whether the policy's number of retries, and the cluster's circuit breaker, allow one more. What the latter gives is given back when that attempt
// ends; see proxy.
func (e *exchange) mayRetry() bool {
	s := &e.retry
	switch {
	case e.number < s.max && e.cluster.TryRetry():
		s.granted = true
		return true
	case e.number < s.max:
		e.rec.Flags.Set(telemetry.FlagUpstreamOverflow)
	case s.max > 0:
		e.rec.Flags.Set(telemetry.FlagUpstreamRetryLimitExceeded)
	}
	return false
}

// triesAgain tells whether another attempt follows an endpoint's answer.
func (e *exchange) triesAgain(h *message.Head) bool {
	s := &e.retry
	return s.on != 0 && s.wantsAnswer(h) && (e.number >= s.max || e.body.replayable()) && e.mayRetry()
}

// wantsAnswer tells whether an answer may be tried again (Envoy: wouldRetryFromHeaders). gRPC statuses count when they are in
// the head, that is in an answer that consists of trailers only.
func (s *retries) wantsAnswer(h *message.Head) bool {
	if h.Fields.Has(header.XEnvoyOverloaded) {
		return false
	}
	if h.Fields.Has(header.XEnvoyRateLimited) {
		return s.on&route.RetryEnvoyRatelimited != 0
	}
	st := h.Status
	switch {
	case s.on&route.Retry5xx != 0 && st >= 500 && st < 600,
		s.on&route.RetryGatewayError != 0 && (st == 502 || st == 503 || st == 504),
		s.on&route.RetryRetriable4xx != 0 && st == http.StatusConflict,
		s.on&route.RetryRetriableStatusCodes != 0 && slices.Contains(s.policy.Statuses, st):
		return true
	}
	if s.on&route.RetryRetriableHeaders != 0 && slices.ContainsFunc(s.policy.RetriableHeaders, func(m route.HeaderMatch) bool { return m.Match(h) }) {
		return true
	}
	status := h.Fields.Value(header.GRPCStatus)
	return status != "" && s.on&grpcRetries[status] != 0
}

// grpcRetries are the words of retry policies for statuses of gRPC.
var grpcRetries = map[string]route.RetryOn{
	"1":  route.RetryGRPCCancelled,
	"4":  route.RetryGRPCDeadlineExceeded,
	"8":  route.RetryGRPCResourceExhausted,
	"13": route.RetryGRPCInternal,
	"14": route.RetryGRPCUnavailable,
}

func idempotent(method string) bool {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return true
	}
	return false
}

// giveUp answers for the last attempt.
func (e *exchange) giveUp(f *failure) {
	if e.clientGone() {
		return // recorded by finish
	}
	if r := e.body.broken.Load(); r != nil { // the client's fault, not the endpoint's
		e.reply(*r)
		return
	}
	t := e.more()
	t.host, t.err, t.limit = f.host, f.err, f.limit
	t.reusedConnection = f.stale && !e.retry.sentAgain // two in a row are not a race
	var r filter.Reply
	switch {
	case f.ending == withdrawn:
		e.withdraw()
		return
	case f.is(timeout):
		r = e.tooLate(f.ending)
	case f.details == "{}":
		r = f.reset(f.transport, e.number > 0)
	default:
		r = f.reply()
	}
	if f.ending == overflow {
		r.Headers = []string{"x-envoy-overloaded", "true"}
	}
	e.rec.UpstreamTransportFailureReason = f.transport
	e.reply(r)
}

// cutOff is a response that ended before its end: the client must see that, so its stream is reset.
func (e *exchange) cutOff(err error) {
	if e.clientGone() {
		// One that asked for the connection to be closed leaves as soon as it has counted the last byte, which may be before we
		// have seen the end ourselves. That is an answer like any other.
		e.ended = e.sentAllAnnounced()
		return
	}
	switch why := e.cut(err).ending; {
	case why == withdrawn:
		e.noteWithdrawn()
	case !why.is(timeout) && why != given && e.answer.endedHere(err):
		e.noteNotPassed(err)
	default:
		t := e.more()
		t.cause = failures.CutOff
		if why.is(timeout) {
			t.cause, t.timeout = why.cause, why
		}
		if why == terminated && e.lease.Stream.Version() != message.HTTP2 {
			why = protocolError // HTTP/1.1 says how a body ends, and it did not
		}
		e.note(why.flag, why.late())
	}
	e.lease.Stream.Reset(message.Cancel)
	e.down.Reset(message.InternalError)
}

// noteNotPassed notes why the body of an answer has not come through the filters.
func (e *exchange) noteNotPassed(err error) {
	r := brokenFilter.because("a filter failed to process the response body: " + err.Error())
	if errors.Is(err, errNoRoom) {
		r = overloaded.reply()
	} else if said, ok := errors.AsType[*filter.Reply](err); ok {
		r = filter.Reply{Flag: said.Flag, Details: cmp.Or(said.Details, r.Details), Cause: cmp.Or(said.Cause, r.Cause), Why: said.Why}
	}
	e.note(r.Flag, r.Details)
	t := e.more()
	t.cause, t.said = r.Cause, r.Why
}

// left notes that the client has gone before it had its answer.
func (e *exchange) left() {
	e.env.Stats.DownstreamReset.Add(1)
	k := clientLeft
	if why := e.gone.Load(); e.down.Version() == message.HTTP2 && why.Remote && !why.Lost {
		k = clientReset
	}
	e.note(k.flag, k.details)
}

// note tells the record how the request has ended.
func (e *exchange) note(flag telemetry.Flag, details string) {
	e.rec.Flags.Set(flag)
	if details != "" {
		e.rec.ResponseCodeDetails = details
	}
}
