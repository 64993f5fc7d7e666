package exchange

import (
	"io"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// istiodDefaultRetryOn is the retry_on value of istiod's default retry policy,
// which lists no status codes.
const istiodDefaultRetryOn = "connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes"

func TestRetryOnMatchesResets(t *testing.T) {
	any := []*endReason{
		endReasonConnectFailure, endReasonConnectTimeout, endReasonRefusedStream, endReasonRemoteReset,
		endReasonLocalReset, endReasonConnTerminated, endReasonProtocolError,
		endReasonPerTryTimeout, endReasonPerTryIdleTimeout, endReasonUpstreamMaxDuration,
	}
	for on, want := range map[string][]*endReason{
		istiodDefaultRetryOn: {endReasonConnectFailure, endReasonConnectTimeout, endReasonRefusedStream}, "5xx": any,
		"gateway-error": any,
		"reset":         any, "retriable-4xx": nil, "": nil,
	} {
		s := &retryState{retryOn: route.ParseRetryOn(on), maxRetries: 2}
		for _, er := range allEndReasons {
			if got := s.retryOn&er.retryOnConditions != 0; got != slices.Contains(want, er) {
				t.Errorf("retry_on %q: retries %s (%s) = %v, want %v",
					on, er.responseCodeDetails, er.replyBody, got, !got)
			}
		}
	}
}

// TestResendOutsideRetryPolicy verifies that a request that no retry condition
// matches is sent again only if it was never sent, or if it is idempotent, hit a
// stale connection and may be retried. It is sent again only once.
func TestResendOutsideRetryPolicy(t *testing.T) {
	notSent := failure{endReason: endReasonRefusedStream, requestNotSent: true}
	stale := failure{endReason: endReasonConnTerminated, staleConn: true}
	for _, c := range []struct {
		name, method string
		f            failure
		maxRetries   uint32
		want         bool
	}{
		{"not sent, retries off", "POST", notSent, 0, true},
		{"refused", "GET", failure{endReason: endReasonRefusedStream}, 2, false},
		{"stale connection", "GET", stale, 2, true},
		{"stale connection", "POST", stale, 2, false},
		{"stale connection, retries off", "GET", stale, 0, false},
	} {
		e := &exchange{}
		e.fwd.proxy = &Proxy{}
		e.fwd.body.none = true
		e.fwd.req.Method = c.method
		e.fwd.retry.retryOn = route.RetryConnectFailure
		e.fwd.retry.maxRetries = c.maxRetries
		if got := e.waitForRetry(&c.f); got != c.want {
			t.Errorf("%s %s: waitForRetry() = %v, want %v", c.method, c.name, got, c.want)
		}
		if e.waitForRetry(&c.f) {
			t.Errorf("%s %s: second waitForRetry() = true, want false", c.method, c.name)
		}
	}
}

func TestRetryOnMatchesResponses(t *testing.T) {
	response := func(status int, fields ...string) *message.Head {
		h := &message.Head{Status: status}
		for i := 0; i < len(fields); i += 2 {
			h.Fields.Append(fields[i], fields[i+1])
		}
		return h
	}
	for _, c := range []struct {
		on       string
		statuses []int
		h        *message.Head
		want     bool
	}{
		{istiodDefaultRetryOn, nil, response(503), false},
		{istiodDefaultRetryOn, []int{503}, response(503), true},
		{istiodDefaultRetryOn, nil, response(200, "grpc-status", "14"), true},
		{istiodDefaultRetryOn, nil, response(200, "grpc-status", "1"), true},
		{istiodDefaultRetryOn, nil, response(200, "grpc-status", "4"), false},
		{istiodDefaultRetryOn, nil, response(200), false},
		{"5xx", nil, response(500), true},
		{"5xx", nil, response(499), false},
		{"5xx", nil, response(599), true},
		{"5xx", nil, response(600), false},
		{"5xx", nil, response(409), false},
		{"gateway-error", nil, response(503), true},
		{"gateway-error", nil, response(504), true},
		{"gateway-error", nil, response(505), false},
		{"reset", []int{503}, response(503), false},
		{"gateway-error", nil, response(500), false},
		{"gateway-error", nil, response(502), true},
		{"retriable-4xx", nil, response(409), true},
		{"retriable-4xx", nil, response(404), false},
		{"5xx", nil, response(503, "x-envoy-overloaded", "true"), true},
		{"5xx", nil, response(503, "x-envoy-ratelimited", "true"), false},
		{"envoy-ratelimited", nil, response(429, "x-envoy-ratelimited", "true"), true},
		{"deadline-exceeded,resource-exhausted,internal", nil, response(200, "grpc-status", "8"), true},
		{"", nil, response(503), false},
	} {
		s := &retryState{
			retryOn:    route.ParseRetryOn(c.on),
			policy:     &route.RetryPolicy{Statuses: c.statuses},
			maxRetries: 2,
		}
		if got := s.retryOn != 0 && s.isRetriableResponse(c.h); got != c.want {
			t.Errorf("retry_on %q %v: isRetriableResponse(%d %v) = %v, want %v",
				c.on, c.statuses, c.h.Status, c.h.Fields.All(), got, c.want)
		}
	}
}

func TestEffectiveTimeouts(t *testing.T) {
	for _, c := range []struct {
		name          string
		f             route.Forward
		grpc          bool
		headers       []string
		total, perTry time.Duration
	}{
		{"none, istiod's default", route.Forward{}, false, nil, 0, 0},
		{
			"the route's", route.Forward{
				Timeout: 5 * time.Second,
				Retry:   &route.RetryPolicy{PerTryTimeout: time.Second},
			}, false, nil, 5 * time.Second, time.Second,
		},
		{
			"a per-try timeout that the whole is shorter than",
			route.Forward{Timeout: time.Second, Retry: &route.RetryPolicy{PerTryTimeout: 2 * time.Second}}, false,
			nil, time.Second, 0,
		},
		{
			"… or as long as", route.Forward{
				Timeout: time.Second,
				Retry:   &route.RetryPolicy{PerTryTimeout: time.Second},
			}, false, nil, time.Second, 0,
		},
		{"the client's", route.Forward{Timeout: 5 * time.Second}, false,
			[]string{
				"x-envoy-upstream-rq-timeout-ms", "250", "x-envoy-upstream-rq-per-try-timeout-ms", "100",
			}, 250 * time.Millisecond, 100 * time.Millisecond},
		{
			"nonsense of the client", route.Forward{Timeout: 5 * time.Second}, false,
			[]string{"x-envoy-upstream-rq-timeout-ms", "-1"}, 5 * time.Second, 0,
		},
		{
			"grpc-timeout, bounded", route.Forward{UseGRPCTimeout: true, MaxGRPCTimeout: time.Second}, true,
			[]string{"grpc-timeout", "5S"}, time.Second, 0,
		},
		{
			"grpc-timeout, unbounded", route.Forward{UseGRPCTimeout: true}, true, []string{"grpc-timeout", "5S"},
			5 * time.Second, 0,
		},
		{
			"grpc-timeout of a request that is no gRPC", route.Forward{UseGRPCTimeout: true}, false,
			[]string{"grpc-timeout", "5S"}, 0, 0,
		},
	} {
		e := &exchange{}
		e.fwd.rec.GRPC = c.grpc
		for i := 0; i < len(c.headers); i += 2 {
			e.fwd.req.Fields.Append(c.headers[i], c.headers[i+1])
		}
		total, perTry := e.effectiveTimeouts(&c.f)
		if total != c.total || perTry != c.perTry {
			t.Errorf("%s: effectiveTimeouts() = %v %v, want %v %v", c.name, total, perTry, c.total, c.perTry)
		}
		for _, name := range []string{"x-envoy-upstream-rq-timeout-ms", "x-envoy-upstream-rq-per-try-timeout-ms"} {
			if _, ok := e.fwd.req.Get(name); ok {
				t.Errorf("%s: header %s was forwarded, want it removed", c.name, name)
			}
		}
	}
	for in, want := range map[string]time.Duration{
		"1H": time.Hour, "2M": 2 * time.Minute, "3S": 3 * time.Second, "4m": 4 * time.Millisecond,
		"5u": 5 * time.Microsecond, "6n": 6,
	} {
		if got, ok := parseGRPCTimeout(in); !ok || got != want {
			t.Errorf("parseGRPCTimeout(%q) = %v, %v, want %v, true", in, got, ok, want)
		}
	}
	if got, ok := parseGRPCTimeout("99999999H"); !ok || got <= 0 {
		t.Errorf(`parseGRPCTimeout("99999999H") = %v, %v, want a positive duration`, got, ok)
	}
	for _, in := range []string{"", "1", "S", "123456789S", "-1S", "1x", "+1S"} {
		if _, ok := parseGRPCTimeout(in); ok {
			t.Errorf("parseGRPCTimeout(%q) = true, want false", in)
		}
	}
}

// TestGRPCTimeoutIsCappedByRoute verifies that grpc-timeout replaces the
// route's timeout. If the header is missing, invalid or zero, the route's
// maximum applies.
func TestGRPCTimeoutIsCappedByRoute(t *testing.T) {
	for _, c := range []struct {
		header           string
		maxTimeout, want time.Duration
	}{
		{"", 0, 0}, {"", time.Minute, time.Minute}, {"soon", time.Minute, time.Minute},
		{"0S", time.Minute, time.Minute}, {"0S", 0, 0},
		{"1n", time.Minute, 1}, {"10S", time.Minute, 10 * time.Second}, {"12345678u", 0, 12345678 * time.Microsecond},
		{"2562047H", 0, 2562047 * time.Hour}, {"2562048H", 0, math.MaxInt64},
	} {
		e := &exchange{}
		e.fwd.rec.GRPC = true
		e.fwd.req.Fields.Append("grpc-timeout", c.header)
		if got, _ := e.effectiveTimeouts(&route.Forward{
			Timeout:        time.Second,
			UseGRPCTimeout: true,
			MaxGRPCTimeout: c.maxTimeout,
		}); got != c.want {
			t.Errorf("%q, up to %v: %v, want %v", c.header, c.maxTimeout, got, c.want)
		}
	}
}

// TestOversizedHeaderValuesAreIgnored verifies that a timeout header above 31
// bits and a retry count above 32 bits are ignored.
func TestOversizedHeaderValuesAreIgnored(t *testing.T) {
	for text, want := range map[string]time.Duration{"2147483647": math.MaxInt32 * time.Millisecond, "2147483648": 0} {
		e := &exchange{}
		e.fwd.req.Fields.Append("x-envoy-upstream-rq-timeout-ms", text)
		total, _ := e.effectiveTimeouts(&route.Forward{})
		e.fwd.req.Fields.Append("x-envoy-upstream-rq-per-try-timeout-ms", text)
		if _, perTry := e.effectiveTimeouts(&route.Forward{}); total != want || perTry != want {
			t.Errorf("%s: total and per-try timeout = %v, %v, want %v for both", text, total, perTry, want)
		}
	}
	for text, want := range map[string]uint32{"4294967295": math.MaxUint32, "4294967296": 3} {
		s := &retryState{}
		s.loadPolicy(&route.RetryPolicy{Conditions: route.Retry5xx, MaxRetries: 3},
			new(parseHeaderFields([]string{"x-envoy-max-retries:" + text})))
		if s.maxRetries != want {
			t.Errorf("x-envoy-max-retries %s: maxRetries = %d, want %v", text, s.maxRetries, want)
		}
	}
}

// TestRetryHeadersAreAppliedAndRemoved verifies that x-envoy-retry-on and
// x-envoy-max-retries configure retries and are not forwarded.
func TestRetryHeadersAreAppliedAndRemoved(t *testing.T) {
	e := &exchange{}
	e.fwd.req.Fields.Append("x-envoy-retry-on", "5xx")
	e.fwd.req.Fields.Append("x-envoy-max-retries", "4")
	s := &e.fwd.retry
	s.loadPolicy(nil, &e.fwd.req.Fields)
	if s.retryOn&route.Retry5xx == 0 {
		t.Errorf("retryOn = %b, want it to include Retry5xx", s.retryOn)
	}
	if s.maxRetries != 4 {
		t.Errorf("maxRetries = %d, want 4", s.maxRetries)
	}
	if e.fwd.req.Fields.Len() != 0 {
		t.Errorf("remaining headers = %v, want none", e.fwd.req.Fields.All())
	}
	s.release()
	s.loadPolicy(nil, &e.fwd.req.Fields)
	if s.retryOn != 0 || s.maxRetries > 0 {
		t.Error("retries are enabled without a policy or headers, want none")
	}
}

// TestRetryBackoffDoublesUpToMax verifies that the backoff is a random time
// below a limit that doubles with each attempt, up to the policy's maximum.
func TestRetryBackoffDoublesUpToMax(t *testing.T) {
	s := &retryState{policy: &defaultRetryPolicy}
	for attempt, limit := range map[uint32]time.Duration{
		0: 25 * time.Millisecond, 1: 50 * time.Millisecond, 3: 200 * time.Millisecond, 4: 250 * time.Millisecond,
		99: 250 * time.Millisecond,
	} {
		var longest time.Duration
		for range 1000 {
			longest = max(longest, s.nextBackoff(attempt))
		}
		if longest >= limit || longest < limit*9/10 {
			t.Errorf("after attempt %d: up to %v, want up to %v", attempt, longest, limit)
		}
	}
}

// TestRetryCountFromHeaders verifies that a retry-on header enables at least
// one retry, and that x-envoy-max-retries applies only if there is a retry
// condition.
func TestRetryCountFromHeaders(t *testing.T) {
	for _, c := range []struct {
		policy  *route.RetryPolicy
		headers string
		want    uint32
	}{
		{nil, "x-envoy-retry-on:5xx", 1},
		{nil, "x-envoy-retry-grpc-on:unavailable", 1},
		{nil, "x-envoy-max-retries:12", 0},
		{&route.RetryPolicy{Conditions: route.Retry5xx, MaxRetries: 3}, "x-envoy-retry-on:reset", 3},
		{&route.RetryPolicy{Conditions: route.Retry5xx, MaxRetries: 3}, "x-envoy-max-retries:12", 12},
		{&route.RetryPolicy{Conditions: route.Retry5xx, MaxRetries: 3}, "x-envoy-max-retries:many", 3},
	} {
		s := &retryState{}
		s.loadPolicy(c.policy, new(parseHeaderFields(strings.Fields(c.headers))))
		if s.maxRetries != c.want {
			t.Errorf("%+v: maxRetries = %d, want %v", c, s.maxRetries, c.want)
		}
	}
}

// TestClassifySendError verifies which errors from sending a request upstream
// end the attempt immediately. An error does so only if the endpoint certainly
// received nothing, as with REFUSED_STREAM.
func TestClassifySendError(t *testing.T) {
	for _, c := range []struct {
		err           error
		expired       *endReason
		clientAborted bool
		want          string
	}{
		{
			err:  &message.ResetError{Code: message.RefusedStream, ConnLost: true},
			want: "remote refused stream reset, unsent",
		},
		{err: &message.ResetError{Code: message.RefusedStream, ResetByPeer: true}, want: "remote refused stream reset"},
		{err: &message.ResetError{Code: message.Cancel, ResetByPeer: true}},
		{err: io.ErrClosedPipe, want: "local reset"},
		{err: io.ErrClosedPipe, expired: endReasonRouteTimeout},
		{err: io.ErrClosedPipe, clientAborted: true},
	} {
		fo := &forwarder{}
		if fo.lease.Stream, fo.deadlines.expired = (resetRecordingStream{}), c.expired; c.clientAborted {
			fo.deadlines.downstreamReset.Store(&message.ResetError{})
		}
		got := ""
		if f := fo.classifySendError(c.err); f != nil {
			got = f.replyBody + map[bool]string{true: ", unsent"}[f.requestNotSent]
		}
		if got != c.want {
			t.Errorf("classifySendError(%+v) = %q, want %q", c, got, c.want)
		}
	}
}

func TestFormatGRPCTimeout(t *testing.T) {
	for ms, want := range map[int64]string{
		1: "1m", 99_999_999: "99999999m", 100_000_000: "100000S", 100_000_000_000: "1666666M",
		9_000_000_000_000: "2500000H",
	} {
		if got := formatGRPCTimeout(ms); got != want {
			t.Errorf("formatGRPCTimeout(%d) = %s, want %s", ms, got, want)
		}
	}
}
