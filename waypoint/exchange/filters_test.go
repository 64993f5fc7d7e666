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
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// filters are those that scenarios may name.
var simpleFilters = map[string]filter.HTTP{
	"upper":        upperCaseFilter{},     // makes bodies upper-case, piece by piece
	"refuses bad":  requestBodyRejecter{}, // ends a request whose body has "bad"
	"dislikes bad": responseBodyFailer{},  // ends an answer whose body has "bad"
	"fails bad":    requestBodyFailer{},   // fails on a request's body that has "bad"
	"counts":       bodySizeFilter{},      // says in trailers how long the bodies were
	"relays":       takeAndReturnFilter{}, // takes both, and gives them as they are
	"signs":        bodySuffixFilter{},    // adds something behind both bodies
	"replaces":     bodyReplacer{},        // puts "other" in the place of both, and gives one to a message without
	"answers":      responseReplacer{},    // has another answer in the place of the endpoint's
	"detours":      delayingFilter{},      // reads both on a goroutine of its own, and gives each word back when the next has come
}

// filtersWith are others, which have a value.
var filterFactories = map[string]func(string) filter.HTTP{
	"reads": func(v string) filter.HTTP { n, _ := strconv.Atoi(v); return bodyReadingFilter{limit: n} }, // looks at so much of both bodies, and says what it has seen
	"sets": func(v string) filter.HTTP { // NAME:VALUE, a header of the request
		name, value, _ := strings.Cut(v, ":")
		return requestFunc(func(x *filter.Exchange) filter.Action {
			x.Request.Fields.SetName(name, value)
			return filter.Continue
		})
	},
	"waits": func(v string) filter.HTTP { // and gives up if the request ends meanwhile
		return requestFunc(func(x *filter.Exchange) filter.Action {
			if !x.Wait(mustParseDuration(v)) {
				return filter.Abandon
			}
			return filter.Continue
		})
	},
	"holds": func(v string) filter.HTTP { // memory, or refuses the request
		n, _ := strconv.Atoi(v)
		return requestFunc(func(x *filter.Exchange) filter.Action {
			if !x.Hold(n) {
				return x.Reply(filter.Reply{Status: http.StatusServiceUnavailable, Body: "no room", Details: "no_room"})
			}
			return filter.Continue
		})
	},
	"leads": func(v string) filter.HTTP { // to a cluster by the header "to", after the route was chosen
		return requestFunc(func(x *filter.Exchange) filter.Action {
			before, cluster := x.Route()
			x.Request.Fields.SetName("to", v)
			x.ClearRoute()
			after, now := x.Route()
			x.Request.Fields.SetName("x-led", fmt.Sprint(before != nil, cluster, after != nil, now))
			return filter.Continue
		})
	},
	"gives-up": func(string) filter.HTTP {
		return requestFunc(func(*filter.Exchange) filter.Action { return filter.Abandon })
	},
	"denies": func(v string) filter.HTTP { // with these details
		return requestFunc(func(x *filter.Exchange) filter.Action {
			return x.Reply(filter.Reply{Status: http.StatusForbidden, Details: v})
		})
	},
	"takes-once": func(string) filter.HTTP { // as of a token that is used up
		var used atomic.Bool
		return requestFunc(func(x *filter.Exchange) filter.Action {
			if used.Swap(true) {
				return x.Reply(filter.Reply{Status: http.StatusUnauthorized, Details: "used_up"})
			}
			return filter.Continue
		})
	},
	"wants": func(v string) filter.HTTP { // NAME:VALUE, and takes that header away
		name, value, _ := strings.Cut(v, ":")
		return requestFunc(func(x *filter.Exchange) filter.Action {
			if got, _ := x.Request.Get(name); got != value {
				return x.Reply(filter.Reply{Status: http.StatusForbidden, Details: "not_wanted"})
			}
			x.Request.Fields.SetName(name, "seen")
			return filter.Continue
		})
	},
	"forbids": func(v string) filter.HTTP { // by policy, or because the service that decides is "down"
		return requestFunc(func(x *filter.Exchange) filter.Action {
			x.Record.Authz.Verdict = &telemetry.Verdict{Policy: "shop/none"}
			return x.Reply(filter.Reply{
				Status: http.StatusForbidden, Details: v,
				Cause: map[string]failures.Cause{"down": failures.AuthorizationService}[v],
			})
		})
	},
	"allows": func(string) filter.HTTP {
		return requestFunc(func(x *filter.Exchange) filter.Action {
			x.Record.Authz.Verdict = &telemetry.Verdict{Policy: "shop/all", Allowed: true}
			return filter.Continue
		})
	},
	"reports": func(string) filter.HTTP { return finishMarker{} },
	"looks": func(string) filter.HTTP { // at the request's route and trailers, and says what it has seen
		return requestFunc(func(x *filter.Exchange) filter.Action {
			route, cluster := x.Route()
			return x.Reply(filter.Reply{Status: http.StatusOK,
				Details: fmt.Sprintf("route=%t,cluster=%s,own=%v,trailers=%s",
					route != nil, cluster, x.PerRoute("test"), strings.TrimSpace(formatFields(x.Trailer())))})
		})
	},
	"stands-by": func(v string) filter.HTTP { return replyObserver{replacesReply: v == "and-answers"} },
	"limits":    func(string) filter.HTTP { return exhaustedRateLimit{} },
	"interrupts": func(v string) filter.HTTP { // the request after so long
		return requestFunc(func(x *filter.Exchange) filter.Action {
			t := time.AfterFunc(mustParseDuration(v), x.Interrupt)
			x.OnEnd(func() { t.Stop() })
			return filter.Continue
		})
	},
	"sleeps": func(v string) filter.HTTP { // whatever becomes of the request
		return requestFunc(func(*filter.Exchange) filter.Action {
			time.Sleep(mustParseDuration(v))
			return filter.Continue
		})
	},
	"remembers": func(string) filter.HTTP { // something of the client in each place that filters have
		return requestFunc(func(x *filter.Exchange) filter.Action {
			x.Metadata.SetString("token", "sub", "ann")
			x.State.Set("user", "ann", filter.NotShared)
			x.SetLocal("test", "ann")
			return filter.Continue
		})
	},
	"panics": func(v string) filter.HTTP { return panickingFilter{trigger: v} }, // when a body has that
}

