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
var filters = map[string]filter.HTTP{
	"upper":        upper{},    // makes bodies upper-case, piece by piece
	"refuses bad":  refuser{},  // ends a request whose body has "bad"
	"dislikes bad": disliker{}, // ends an answer whose body has "bad"
	"fails bad":    failer{},   // fails on a request's body that has "bad"
	"counts":       counter{},  // says in trailers how long the bodies were
	"relays":       relay{},    // takes both, and gives them as they are
	"signs":        signer{},   // adds something behind both bodies
	"replaces":     replacer{}, // puts "other" in the place of both, and gives one to a message without
	"answers":      answerer{}, // has another answer in the place of the endpoint's
	"detours":      detourer{}, // reads both on a goroutine of its own, and gives each word back when the next has come
}

// filtersWith are others, which have a value.
var filtersWith = map[string]func(string) filter.HTTP{
	"reads": func(v string) filter.HTTP { n, _ := strconv.Atoi(v); return reader{limit: n} }, // looks at so much of both bodies, and says what it has seen
	"sets": func(v string) filter.HTTP { // NAME:VALUE, a header of the request
		name, value, _ := strings.Cut(v, ":")
		return does(func(x *filter.Exchange) filter.Action { x.Request.Fields.SetName(name, value); return filter.Continue })
	},
	"waits": func(v string) filter.HTTP { // and gives up if the request ends meanwhile
		return does(func(x *filter.Exchange) filter.Action {
			if !x.Wait(duration(v)) {
				return filter.Abandon
			}
			return filter.Continue
		})
	},
	"holds": func(v string) filter.HTTP { // memory, or refuses the request
		n, _ := strconv.Atoi(v)
		return does(func(x *filter.Exchange) filter.Action {
			if !x.Hold(n) {
				return x.Reply(filter.Reply{Status: http.StatusServiceUnavailable, Body: "no room", Details: "no_room"})
			}
			return filter.Continue
		})
	},
	"leads": func(v string) filter.HTTP { // to a cluster by the header "to", after the route was chosen
		return does(func(x *filter.Exchange) filter.Action {
			before, cluster := x.Route()
			x.Request.Fields.SetName("to", v)
			x.ClearRoute()
			after, now := x.Route()
			x.Request.Fields.SetName("x-led", fmt.Sprint(before != nil, cluster, after != nil, now))
			return filter.Continue
		})
	},
	"gives-up": func(string) filter.HTTP {
		return does(func(*filter.Exchange) filter.Action { return filter.Abandon })
	},
	"denies": func(v string) filter.HTTP { // with these details
		return does(func(x *filter.Exchange) filter.Action {
			return x.Reply(filter.Reply{Status: http.StatusForbidden, Details: v})
		})
	},
	"takes-once": func(string) filter.HTTP { // as of a token that is used up
		var used atomic.Bool
		return does(func(x *filter.Exchange) filter.Action {
			if used.Swap(true) {
				return x.Reply(filter.Reply{Status: http.StatusUnauthorized, Details: "used_up"})
			}
			return filter.Continue
		})
	},
	"wants": func(v string) filter.HTTP { // NAME:VALUE, and takes that header away
		name, value, _ := strings.Cut(v, ":")
		return does(func(x *filter.Exchange) filter.Action {
			if got, _ := x.Request.Get(name); got != value {
				return x.Reply(filter.Reply{Status: http.StatusForbidden, Details: "not_wanted"})
			}
			x.Request.Fields.SetName(name, "seen")
			return filter.Continue
		})
	},
	"forbids": func(v string) filter.HTTP { // by policy, or because the service that decides is "down"
		return does(func(x *filter.Exchange) filter.Action {
			x.Record.Authz.Verdict = &telemetry.Verdict{Policy: "shop/none"}
			return x.Reply(filter.Reply{Status: http.StatusForbidden, Details: v, Cause: map[string]failures.Cause{"down": failures.AuthorizationService}[v]})
		})
	},
	"allows": func(string) filter.HTTP {
		return does(func(x *filter.Exchange) filter.Action {
			x.Record.Authz.Verdict = &telemetry.Verdict{Policy: "shop/all", Allowed: true}
			return filter.Continue
		})
	},
	"reports": func(string) filter.HTTP { return reporter{} },
	"looks": func(string) filter.HTTP { // at the request's route and trailers, and says what it has seen
		return does(func(x *filter.Exchange) filter.Action {
			route, cluster := x.Route()
			return x.Reply(filter.Reply{Status: http.StatusOK, Details: fmt.Sprintf("route=%t,cluster=%s,own=%v,trailers=%s",
				route != nil, cluster, x.PerRoute("test"), strings.TrimSpace(written(x.Trailer())))})
		})
	},
	"stands-by": func(v string) filter.HTTP { return bystander{answers: v == "and-answers"} },
	"limits":    func(string) filter.HTTP { return limiter{} },
	"interrupts": func(v string) filter.HTTP { // the request after so long
		return does(func(x *filter.Exchange) filter.Action {
			t := time.AfterFunc(duration(v), x.Interrupt)
			x.OnEnd(func() { t.Stop() })
			return filter.Continue
		})
	},
	"sleeps": func(v string) filter.HTTP { // whatever becomes of the request
		return does(func(*filter.Exchange) filter.Action { time.Sleep(duration(v)); return filter.Continue })
	},
	"remembers": func(string) filter.HTTP { // something of the client in each place that filters have
		return does(func(x *filter.Exchange) filter.Action {
			x.Metadata.SetString("token", "sub", "ann")
			x.State.Set("user", "ann", filter.NotShared)
			x.SetLocal("test", "ann")
			return filter.Continue
		})
	},
	"panics": func(v string) filter.HTTP { return panics{on: v} }, // when a body has that
}

