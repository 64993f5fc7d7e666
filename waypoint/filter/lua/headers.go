package lua

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filter/consult"
	"github.com/gowaypoint/gowaypoint/waypoint/header"

	lua "github.com/yuin/gopher-lua"
)

// fields are the headers of the call's message, or trailers.
type fields struct {
	m       *machine
	tail    *header.Fields // nil: the headers
	request bool           // those of the request, while the call is for its answer
}

func headersOf(l *lua.LState) consult.Headers {
	f := valueOf[*fields](l)
	if f.tail != nil {
		return consult.Headers{Fields: f.tail}
	}
	if x := f.m.call.exchange(l); f.request {
		return consult.Of(x.Request)
	}
	return consult.Of(f.m.call.head)
}

// changing is for functions that change headers.
func (m *machine) changing(l *lua.LState) consult.Headers {
	h := headersOf(l)
	if h.Head != nil {
		m.call.unsent(l)
		m.call.changed = true
	}
	return h
}

func (m *machine) headerMethods() map[string]lua.LGFunction {
	name := func(l *lua.LState) string { return strings.ToLower(l.CheckString(2)) }
	set := func(l *lua.LState, add bool) int {
		key, value := name(l), textAt(l, 3)
		h := m.changing(l)
		m.spend(len(key) + len(value) + 64 + h.Fields.Len()) // each change looks at all lines
		if strings.ContainsAny(value, "\r\n\x00") {
			l.RaiseError("%q is no value of a header", value)
		}
		switch got := h.Set(key, value, add); {
		case got == consult.BadPseudo:
			l.RaiseError("%s cannot be %q here", key, value)
		case got == consult.BadLine:
			l.RaiseError("%q is no name of a header", key)
		case got == consult.Frames && key != "content-length": // scripts set that after the body, which has set it already
			m.call.f.warn("a Lua script sets a header that belongs to the connection; it goes on without", "header", key)
		}
		return 0
	}
	return map[string]lua.LGFunction{
		"get": func(l *lua.LState) int {
			v, ok := headersOf(l).Joined(name(l))
			return found(l, v, ok)
		},
		"getAtIndex": func(l *lua.LState) int {
			v, ok := headersOf(l).Get(name(l), l.CheckInt(3))
			return found(l, v, ok)
		},
		"getNumValues": func(l *lua.LState) int {
			h, key, n := headersOf(l), name(l), 0
			for _, there := h.Get(key, 0); there; _, there = h.Get(key, n) {
				n++
			}
			l.Push(lua.LNumber(n))
			return 1
		},
		"add":     func(l *lua.LState) int { return set(l, true) },
		"replace": func(l *lua.LState) int { return set(l, false) },
		"remove": func(l *lua.LState) int {
			key := name(l)
			m.changing(l).Del(key)
			return 0
		},
		"setHttp1ReasonPhrase": nothing, "__pairs": headerPairs,
	}
}

// headerPairs goes through a copy: Envoy forbids changes meanwhile, and here they do no harm.
func headerPairs(l *lua.LState) int {
	var all [][2]string
	headersOf(l).Lines(func(name, value string) { all = append(all, [2]string{name, value}) })
	l.Push(l.NewFunction(func(l *lua.LState) int {
		if len(all) == 0 {
			return 0
		}
		l.Push(lua.LString(all[0][0]))
		l.Push(lua.LString(all[0][1]))
		all = all[1:]
		return 2
	}))
	return 1
}