// bystander marks the answers to requests that have not reached it, or has another answer.
type replyObserver struct{ replacesReply bool }

func (replyObserver) Name() string                           { return "test" }
func (replyObserver) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (b replyObserver) OnLocalReply(x *filter.Exchange) {
	if b.replacesReply {
		x.Reply(filter.Reply{Status: http.StatusTeapot, Details: "instead"})
		return
	}
	x.Response.Fields.Append("x-stood-by", "yes")
}

type requestFunc func(*filter.Exchange) filter.Action

func (requestFunc) Name() string                               { return "test" }
func (f requestFunc) Request(x *filter.Exchange) filter.Action { return f(x) }

type panickingFilter struct {
	testFilterName
	trigger string
}

func (f panickingFilter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(f)
	return filter.Continue
}
func (f panickingFilter) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte(f.trigger)) {
		panic("a mistake")
	}
	return p, nil
}

type testFilterName struct{}

func (testFilterName) Name() string { return "test" }

type upperCaseFilter struct{ testFilterName }

func (f upperCaseFilter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(f)
	return filter.Continue
}
func (f upperCaseFilter) Response(x *filter.Exchange) { x.AddBodyFilter(f) }
func (upperCaseFilter) Data(p []byte, _ *header.Fields) ([]byte, error) {
	return bytes.ToUpper(p), nil
}

type bodyReadingFilter struct {
	testFilterName
	limit int
}

func (f bodyReadingFilter) readAndReport(x *filter.Exchange, h *header.Fields) bool {
	body, all, err := x.ReadBody(f.limit)
	h.Append("x-filter", fmt.Sprintf("%q,%v", compressRuns(string(body)), all))
	return err == nil
}

