package lua

import (
	"encoding/base64"
	"log/slog"
	"strconv"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/route"

	lua "github.com/yuin/gopher-lua"
)

// class is a kind of object that scripts hold.
type class uint8

const (
	handleClass class = iota
	headersClass
	bufferClass
	infoClass
	stateClass
	connectionClass
	connectionInfoClass
	sslClass
	dynamicClass
	tableClass
	ruleClass // a route, or a virtual host
	keyClass
	statsClass
	counterClass
	gaugeClass
	histogramClass
	classCount
)

// methods are those of a class, with __pairs if its objects can be gone through.
func (m *machine) methods(c class) map[string]lua.LGFunction {
	return [classCount]func() map[string]lua.LGFunction{
		handleClass: m.handleMethods, headersClass: m.headerMethods, bufferClass: m.bufferMethods, infoClass: m.infoMethods, stateClass: m.stateMethods,
		connectionClass: m.connectionMethods, connectionInfoClass: m.connectionInfoMethods, sslClass: m.sslMethods, dynamicClass: m.dynamicMethods, tableClass: tableMethods,
		ruleClass: m.ruleMethods, keyClass: keyMethods, statsClass: m.statsMethods, counterClass: counterMethods, gaugeClass: gaugeMethods, histogramClass: histogramMethods,
	}[c]()
}

// Levels of the log, below and above slog's four.
const (
	levelTrace    = slog.LevelDebug - 4
	levelCritical = slog.LevelError + 4
)

// object makes one. As in Envoy, every object can log.
func (m *machine) object(c class, value any) *lua.LUserData {
	if m.classes[c] == nil {
		methods := m.methods(c)
		for name, level := range map[string]slog.Level{
			"logTrace": levelTrace, "logDebug": slog.LevelDebug, "logInfo": slog.LevelInfo, "logWarn": slog.LevelWarn, "logErr": slog.LevelError, "logCritical": levelCritical,
		} {
			methods[name] = func(l *lua.LState) int { m.log(level, textAt(l, 2)); return 0 }
		}
		index := m.l.SetFuncs(m.l.CreateTable(0, len(methods)), methods)
		m.classes[c] = m.constants(map[string]lua.LValue{"__index": index, "__pairs": index.RawGetString("__pairs"), "__metatable": lua.LFalse})
	}
	return &lua.LUserData{Value: value, Metatable: m.classes[c]}
}

// give returns a new object to the script.
func (m *machine) give(l *lua.LState, c class, value any) int {
	l.Push(m.object(c, value))
	return 1
}

// found returns a text to the script, or nothing if there is none. That is not nil: tostring(headers:get("x")) is a mistake in Envoy too.
func found(l *lua.LState, text string, ok bool) int {
	if !ok {
		return 0
	}
	l.Push(lua.LString(text))
	return 1
}

// valueOf is what the object stands for whose method is called.
func valueOf[T any](l *lua.LState) T {
	v, ok := l.CheckUserData(1).Value.(T)
	if !ok {
		l.ArgError(1, "an object of another kind")
	}
	return v
}

func (m *machine) log(level slog.Level, text string) {
	if m.call != nil {
		m.call.f.log(level, text)
	}
}

func (m *machine) handleMethods() map[string]lua.LGFunction {
	about := func(c class) lua.LGFunction { return func(l *lua.LState) int { return m.give(l, c, m) } }
	rule := func(l *lua.LState) (ofRoute, ofHost *structpb.Struct) {
		r, _ := m.call.exchange(l).Route()
		to, _ := r.(*route.Route)
		if to != nil {
			ofRoute = m.call.f.metadata(to.Metadata)
		}
		if to != nil && to.Host != nil {
			ofHost = m.call.f.metadata(to.Host.Metadata)
		}
		return ofRoute, ofHost
	}
	return map[string]lua.LGFunction{
		"headers": func(l *lua.LState) int { l.Push(m.headers); return 1 },
		"requestHeaders": func(l *lua.LState) int {
			m.call.exchange(l)
			return m.give(l, headersClass, &fields{m: m, request: m.call.response})
		},
		"body": m.body,
		"bodyChunks": func(l *lua.LState) int {
			m.call.unsent(l)
			l.Push(l.NewFunction(m.nextChunk))
			return 1
		},
		"trailers": m.awaitTrailers, "respond": m.respond, "httpCall": m.httpCall,
		"metadata":      func(l *lua.LState) int { s, _ := rule(l); return m.give(l, tableClass, s) },
		"route":         func(l *lua.LState) int { s, _ := rule(l); return m.give(l, ruleClass, s) },
		"virtualHost":   func(l *lua.LState) int { _, s := rule(l); return m.give(l, ruleClass, s) },
		"filterContext": func(l *lua.LState) int { m.call.exchange(l); return m.give(l, tableClass, m.call.context) },
		"stats":         func(l *lua.LState) int { m.call.exchange(l); return m.give(l, statsClass, m.call.f.stats) },
		"streamInfo":    about(infoClass), "connection": about(connectionClass), "connectionStreamInfo": about(connectionInfoClass),
		"clearRouteCache": func(l *lua.LState) int { m.call.exchange(l).ClearRoute(); return 0 },
		"base64Escape": func(l *lua.LState) int {
			text := textAt(l, 2)
			m.spend(2 * len(text))
			l.Push(lua.LString(base64.StdEncoding.EncodeToString([]byte(text))))
			return 1
		},
		"base64Decode": func(l *lua.LState) int {
			text := textAt(l, 2)
			m.spend(len(text))
			plain, ok := fromBase64(text)
			if ok {
				l.Push(lua.LString(plain))
			} else {
				l.Push(lua.LNil)
			}
			return 1
		},
		"timestamp":       func(l *lua.LState) int { l.Push(lua.LNumber(m.timestamp(l))); return 1 },
		"timestampString": func(l *lua.LState) int { l.Push(lua.LString(strconv.FormatInt(m.timestamp(l), 10))); return 1 },
		"importPublicKey": m.importPublicKey, "verifySignature": verifySignature, "setUpstreamOverrideHost": nothing,
	}
}

// nothing is a method that has no effect here, which the census says.
func nothing(*lua.LState) int { return 0 }

// fromBase64 is as lenient as Envoy: spaces are passed over, and padding may be missing, or be dots.
func fromBase64(text string) (plain []byte, ok bool) {
	text = strings.ReplaceAll(strings.Join(strings.Fields(text), ""), ".", "=")
	encoding := base64.RawStdEncoding
	if strings.HasSuffix(text, "=") {
		encoding = base64.StdEncoding
	}
	plain, err := encoding.DecodeString(text)
	return plain, err == nil
}

func (m *machine) bufferMethods() map[string]lua.LGFunction {
	of := valueOf[*buffer]
	return map[string]lua.LGFunction{
		"length": func(l *lua.LState) int { l.Push(lua.LNumber(len(of(l).bytes))); return 1 },
		"getBytes": func(l *lua.LState) int {
			b, from, n := of(l), l.CheckInt(2), l.CheckInt(3)
			if from < 0 || n < 0 || n > len(b.bytes) || from > len(b.bytes)-n {
				l.RaiseError("index/length must be >= 0 and (index + length) must be <= buffer size")
			}
			m.spend(n)
			l.Push(lua.LString(b.bytes[from : from+n]))
			return 1
		},
		"setBytes": func(l *lua.LState) int {
			b := of(l)
			b.bytes, b.changed = []byte(textAt(l, 2)), true
			m.spend(len(b.bytes))
			l.Push(lua.LNumber(len(b.bytes)))
			return 1
		},
	}
}
