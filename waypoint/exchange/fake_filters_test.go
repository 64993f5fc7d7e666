package exchange

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// testFiltersByName holds the test filters that have no argument, under the
// names by which test scripts refer to them.
var testFiltersByName = map[string]filter.HTTPFilter{
	"uppercase":               upperCaseFilter{},           // converts bodies to upper case
	"reject-request-body bad": requestBodyRejecter{},       // rejects a request body with "bad"
	"fail-response-body bad":  failingResponseBodyFilter{}, // fails on a response body with "bad"
	"fail-request-body bad":   failingRequestBodyFilter{},  // fails on a request body with "bad"
	"size-trailer":            bodySizeTrailerFilter{},     // adds the body size as a trailer
	"take-body":               bodyPassthroughFilter{},     // takes both bodies and returns them
	"append-suffix":           bodySuffixFilter{},          // appends a suffix to both bodies
	"replace-body":            bodyReplacer{},              // sets both bodies to "other"
	"replace-response":        responseReplacer{},          // replaces the response with a reply
	// This filter reads both bodies on a separate goroutine, and emits each
	// chunk when the next arrives.
	"delay-body": bodyDelayingFilter{},
	"slow-body":  slowBodyFilter{}, // takes 400 ms for each chunk of a request body
}

// testFilterConstructorsByName holds the constructors of the test filters that
// have an argument, under the names by which test scripts refer to them.
var testFilterConstructorsByName = map[string]func(string) filter.HTTPFilter{
	// This filter reads up to v bytes of both bodies and reports them in a
	// header.
	"read-body": func(v string) filter.HTTPFilter {
		n, _ := strconv.Atoi(v)
		return bodyReadingFilter{maxReadBytes: n}
	},
	"set-header": func(v string) filter.HTTPFilter { // sets the request header NAME:VALUE
		name, value, _ := strings.Cut(v, ":")
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			x.Request.Fields.SetByName(name, value)
			return filter.Continue
		})
	},
	"wait": func(v string) filter.HTTPFilter { // abandons the request if it is aborted
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			if !x.SleepUnlessAborted(mustParseDuration(v)) {
				return filter.Abandon
			}
			return filter.Continue
		})
	},
	"reserve-memory": func(v string) filter.HTTPFilter { // reserves v bytes or replies with 503
		n, _ := strconv.Atoi(v)
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			if !x.TryReserveMemory(n) {
				return x.SendLocalReply(filter.Reply{
					Status:  http.StatusServiceUnavailable,
					Body:    "no room",
					Details: "no_room",
				})
			}
			return filter.Continue
		})
	},
	"reroute": func(v string) filter.HTTPFilter { // reroutes by setting the header "to"
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			before, cluster := x.Route()
			x.Request.Fields.SetByName("to", v)
			x.ClearRoute()
			after, now := x.Route()
			x.Request.Fields.SetByName("x-led", fmt.Sprint(before != nil, cluster, after != nil, now))
			return filter.Continue
		})
	},
	"abandon": func(string) filter.HTTPFilter {
		return requestFilterFunc(func(*filter.Exchange) filter.Action { return filter.Abandon })
	},
	"deny": func(v string) filter.HTTPFilter { // v is the response code details
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			return x.SendLocalReply(filter.Reply{Status: http.StatusForbidden, Details: v})
		})
	},
	"single-use-token": func(string) filter.HTTPFilter { // simulates a single-use token
		var used atomic.Bool
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			if used.Swap(true) {
				return x.SendLocalReply(filter.Reply{Status: http.StatusUnauthorized, Details: "used_up"})
			}
			return filter.Continue
		})
	},
	// This filter requires the header NAME:VALUE and then overwrites its value.
	"require-header": func(v string) filter.HTTPFilter {
		name, value, _ := strings.Cut(v, ":")
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			if got, _ := x.Request.Get(name); got != value {
				return x.SendLocalReply(filter.Reply{Status: http.StatusForbidden, Details: "not_wanted"})
			}
			x.Request.Fields.SetByName(name, "seen")
			return filter.Continue
		})
	},
	// This filter denies by policy, or because the authorization service is
	// "down".
	"deny-by-policy": func(v string) filter.HTTPFilter {
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			x.Record.Authz.Verdict = &telemetry.Verdict{Policy: "shop/none"}
			return x.SendLocalReply(filter.Reply{
				Status:  http.StatusForbidden,
				Details: v,
				Cause:   map[string]failures.Cause{"down": failures.AuthorizationService}[v],
			})
		})
	},
	"allow-by-policy": func(string) filter.HTTPFilter {
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			x.Record.Authz.Verdict = &telemetry.Verdict{Policy: "shop/all", Allowed: true}
			return filter.Continue
		})
	},
	"mark-request-end": func(string) filter.HTTPFilter { return requestEndMarkerFilter{} },
	"report-route": func(string) filter.HTTPFilter { // replies with the route and trailers
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			route, cluster := x.Route()
			return x.SendLocalReply(filter.Reply{Status: http.StatusOK,
				Details: fmt.Sprintf("route=%t,cluster=%s,own=%v,trailers=%s",
					route != nil, cluster, x.PerRouteFilterConfig("test"), strings.TrimSpace(formatHeaderFields(x.Trailer())))})
		})
	},
	"observe-local-reply": func(v string) filter.HTTPFilter { return localReplyObserverFilter{replacesReply: v == "and-replace"} },
	"rate-limit":          func(string) filter.HTTPFilter { return alwaysRateLimitFilter{} },
	"abort-after": func(v string) filter.HTTPFilter { // calls Interrupt after the duration v
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			t := time.AfterFunc(mustParseDuration(v), x.AbortRequest)
			x.OnEnd(func() { t.Stop() })
			return filter.Continue
		})
	},
	"sleep": func(v string) filter.HTTPFilter { // blocks even if the request is aborted
		return requestFilterFunc(func(*filter.Exchange) filter.Action {
			time.Sleep(mustParseDuration(v))
			return filter.Continue
		})
	},
	"store-state": func(string) filter.HTTPFilter { // stores client data in all filter storage
		return requestFilterFunc(func(x *filter.Exchange) filter.Action {
			x.Metadata.SetString("token", "sub", "ann")
			x.State.Set("user", "ann", filter.NotShared)
			x.SetPrivateData("test", "ann")
			return filter.Continue
		})
	},
	// panics if a body contains v.
	"panic": func(v string) filter.HTTPFilter { return panickingFilter{panicTriggerText: v} },
}

