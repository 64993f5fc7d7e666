package exchange

import (
	"io"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// istiod's default policy: connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes, without codes.
const istiodDefault = "connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes"

func TestWhichResetsAreTriedAgain(t *testing.T) {
	any := []*ending{cannotConnect, connectTimeout, refusedStream, remoteReset, localReset, terminated, protocolError, tryTimeout, tryIdle}
	for on, want := range map[string][]*ending{
		istiodDefault: {cannotConnect, connectTimeout, refusedStream}, "5xx": any, "gateway-error": any, "reset": any, "retriable-4xx": nil, "": nil,
	} {
		s := &retries{on: route.ParseRetryOn(on), max: 2}
		for _, k := range endings {
			if got := s.on&k.retry != 0; got != slices.Contains(want, k) {
				t.Errorf("%q: %s %s: %v", on, k.details, k.text, got)
			}
		}
	}
}

// Without any policy only what no endpoint can have acted on is sent again, and once.
func TestSentAgainWithoutAPolicy(t *testing.T) {
	for _, c := range []struct {
		what, method string
		f            failure
		want         bool
	}{
		{"not sent", "POST", failure{ending: refusedStream, unsent: true}, true},
		{"refused", "GET", failure{ending: refusedStream}, false},
		{"a kept connection ended", "GET", failure{ending: terminated, stale: true}, true},
		{"a kept connection ended", "POST", failure{ending: terminated, stale: true}, false},
	} {
		e := &exchange{}
		e.env, e.body.none, e.req.Method = &Env{}, true, c.method
		if got := e.again(&c.f); got != c.want {
			t.Errorf("%s %s: %v", c.method, c.what, got)
		}
		if e.again(&c.f) {
			t.Errorf("%s %s: twice", c.method, c.what)
		}
	}
}

func TestWhichAnswersAreTriedAgain(t *testing.T) {
	answer := func(status int, fields ...string) *message.Head {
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
		{istiodDefault, nil, answer(503), false},
		{istiodDefault, []int{503}, answer(503), true},
		{istiodDefault, nil, answer(200, "grpc-status", "14"), true},
		{istiodDefault, nil, answer(200, "grpc-status", "1"), true},
		{istiodDefault, nil, answer(200, "grpc-status", "4"), false},
		{istiodDefault, nil, answer(200), false},
		{"5xx", nil, answer(500), true},
		{"5xx", nil, answer(499), false},
		{"5xx", nil, answer(599), true},
		{"5xx", nil, answer(600), false},
		{"5xx", nil, answer(409), false},
		{"gateway-error", nil, answer(503), true},
		{"gateway-error", nil, answer(504), true},
		{"gateway-error", nil, answer(505), false},
		{"reset", []int{503}, answer(503), false},
		{"gateway-error", nil, answer(500), false},
		{"gateway-error", nil, answer(502), true},
		{"retriable-4xx", nil, answer(409), true},
		{"retriable-4xx", nil, answer(404), false},
		{"5xx", nil, answer(503, "x-envoy-overloaded", "true"), false},
		{"5xx", nil, answer(503, "x-envoy-ratelimited", "true"), false},
		{"envoy-ratelimited", nil, answer(429, "x-envoy-ratelimited", "true"), true},
		{"deadline-exceeded,resource-exhausted,internal", nil, answer(200, "grpc-status", "8"), true},
		{"", nil, answer(503), false},
	} {
		s := &retries{on: route.ParseRetryOn(c.on), policy: &route.Retry{Statuses: c.statuses}, max: 2}
		if got := s.on != 0 && s.wantsAnswer(c.h); got != c.want {
			t.Errorf("%q %v: %d %v: %v", c.on, c.statuses, c.h.Status, c.h.Fields.All(), got)
		}
	}
}

func TestTimeouts(t *testing.T) {
	for _, c := range []struct {
		name          string
		f             route.Forward
		grpc          bool
		headers       []string
		whole, perTry time.Duration
	}{
		{"none, istiod's default", route.Forward{}, false, nil, 0, 0},
		{"the route's", route.Forward{Timeout: 5 * time.Second, Retry: &route.Retry{PerTryTimeout: time.Second}}, false, nil, 5 * time.Second, time.Second},
		{"a per-try timeout that the whole is shorter than", route.Forward{Timeout: time.Second, Retry: &route.Retry{PerTryTimeout: 2 * time.Second}}, false, nil, time.Second, 0},
		{"… or as long as", route.Forward{Timeout: time.Second, Retry: &route.Retry{PerTryTimeout: time.Second}}, false, nil, time.Second, 0},
		{"the client's", route.Forward{Timeout: 5 * time.Second}, false,
			[]string{"x-envoy-upstream-rq-timeout-ms", "250", "x-envoy-upstream-rq-per-try-timeout-ms", "100"}, 250 * time.Millisecond, 100 * time.Millisecond},
		{"nonsense of the client", route.Forward{Timeout: 5 * time.Second}, false, []string{"x-envoy-upstream-rq-timeout-ms", "-1"}, 5 * time.Second, 0},
		{"grpc-timeout, bounded", route.Forward{GRPCTimeout: true, MaxGRPCTimeout: time.Second}, true, []string{"grpc-timeout", "5S"}, time.Second, 0},
		{"grpc-timeout, unbounded", route.Forward{GRPCTimeout: true}, true, []string{"grpc-timeout", "5S"}, 5 * time.Second, 0},
		{"grpc-timeout of a request that is no gRPC", route.Forward{GRPCTimeout: true}, false, []string{"grpc-timeout", "5S"}, 0, 0},
	} {
		e := &exchange{}
		e.rec.GRPC = c.grpc
		for i := 0; i < len(c.headers); i += 2 {
			e.req.Fields.Append(c.headers[i], c.headers[i+1])
		}
		whole, perTry := e.timeouts(&c.f)
		if whole != c.whole || perTry != c.perTry {
			t.Errorf("%s: %v %v, want %v %v", c.name, whole, perTry, c.whole, c.perTry)
		}
		for _, name := range []string{"x-envoy-upstream-rq-timeout-ms", "x-envoy-upstream-rq-per-try-timeout-ms"} {
			if _, ok := e.req.Get(name); ok {
				t.Errorf("%s: %s reaches the backend", c.name, name)
			}
		}
	}
	for in, want := range map[string]time.Duration{"1H": time.Hour, "2M": 2 * time.Minute, "3S": 3 * time.Second, "4m": 4 * time.Millisecond, "5u": 5 * time.Microsecond, "6n": 6} {
		if got, ok := parseGRPCTimeout(in); !ok || got != want {
			t.Errorf("%s: %v %v", in, got, ok)
		}
	}
	if got, ok := parseGRPCTimeout("99999999H"); !ok || got <= 0 {
		t.Errorf("the longest: %v %v", got, ok)
	}
	for _, in := range []string{"", "1", "S", "123456789S", "-1S", "1x", "+1S"} {
		if _, ok := parseGRPCTimeout(in); ok {
			t.Errorf("%q passes for a grpc-timeout", in)
		}
	}
}

// For gRPC the caller's timeout takes the place of the route's. One that is missing, or none at all, is the longest that the route allows.
func TestBoundsOfGRPCTimeouts(t *testing.T) {
	for _, c := range []struct {
		header     string
		most, want time.Duration
	}{
		{"", 0, 0}, {"", time.Minute, time.Minute}, {"soon", time.Minute, time.Minute}, {"0S", time.Minute, time.Minute}, {"0S", 0, 0},
		{"1n", time.Minute, 1}, {"10S", time.Minute, 10 * time.Second}, {"12345678u", 0, 12345678 * time.Microsecond},
		{"2562047H", 0, 2562047 * time.Hour}, {"2562048H", 0, math.MaxInt64},
	} {
		e := &exchange{}
		e.rec.GRPC = true
		e.req.Fields.Append("grpc-timeout", c.header)
		if got, _ := e.timeouts(&route.Forward{Timeout: time.Second, GRPCTimeout: true, MaxGRPCTimeout: c.most}); got != c.want {
			t.Errorf("%q, up to %v: %v, want %v", c.header, c.most, got, c.want)
		}
	}
}

// A header's timeout has 31 bits, and its number of retries 32. What is greater is passed over.
func TestGreatestNumbersInHeaders(t *testing.T) {
	for text, want := range map[string]time.Duration{"2147483647": math.MaxInt32 * time.Millisecond, "2147483648": 0} {
		e := &exchange{}
		e.req.Fields.Append("x-envoy-upstream-rq-timeout-ms", text)
		whole, _ := e.timeouts(&route.Forward{})
		e.req.Fields.Append("x-envoy-upstream-rq-per-try-timeout-ms", text)
		if _, perTry := e.timeouts(&route.Forward{}); whole != want || perTry != want {
			t.Errorf("%s: %v, and %v for an attempt", text, whole, perTry)
		}
	}
	for text, want := range map[string]uint32{"4294967295": math.MaxUint32, "4294967296": 3} {
		s := &retries{}
		if s.begin(&route.Retry{On: route.Retry5xx, Max: 3}, new(fieldsOf([]string{"x-envoy-max-retries:" + text}))); s.max != want {
			t.Errorf("%s: %d retries", text, s.max)
		}
	}
}

// The client may ask for retries, and how many; the headers end here.
func TestRetryHeadersOfTheClient(t *testing.T) {
	e := &exchange{}
	e.req.Fields.Append("x-envoy-retry-on", "5xx")
	e.req.Fields.Append("x-envoy-max-retries", "4")
	s := &e.retry
	if s.begin(nil, &e.req.Fields); s.on&route.Retry5xx == 0 || s.max != 4 || e.req.Fields.Len() != 0 {
		t.Errorf("%+v, left over: %v", s, e.req.Fields.All())
	}
	s.release()
	if s.begin(nil, &e.req.Fields); s.on != 0 || s.max > 0 {
		t.Error("nobody asked for retries")
	}
}

// The pause before another attempt is anything below a limit that doubles, up to the policy's.
func TestPausesBeforeOtherAttempts(t *testing.T) {
	s := &retries{policy: &noPolicy}
	for attempt, limit := range map[uint32]time.Duration{0: 25 * time.Millisecond, 1: 50 * time.Millisecond, 3: 200 * time.Millisecond, 4: 250 * time.Millisecond, 99: 250 * time.Millisecond} {
		var longest time.Duration
		for range 1000 {
			longest = max(longest, s.pause(attempt))
		}
		if longest >= limit || longest < limit*9/10 {
			t.Errorf("after attempt %d: up to %v, want up to %v", attempt, longest, limit)
		}
	}
}

// Headers ask for one retry at least, and say how many only where there is something to retry for.
func TestHowManyRetriesHeadersAskFor(t *testing.T) {
	for _, c := range []struct {
		policy  *route.Retry
		headers string
		want    uint32
	}{
		{nil, "x-envoy-retry-on:5xx", 1},
		{nil, "x-envoy-retry-grpc-on:unavailable", 1},
		{nil, "x-envoy-max-retries:12", 0},
		{&route.Retry{On: route.Retry5xx, Max: 3}, "x-envoy-retry-on:reset", 3},
		{&route.Retry{On: route.Retry5xx, Max: 3}, "x-envoy-max-retries:12", 12},
		{&route.Retry{On: route.Retry5xx, Max: 3}, "x-envoy-max-retries:many", 3},
	} {
		s := &retries{}
		if s.begin(c.policy, new(fieldsOf(strings.Fields(c.headers)))); s.max != c.want {
			t.Errorf("%+v: %d", c, s.max)
		}
	}
}

// A request that could not be written is only given up when the endpoint is known to have nothing of it.
func TestRequestThatCannotBeWritten(t *testing.T) {
	for _, c := range []struct {
		err    error
		passed *ending
		gone   bool
		want   string
	}{
		{err: &message.ResetError{Code: message.RefusedStream, Lost: true}, want: "remote refused stream reset, unsent"},
		{err: &message.ResetError{Code: message.RefusedStream, Remote: true}, want: "remote refused stream reset"},
		{err: &message.ResetError{Code: message.Cancel, Remote: true}},
		{err: io.ErrClosedPipe, want: "local reset"},
		{err: io.ErrClosedPipe, passed: routeTimeout},
		{err: io.ErrClosedPipe, gone: true},
	} {
		a := &attempt{}
		if a.lease.Stream, a.passed = (idleStream{}), c.passed; c.gone {
			a.gone.Store(&message.ResetError{})
		}
		got := ""
		if f := a.unsent(c.err); f != nil {
			got = f.text + map[bool]string{true: ", unsent"}[f.unsent]
		}
		if got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
