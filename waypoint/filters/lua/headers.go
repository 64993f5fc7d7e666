package lua

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// A headerView is a script's view of headers or trailers.
type headerView struct {
	call     *invocation
	trailers *header.Fields // nil for headers
	// isRequest is true if envoy_on_response is looking at the request headers.
	isRequest bool
}

// headerOverheadBytes is the memory that a header uses in addition to its name
// and value, in bytes.
const headerOverheadBytes = 96

// headersFromSelfArg returns the HTTP headers that a Lua method call such as
// headers:get() operates on, and the script invocation that they belong to.
func headersFromSelfArg(t *vm.Thread) (*invocation, callout.HeaderView) {
	f := selfUserdata[*headerView](t)
	in := f.call.checkScope(t)
	h := callout.NewHeaderView(in.head)
	if f.trailers != nil {
		h = callout.HeaderView{Fields: f.trailers}
	} else if f.isRequest {
		h = callout.NewHeaderView(in.exchange.Request)
	}
	return in, h
}

// getHeadersForModification is like headersFromSelfArg, for methods that modify
// the headers. It raises an error if the headers have already been forwarded.
func getHeadersForModification(t *vm.Thread) (*invocation, callout.HeaderView) {
	in, h := headersFromSelfArg(t)
	if h.Head != nil {
		in.checkHeadersUnsent(t, "modify the headers")
		in.headersChanged = true
	}
	return in, h
}

func headerNameArg(t *vm.Thread) string { return strings.ToLower(t.CheckString(2)) }

func headerMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{
		"get": func(t *vm.Thread) int {
			_, h := headersFromSelfArg(t)
			v, ok := h.JoinedValues(headerNameArg(t))
			return returnOptionalString(t, v, ok)
		},
		"getAtIndex": func(t *vm.Thread) int {
			_, h := headersFromSelfArg(t)
			v, ok := h.Get(headerNameArg(t), t.CheckInt(3))
			return returnOptionalString(t, v, ok)
		},
		"getNumValues": func(t *vm.Thread) int {
			_, h := headersFromSelfArg(t)
			for name, n := headerNameArg(t), 0; ; n++ {
				if _, ok := h.Get(name, n); !ok {
					return t.Return(vm.Int(n))
				}
				t.CheckTime()
			}
		},
		"add":     func(t *vm.Thread) int { return setHeader(t, true) },
		"replace": func(t *vm.Thread) int { return setHeader(t, false) },
		"remove": func(t *vm.Thread) int {
			in, h := getHeadersForModification(t)
			name := headerNameArg(t)
			in.changesLength = in.changesLength || name == "content-length"
			h.Del(name)
			return 0
		},
		"setHttp1ReasonPhrase": noopMethod,
		"__pairs":              iterateHeaders,
	}
}

// setHeader implements the Lua methods headers:add and headers:replace.
//
// An invalid header fails the whole request. An ordinary Lua error would only
// skip the rest of the script, so a client could use an invalid header to
// bypass the script's access checks. Envoy accepts the header and runs the rest
// of the script.
func setHeader(t *vm.Thread, add bool) int {
	in, h := getHeadersForModification(t)
	name, value := headerNameArg(t), t.CheckString(3)
	in.changesLength = in.changesLength || name == "content-length"
	if old, ok := h.Get(name, 0); ok && !add {
		in.chargeMemory(t, max(len(value)-len(old), 0))
	} else {
		in.chargeMemory(t, headerOverheadBytes+len(name)+len(value))
	}
	if strings.ContainsAny(value, "\r\n\x00") {
		abortScriptf("invalid value for header %.100q: it contains a line break or a NUL byte", name)
	}
	outcome := h.Set(name, value, add)
	switch {
	case outcome == callout.SetHeaderInvalidPseudo:
		abortScriptf("cannot set pseudo-header %.100q to %.100q", name, value)
	case outcome == callout.SetHeaderInvalid:
		abortScriptf("invalid name or value of header %.100q", name)
	case outcome == callout.SetHeaderProtected && name != "content-length":
		// setBytes updates content-length.
		in.luaFilter.warn("ignoring a connection-level header that a Lua script set", "header", name)
	}
	return 0
}

// iterateHeaders implements pairs(headers). It iterates over a copy, so the
// script may change the headers during the iteration, which Envoy forbids.
func iterateHeaders(t *vm.Thread) int {
	_, h := headersFromSelfArg(t)
	lines := t.NewTable(2*h.Fields.Len()+8, 0)
	t.Push(lines.Value())
	h.ForEachHeader(func(name, value string) {
		t.Append(lines, t.String(name))
		t.Append(lines, t.String(value))
	})
	done := 0
	return t.Return(t.NewFunction(func(t *vm.Thread) int {
		if done == lines.Len() {
			return 0
		}
		done += 2
		return t.Return(lines.Get(vm.Int(done-1)), lines.Get(vm.Int(done)))
	}, lines.Value()))
}

// forEachTableHeader calls yield for each header in a Lua table whose values
// are strings or lists of strings. It returns the memory that these headers
// use, in bytes.
func forEachTableHeader(t *vm.Thread, headers *vm.Table, yield func(name, value string)) (size int) {
	line := func(key, value vm.Value) {
		name, nameOK := key.CoerceToString()
		text, valueOK := value.CoerceToString()
		if !nameOK || !valueOK {
			t.Errorf("invalid header table: names must be strings, and values must be strings or lists of strings")
		}
		n := headerOverheadBytes + len(name) + len(text)
		t.CheckTime()
		t.ChargeScratch(n)
		size += n
		yield(strings.ToLower(name), text)
	}
	for key, value := t.NextTableEntry(headers, vm.Value{}); !key.IsNil(); key, value = t.NextTableEntry(headers, key) {
		list := value.Table()
		if list == nil {
			line(key, value)
			continue
		}
		for i, element := t.NextTableEntry(list, vm.Value{}); !i.IsNil(); i, element = t.NextTableEntry(list, i) {
			line(key, element)
		}
	}
	return size
}