func (f bodyReadingFilter) Request(x *filter.Exchange) filter.Action {
	if !f.readAndReport(x, &x.Request.Fields) {
		return filter.Abandon
	}
	return filter.Continue
}
func (f bodyReadingFilter) Response(x *filter.Exchange) { f.readAndReport(x, &x.Response.Fields) }

type requestBodyRejecter struct{ testFilterName }

func (f requestBodyRejecter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(f)
	return filter.Continue
}
func (requestBodyRejecter) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte("bad")) {
		return nil, &filter.Reply{Status: http.StatusUnprocessableEntity, Body: "it is bad", Details: "bad_body"}
	}
	return p, nil
}

type bodySuffixFilter struct{ testFilterName }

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

type bodyReplacer struct{ testFilterName }

func (f bodyReplacer) Request(x *filter.Exchange) filter.Action {
	x.Request.Fields.Del(header.ContentLength)
	x.SetBody([]byte("other"))
	return filter.Continue
}
func (f bodyReplacer) Response(x *filter.Exchange) {
	x.Response.Fields.Del(header.ContentLength)
	x.SetBody([]byte("other"))
}

type responseReplacer struct{ testFilterName }

func (responseReplacer) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (responseReplacer) Response(x *filter.Exchange) {
	x.Reply(filter.Reply{Status: http.StatusTeapot, Body: "tea", Details: "no_coffee"})
}

type delayingFilter struct{ testFilterName }

func (f delayingFilter) Request(x *filter.Exchange) filter.Action {
	f.delayBody(x, &x.Request.Fields)
	return filter.Continue
}
func (f delayingFilter) Response(x *filter.Exchange) { f.delayBody(x, &x.Response.Fields) }
func (delayingFilter) delayBody(x *filter.Exchange, h *header.Fields) {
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

// piped is the end of a pipe as the source of a body.
type pipeSource struct{ *io.PipeReader }

func (pipeSource) Buffered() (int, bool)   { return 0, false }
func (pipeSource) Trailer() *header.Fields { return nil }
func (p pipeSource) Close()                { _ = p.PipeReader.Close() }

// limiter is a rate limit whose quota is used up.
type exhaustedRateLimit struct{ testFilterName }

func (exhaustedRateLimit) Request(x *filter.Exchange) filter.Action {
	return x.Reply(filter.Reply{Status: http.StatusTooManyRequests, Details: "limited"})
}

type responseBodyFailer struct{ testFilterName }

func (responseBodyFailer) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (responseBodyFailer) Response(x *filter.Exchange)            { x.AddBodyFilter(requestBodyFailer{}) }

type requestBodyFailer struct{ testFilterName }

func (f requestBodyFailer) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(f)
	return filter.Continue
}
func (requestBodyFailer) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte("bad")) || trailers != nil && trailers.Len() > 0 && trailers.At(0).Name == "bad" {
		return nil, errors.New("it cannot go on")
	}
	return p, nil
}

type bodySizeFilter struct{ testFilterName }

func (bodySizeFilter) Request(x *filter.Exchange) filter.Action {
	x.AddBodyFilter(new(byteCounter))
	return filter.Continue
}
func (bodySizeFilter) Response(x *filter.Exchange) { x.AddBodyFilter(new(byteCounter)) }

type byteCounter int

func (c *byteCounter) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if len(p) > maxFilterChunk {
		return nil, errors.New("a piece is longer than filters are promised")
	}
	if *c += byteCounter(len(p)); trailers != nil {
		trailers.Append("count", strconv.Itoa(int(*c)))
	}
	return p, nil
}

type takeAndReturnFilter struct{ testFilterName }

func (f takeAndReturnFilter) Request(x *filter.Exchange) filter.Action {
	f.Response(x)
	return filter.Continue
}
func (takeAndReturnFilter) Response(x *filter.Exchange) {
	if from := x.TakeBody(); from != nil {
		x.SetBodySource(from)
	}
}

// reporter is told of each request's end, and leaves a mark in its record.
type finishMarker struct{ testFilterName }

func (finishMarker) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (finishMarker) Finish(x *filter.Exchange)              { x.Record.ResponseCodeDetails += ",reported" }