// A localReplyObserverFilter is a test filter that modifies local replies, even
// if the request was rejected before it reached this filter. If replacesReply
// is set, the filter replaces the reply. Otherwise it adds a header.
type localReplyObserverFilter struct{ replacesReply bool }

func (localReplyObserverFilter) Name() string { return "test" }
func (localReplyObserverFilter) Request(*filter.Exchange) filter.Action {
	return filter.Continue
}
func (f localReplyObserverFilter) OnLocalReply(x *filter.Exchange) {
	if f.replacesReply {
		x.SendLocalReply(filter.Reply{Status: http.StatusTeapot, Details: "instead"})
		return
	}
	x.Response.Fields.Append("x-stood-by", "yes")
}

type requestFilterFunc func(*filter.Exchange) filter.Action

func (requestFilterFunc) Name() string                               { return "test" }
func (f requestFilterFunc) Request(x *filter.Exchange) filter.Action { return f(x) }

type panickingFilter struct {
	testFilterBase
	panicTriggerText string
}

func (f panickingFilter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(f)
	return filter.Continue
}
func (f panickingFilter) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte(f.panicTriggerText)) {
		panic("a mistake")
	}
	return p, nil
}

type testFilterBase struct{}

func (testFilterBase) Name() string { return "test" }

type upperCaseFilter struct{ testFilterBase }

func (f upperCaseFilter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(f)
	return filter.Continue
}
func (f upperCaseFilter) Response(x *filter.Exchange) { x.AddBodyFilter(f) }
func (upperCaseFilter) Data(p []byte, _ *header.Fields) ([]byte, error) {
	return bytes.ToUpper(p), nil
}

type slowBodyFilter struct{ testFilterBase }

func (f slowBodyFilter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(f)
	return filter.Continue
}

func (slowBodyFilter) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if len(p) > 0 {
		time.Sleep(400 * time.Millisecond)
	}
	return p, nil
}

type bodyReadingFilter struct {
	testFilterBase
	maxReadBytes int
}

func (f bodyReadingFilter) readBodyAndReportInHeader(x *filter.Exchange, h *header.Fields) bool {
	body, all, err := x.ReadBody(f.maxReadBytes)
	h.Append("x-filter", fmt.Sprintf("%q,%v", abbreviateRepeatedChars(string(body)), all))
	return err == nil
}

func (f bodyReadingFilter) Request(x *filter.Exchange) filter.Action {
	if !f.readBodyAndReportInHeader(x, &x.Request.Fields) {
		return filter.Abandon
	}
	return filter.Continue
}
func (f bodyReadingFilter) Response(x *filter.Exchange) {
	f.readBodyAndReportInHeader(x, &x.Response.Fields)
}

type requestBodyRejecter struct{ testFilterBase }

func (r requestBodyRejecter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(r)
	return filter.Continue
}
func (requestBodyRejecter) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte("bad")) {
		return nil, &filter.Reply{
			Status:  http.StatusUnprocessableEntity,
			Body:    "it is bad",
			Details: "bad_body",
		}
	}
	return p, nil
}

type bodySuffixFilter struct{ testFilterBase }

