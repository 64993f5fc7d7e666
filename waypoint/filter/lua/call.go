package lua

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/consult"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	lua "github.com/yuin/gopher-lua"
)

// call is one run of a script's function for one message.
type call struct {
	f        *httpFilter
	x        *filter.Exchange
	context  *structpb.Struct // filterContext
	response bool
	head     *message.Head
	// later is set when the head has gone on, and the body passes on a goroutine of its own. x and head are copies from then on.
	later   *later
	changed bool    // the head, by the script
	body    *buffer // what body() has given; nil: nobody asked
	stream  *stream // nil: the script does not look at a body that passes
	action  filter.Action
}

// errEnded ends a script because its request has ended: it is answered, or the client has gone. The call's action says which.
var errEnded = errors.New("the request has ended")

// end ends the script and its request.
func (m *machine) end(a filter.Action) {
	m.call.action = a
	m.stop(errEnded)
}

// maxBody is the longest body that body() waits for, in bytes: what Envoy keeps for a filter by default (per_connection_buffer_limit_bytes).
const maxBody = 1 << 20

// run calls a function of the script. The machine is given back, or stays with the body that passes.
func (c *call) run(code *code) filter.Action {
	c.f.executions.Inc()
	m, err := code.take()
	if err != nil {
		c.f.mistake(err)
		return filter.Continue
	}
	m.call = c
	f := m.onRequest
	if c.response {
		f = m.onResponse
	}
	if code.streams {
		c.start(m, f)
	} else {
		c.finish(m.protected(func() error { return m.l.CallByParam(lua.P{Fn: f, Protect: true}, m.handle) }))
		m.leave()
	}
	return c.action
}

// finish settles what the script has left behind, and tells a mistake from the end of its request.
func (c *call) finish(err error) {
	if errors.Is(err, errEnded) {
		return
	}
	if err != nil {
		c.f.mistake(err)
	}
	if b := c.body; b != nil && b.changed {
		c.x.SetBody(b.bytes)
		c.head.Fields.Set(header.ContentLength, strconv.Itoa(len(b.bytes)))
	}
	if c.changed && !c.response && c.f.clearRoute {
		c.x.ClearRoute()
	}
}

// exchange is the request's, or a copy of it.
func (c *call) exchange(l *lua.LState) *filter.Exchange {
	if c == nil {
		l.RaiseError("the handle is used after its request")
	}
	return c.x
}

// unsent is the request's exchange, for functions that are there only before the head goes on.
func (c *call) unsent(l *lua.LState) *filter.Exchange {
	x := c.exchange(l)
	if c.later != nil {
		l.RaiseError("this is not possible any more: the headers have been sent on")
	}
	return x
}

// body waits for the body: body(evenIfThereIsNone).
func (m *machine) body(l *lua.LState) int {
	c := m.call
	x := c.unsent(l)
	if c.body == nil {
		text, complete, err := x.ReadBody(maxBody + 1)
		switch {
		case err != nil:
			m.end(filter.Abandon)
		case (!complete || len(text) > maxBody) && c.response:
			l.RaiseError("the answer's body is longer than %d bytes", maxBody)
		case !complete || len(text) > maxBody:
			m.end(x.Reply(consult.TooLong(fmt.Sprintf("a Lua script wants its body, which is longer than %d bytes", maxBody))))
		}
		c.body = &buffer{bytes: text}
		if s := c.stream; s != nil {
			s.ended, s.tail = true, x.Trailer()
		}
	}
	if len(c.body.bytes) == 0 && !l.OptBool(2, false) {
		return 0
	}
	return m.give(l, bufferClass, c.body)
}

// buffer is a body, or a piece of one, as scripts have it.
type buffer struct {
	bytes   []byte
	changed bool
}

// respond answers the request: respond(headers, body).
func (m *machine) respond(l *lua.LState) int {
	c := m.call
	x := c.unsent(l)
	if c.response {
		l.RaiseError("respond() is not there for answers")
	}
	r := filter.Reply{Details: "lua_response", Cause: failures.ConfiguredAnswer, Why: "a Lua script answers", Body: anyText(l, 3)}
	l.CheckTable(2).ForEach(func(name, value lua.LValue) {
		if name.String() == ":status" {
			r.Status, _ = strconv.Atoi(value.String()) // 0 is refused below
			return
		}
		eachText(value, func(text string) { r.Headers = consult.AppendLine(r.Headers, name.String(), text) })
	})
	if r.Status < 200 || r.Status > 599 {
		l.RaiseError(":status must be between 200-599")
	}
	m.end(x.Reply(r))
	return 0
}

// eachText calls f for a string, or for those of a table.
func eachText(v lua.LValue, f func(string)) {
	if t, ok := v.(*lua.LTable); ok {
		t.ForEach(func(_, one lua.LValue) { f(plain(one)) })
		return
	}
	f(plain(v))
}

// plain is a value in a table of headers.
func plain(v lua.LValue) string {
	if text, ok := textOf(v); ok {
		return text
	}
	return v.String()
}

func (m *machine) timestamp(l *lua.LState) int64 {
	if l.OptInt(2, 0) == 1 {
		return time.Now().UnixMicro()
	}
	return time.Now().UnixMilli()
}
