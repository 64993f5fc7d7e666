package lua

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/consult"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"

	lua "github.com/yuin/gopher-lua"
)

// Bounds of calls that nobody waits for: how many of them may be under way for a filter, and for how long if the script says nothing.
const (
	maxAside   = 100
	asideLimit = 15 * time.Second
)

// options of httpCall, as its last arguments or a table.
type options struct {
	timeout    time.Duration
	aside      bool // asynchronous
	duplicates bool
}

func readOptions(l *lua.LState) (o options) {
	wait := l.Get(5)
	if t, ok := wait.(*lua.LTable); ok {
		wait = t.RawGetString("timeout_ms")
		o.aside, o.duplicates = lua.LVAsBool(t.RawGetString("asynchronous")), lua.LVAsBool(t.RawGetString("return_duplicate_headers"))
	} else {
		o.aside = l.OptBool(6, false)
	}
	ms := lua.LVAsNumber(wait) // it may be a text: a header's, or a variable's of the environment
	if ms < 0 {
		l.RaiseError("http call timeout must be >= 0")
	}
	o.timeout = time.Duration(float64(ms) * float64(time.Millisecond))
	return o
}

// httpCall asks a cluster: httpCall(cluster, headers, body, timeout, asynchronous). A call that fails is answered with 503, or 504 when its time is over, as Envoy does it.
func (m *machine) httpCall(l *lua.LState) int {
	x := m.call.exchange(l)
	clusters, name := m.call.f.o.Clusters, l.CheckString(2)
	if clusters == nil || clusters.Get(name) == nil {
		l.RaiseError("http call cluster invalid. Must be configured")
	}
	q := question(l, l.CheckTable(3))
	body := []byte(anyText(l, 4))
	o := readOptions(l)
	x.Trace(q)
	q.Fields.Set(header.XEnvoyInternal, "true")
	if o.timeout > 0 {
		q.Fields.Set(header.XEnvoyExpectedRqTimeoutMs, strconv.FormatInt(o.timeout.Milliseconds(), 10))
	}
	if o.aside {
		m.call.f.aside(clusters, name, q, body, o.timeout)
		return 0
	}
	if o.timeout == 0 && m.call.later != nil { // nobody tells it when the client has gone
		o.timeout = asideLimit
	}
	answer, began := &message.Head{}, time.Now()
	var text []byte
	err := consult.Wait(x, o.timeout, func(ctx context.Context) (err error) {
		answer, text, err = rpc.Do(ctx, clusters, name, q, body)
		return err
	})
	switch {
	case errors.Is(err, consult.ErrGone):
		m.end(filter.Abandon)
	case errors.Is(err, context.DeadlineExceeded):
		answer, text = &message.Head{Status: 504}, []byte("upstream request timeout")
	case errors.Is(err, cluster.ErrNoHealthyHost):
		answer, text = &message.Head{Status: 503}, []byte("no healthy upstream")
	case err != nil:
		reason := "connection termination"
		if _, unreached := errors.AsType[*cluster.ConnectError](err); unreached {
			reason = "remote connection failure"
		}
		answer, text = &message.Head{Status: 503}, []byte("upstream connect error or disconnect/reset before headers. reset reason: "+reason)
	default:
		answer.Fields.Set(header.XEnvoyUpstreamServiceTime, strconv.FormatInt(time.Since(began).Milliseconds(), 10))
	}
	l.Push(answers(l, answer, o.duplicates))
	if len(text) == 0 {
		l.Push(lua.LNil)
	} else {
		m.spend(len(text))
		l.Push(lua.LString(text))
	}
	return 2
}

// question makes a request of a table of headers.
func question(l *lua.LState, headers *lua.LTable) *message.Head {
	q := &message.Head{Scheme: "http"}
	headers.ForEach(func(name, value lua.LValue) {
		eachText(value, func(text string) {
			switch key := strings.ToLower(name.String()); {
			case key == ":method":
				q.Method = text
			case key == ":path":
				q.Path = text
			case key == ":authority", key == "host":
				q.Authority = text
			case key == ":scheme":
				q.Scheme = text
			case !consult.Valid(key, text):
				l.RaiseError("%q: %q is no header", key, text)
			case !consult.Framing(key):
				q.Fields.Append(key, text)
			}
		})
	})
	if q.Method == "" || q.Path == "" || q.Authority == "" || !consult.Valid(q.Method, q.Path+q.Authority) {
		l.RaiseError("http call headers must include ':path', ':method', and ':authority'")
	}
	return q
}

// answers is the head of an answer as a table. Of a header that is there twice the last counts, unless all are wanted.
func answers(l *lua.LState, h *message.Head, duplicates bool) *lua.LTable {
	t := l.NewTable()
	t.RawSetString(":status", lua.LString(strconv.Itoa(h.Status)))
	for name, value := range h.Fields.Lines {
		one := lua.LValue(lua.LString(value))
		if before := t.RawGetString(name); duplicates && before != lua.LNil {
			list, ok := before.(*lua.LTable)
			if !ok {
				list = l.NewTable()
				list.Append(before)
			}
			list.Append(one)
			one = list
		}
		t.RawSetString(name, one)
	}
	return t
}

// aside makes a call that nobody waits for. When there are too many it is left out, and counted as a mistake.
func (f *httpFilter) aside(clusters *cluster.Manager, name string, q *message.Head, body []byte, timeout time.Duration) {
	if f.under.Add(1) > maxAside {
		f.under.Add(-1)
		f.mistake(errors.New("more than 100 asynchronous calls are under way: one is left out"))
		return
	}
	if timeout <= 0 {
		timeout = asideLimit
	}
	go func() {
		defer f.under.Add(-1)
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		_, _, _ = rpc.Do(ctx, clusters, name, q, body) // whatever comes of it
	}()
}