func (f bodySuffixFilter) Request(x *filter.Exchange) filter.Action {
	x.Request.Fields.Del(header.ContentLength)
	x.AddBodyFilter(f)
	return filter.Continue
}
func (f bodySuffixFilter) Response(x *filter.Exchange) {
	x.Response.Fields.Del(header.ContentLength)
	x.AddBodyFilter(f)
}
func (bodySuffixFilter) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if trailers != nil {
		return append(bytes.Clone(p), " signed"...), nil
	}
	return p, nil
}

type bodyReplacer struct{ testFilterBase }

func (r bodyReplacer) Request(x *filter.Exchange) filter.Action {
	x.Request.Fields.Del(header.ContentLength)
	x.SetBody([]byte("other"))
	return filter.Continue
}
func (r bodyReplacer) Response(x *filter.Exchange) {
	x.Response.Fields.Del(header.ContentLength)
	x.SetBody([]byte("other"))
}

type responseReplacer struct{ testFilterBase }

func (responseReplacer) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (responseReplacer) Response(x *filter.Exchange) {
	x.SendLocalReply(filter.Reply{Status: http.StatusTeapot, Body: "tea", Details: "no_coffee"})
}

type bodyDelayingFilter struct{ testFilterBase }

func (f bodyDelayingFilter) Request(x *filter.Exchange) filter.Action {
	f.delayBody(x, &x.Request.Fields)
	return filter.Continue
}
func (f bodyDelayingFilter) Response(x *filter.Exchange) { f.delayBody(x, &x.Response.Fields) }
func (bodyDelayingFilter) delayBody(x *filter.Exchange, h *header.Fields) {
	h.Del(header.ContentLength)
	from := x.TakeBody()
	if from == nil {
		return
	}
	r, w := io.Pipe()
	go func() {
		late, buf := "", make([]byte, 4)
		for {
			n, err := from.Read(buf)
			if _, gone := io.WriteString(w, late); gone != nil {
				return
			}
			late = string(buf[:n]) + "."
			if err == io.EOF {
				late = "!"
				_, _ = io.WriteString(w, late)
			}
			if err != nil {
				_ = w.CloseWithError(err)
				return
			}
		}
	}()
	x.SetBodySource(pipeSource{r})
}

// A pipeSource adapts the read end of a pipe to [filter.BodySource].
type pipeSource struct{ *io.PipeReader }

func (pipeSource) Buffered() (int, bool)   { return 0, false }
func (pipeSource) Trailer() *header.Fields { return nil }
func (p pipeSource) Close()                { _ = p.PipeReader.Close() }

// alwaysRateLimitFilter is a filter that rejects every request with a 429.
type alwaysRateLimitFilter struct{ testFilterBase }

func (alwaysRateLimitFilter) Request(x *filter.Exchange) filter.Action {
	return x.SendLocalReply(filter.Reply{Status: http.StatusTooManyRequests, Details: "limited"})
}

type failingResponseBodyFilter struct{ testFilterBase }

func (failingResponseBodyFilter) Request(*filter.Exchange) filter.Action {
	return filter.Continue
}
func (failingResponseBodyFilter) Response(x *filter.Exchange) {
	x.AddBodyFilter(failingRequestBodyFilter{})
}

type failingRequestBodyFilter struct{ testFilterBase }

func (f failingRequestBodyFilter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(f)
	return filter.Continue
}
func (failingRequestBodyFilter) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte("bad")) || (trailers != nil && trailers.Len() > 0 && trailers.At(0).Name == "bad") {
		return nil, errors.New("it cannot go on")
	}
	return p, nil
}

type bodySizeTrailerFilter struct{ testFilterBase }

func (bodySizeTrailerFilter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(new(byteCountingBodyFilter))
	return filter.Continue
}
func (bodySizeTrailerFilter) Response(x *filter.Exchange) {
	x.AddBodyFilter(new(byteCountingBodyFilter))
}

type byteCountingBodyFilter int

func (c *byteCountingBodyFilter) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if len(p) > maxFilterChunkBytes {
		return nil, errors.New("a piece is longer than filters are promised")
	}
	if *c += byteCountingBodyFilter(len(p)); trailers != nil {
		trailers.Append("count", strconv.Itoa(int(*c)))
	}
	return p, nil
}

type bodyPassthroughFilter struct{ testFilterBase }

func (f bodyPassthroughFilter) Request(x *filter.Exchange) filter.Action {
	f.Response(x)
	return filter.Continue
}
func (bodyPassthroughFilter) Response(x *filter.Exchange) {
	if from := x.TakeBody(); from != nil {
		x.SetBodySource(from)
	}
}

// requestEndMarkerFilter is a [filter.RequestEndObserver] that appends a marker
// to the response code details.
type requestEndMarkerFilter struct{ testFilterBase }

func (requestEndMarkerFilter) Request(*filter.Exchange) filter.Action {
	return filter.Continue
}
func (requestEndMarkerFilter) Finish(x *filter.Exchange) {
	x.Record.ResponseCodeDetails += ",reported"
}