// bystander marks the answers to requests that have not reached it, or has another answer.
type bystander struct{ answers bool }

func (bystander) Name() string                           { return "test" }
func (bystander) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (b bystander) ResponseAlone(x *filter.Exchange) {
	if b.answers {
		x.Reply(filter.Reply{Status: http.StatusTeapot, Details: "instead"})
		return
	}
	x.Response.Fields.Append("x-stood-by", "yes")
}

type does func(*filter.Exchange) filter.Action

func (does) Name() string                               { return "test" }
func (f does) Request(x *filter.Exchange) filter.Action { return f(x) }

type panics struct {
	named
	on string
}

func (f panics) Request(x *filter.Exchange) filter.Action { x.PassBody(f); return filter.Continue }
func (f panics) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte(f.on)) {
		panic("a mistake")
	}
	return p, nil
}

type named struct{}

func (named) Name() string { return "test" }

type upper struct{ named }

func (f upper) Request(x *filter.Exchange) filter.Action { x.PassBody(f); return filter.Continue }
func (f upper) Response(x *filter.Exchange)              { x.PassBody(f) }
func (upper) Data(p []byte, _ *header.Fields) ([]byte, error) {
	return bytes.ToUpper(p), nil
}

type reader struct {
	named
	limit int
}

func (f reader) see(x *filter.Exchange, h *header.Fields) bool {
	body, all, err := x.ReadBody(f.limit)
	h.Append("x-filter", fmt.Sprintf("%q,%v", runs(string(body)), all))
	return err == nil
}

func (f reader) Request(x *filter.Exchange) filter.Action {
	if !f.see(x, &x.Request.Fields) {
		return filter.Abandon
	}
	return filter.Continue
}
func (f reader) Response(x *filter.Exchange) { f.see(x, &x.Response.Fields) }

type refuser struct{ named }

func (f refuser) Request(x *filter.Exchange) filter.Action { x.PassBody(f); return filter.Continue }
func (refuser) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte("bad")) {
		return nil, &filter.Reply{Status: http.StatusUnprocessableEntity, Body: "it is bad", Details: "bad_body"}
	}
	return p, nil
}

type signer struct{ named }

func (f signer) Request(x *filter.Exchange) filter.Action {
	x.Request.Fields.Del(header.ContentLength)
	x.PassBody(f)
	return filter.Continue
}
func (f signer) Response(x *filter.Exchange) {
	x.Response.Fields.Del(header.ContentLength)
	x.PassBody(f)
}
func (signer) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if trailers != nil {
		return append(bytes.Clone(p), " signed"...), nil
	}
	return p, nil
}

type replacer struct{ named }

func (f replacer) Request(x *filter.Exchange) filter.Action {
	x.Request.Fields.Del(header.ContentLength)
	x.SetBody([]byte("other"))
	return filter.Continue
}
func (f replacer) Response(x *filter.Exchange) {
	x.Response.Fields.Del(header.ContentLength)
	x.SetBody([]byte("other"))
}

type answerer struct{ named }

func (answerer) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (answerer) Response(x *filter.Exchange) {
	x.Reply(filter.Reply{Status: http.StatusTeapot, Body: "tea", Details: "no_coffee"})
}

type detourer struct{ named }

func (f detourer) Request(x *filter.Exchange) filter.Action {
	f.detour(x, &x.Request.Fields)
	return filter.Continue
}
func (f detourer) Response(x *filter.Exchange) { f.detour(x, &x.Response.Fields) }
func (detourer) detour(x *filter.Exchange, h *header.Fields) {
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
	x.GiveBody(piped{r})
}

// piped is the end of a pipe as the source of a body.
type piped struct{ *io.PipeReader }

func (piped) Buffered() (int, bool)   { return 0, false }
func (piped) Trailer() *header.Fields { return nil }
func (p piped) Close()                { _ = p.PipeReader.Close() }

// limiter is a rate limit whose quota is used up.
type limiter struct{ named }

func (limiter) Request(x *filter.Exchange) filter.Action {
	return x.Reply(filter.Reply{Status: http.StatusTooManyRequests, Details: "limited"})
}

type disliker struct{ named }

func (disliker) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (disliker) Response(x *filter.Exchange)            { x.PassBody(failer{}) }

type failer struct{ named }

func (f failer) Request(x *filter.Exchange) filter.Action { x.PassBody(f); return filter.Continue }
func (failer) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if bytes.Contains(p, []byte("bad")) || trailers != nil && trailers.Len() > 0 && trailers.At(0).Name == "bad" {
		return nil, errors.New("it cannot go on")
	}
	return p, nil
}

type counter struct{ named }

func (counter) Request(x *filter.Exchange) filter.Action {
	x.PassBody(new(count))
	return filter.Continue
}
func (counter) Response(x *filter.Exchange) { x.PassBody(new(count)) }

type count int

func (c *count) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if len(p) > copySize {
		return nil, errors.New("a piece is longer than filters are promised")
	}
	if *c += count(len(p)); trailers != nil {
		trailers.Append("count", strconv.Itoa(int(*c)))
	}
	return p, nil
}

type relay struct{ named }

func (f relay) Request(x *filter.Exchange) filter.Action { f.Response(x); return filter.Continue }
func (relay) Response(x *filter.Exchange) {
	if from := x.TakeBody(); from != nil {
		x.GiveBody(from)
	}
}

// reporter is told of each request's end, and leaves a mark in its record.
type reporter struct{ named }

func (reporter) Request(*filter.Exchange) filter.Action { return filter.Continue }
func (reporter) Finish(x *filter.Exchange)              { x.Record.ResponseCodeDetails += ",reported" }
