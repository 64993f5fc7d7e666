package lua

import (
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

// A bodyBuffer is a script's view of a whole body or of one chunk.
type bodyBuffer struct {
	call             *invocation
	bytes            []byte // owned by the exchange unless changed
	changedByScript  bool
	alreadyForwarded bool
}

// readWholeBody implements handle:body(alwaysWrap).
func readWholeBody(t *vm.Thread) int {
	in := selfInvocation(t)
	in.checkHeadersUnsent(t, "call body()")
	if in.body == nil {
		var bytes []byte
		var action filter.Action
		t.RunWithStateUnlocked(func() { bytes, action = callout.ReadWholeBody(in.exchange, "a Lua script") })
		if action != filter.Continue {
			in.abortWith(action)
		}
		t.AddTime(bodyTime(bytes))
		in.body = &bodyBuffer{call: in, bytes: bytes}
	}
	if len(in.body.bytes) == 0 && !t.Arg(2).Truthy() {
		return 0
	}
	return in.pushObject(t, bufferClass, in.body)
}

func selfBuffer(t *vm.Thread) *bodyBuffer {
	b := selfUserdata[*bodyBuffer](t)
	b.call.checkScope(t)
	if b.alreadyForwarded {
		t.Errorf("object used outside of proper scope")
	}
	return b
}

func bufferMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{
		"length": func(t *vm.Thread) int { return t.Return(vm.Int(len(selfBuffer(t).bytes))) },
		"getBytes": func(t *vm.Thread) int {
			b := selfBuffer(t)
			from := t.CheckInt(2)
			n := t.CheckInt(3)
			if from < 0 || n < 0 || from+n > len(b.bytes) {
				t.Errorf("index/length must be >= 0 and (index + length) must be <= buffer size")
			}
			return t.Return(t.Bytes(b.bytes[from : from+n]))
		},
		"setBytes": func(t *vm.Thread) int {
			b, text := selfBuffer(t), t.CheckString(2)
			b.call.chargeMemory(t, len(text)-b.replacementSize())
			b.bytes = []byte(text)
			b.changedByScript = true
			return t.Return(vm.Int(len(text)))
		},
	}
}

// replacementSize returns the size of the buffer if the script has replaced its
// contents, and 0 otherwise.
func (b *bodyBuffer) replacementSize() int {
	if b.changedByScript {
		return len(b.bytes)
	}
	return 0
}
