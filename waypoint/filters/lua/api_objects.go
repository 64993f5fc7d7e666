package lua

import (
	"encoding/base64"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// An envoyAPIObjectType is a type of object in Envoy's Lua API.
type envoyAPIObjectType uint8

const (
	streamHandleClass envoyAPIObjectType = iota
	headersClass
	bufferClass
	streamInfoClass
	filterStateClass
	connectionClass
	connectionInfoClass
	sslClass
	dynamicMetadataClass
	metadataClass
	routeClass // also for a virtual host
	publicKeyClass
	statsClass
	counterClass
	gaugeClass
	histogramClass
	objectClassCount
)

// methods returns the Lua methods of the class, including __pairs if it has
// one.
func (t envoyAPIObjectType) methods() vm.NativeFuncsByName {
	return [objectClassCount]func() vm.NativeFuncsByName{
		streamHandleClass:    streamHandleMethods,
		headersClass:         headerMethods,
		bufferClass:          bufferMethods,
		streamInfoClass:      streamInfoMethods,
		filterStateClass:     filterStateMethods,
		connectionClass:      connectionMethods,
		connectionInfoClass:  connectionInfoMethods,
		sslClass:             sslMethods,
		dynamicMetadataClass: dynamicMetadataMethods,
		metadataClass:        metadataMethods,
		routeClass:           routeMethods,
		publicKeyClass:       publicKeyMethods,
		statsClass:           statsMethods,
		counterClass:         counterMethods,
		gaugeClass:           gaugeMethods,
		histogramClass:       histogramMethods,
	}[t]()
}

// These are the two log levels that Envoy has and slog lacks.
const (
	levelTrace    = slog.LevelDebug - 4
	levelCritical = slog.LevelError + 4
)

// metatable returns the metatable of class c, which it creates on first use. As
// in Envoy, every object has the logging methods.
func (s *scriptState) metatable(c envoyAPIObjectType) *vm.Table {
	if s.classMetatables[c] != nil {
		return s.classMetatables[c]
	}
	methods := c.methods()
	for name, level := range map[string]slog.Level{
		"logTrace":    levelTrace,
		"logDebug":    slog.LevelDebug,
		"logInfo":     slog.LevelInfo,
		"logWarn":     slog.LevelWarn,
		"logErr":      slog.LevelError,
		"logCritical": levelCritical,
	} {
		methods[name] = func(t *vm.Thread) int {
			s.log(t, level, t.CheckString(2))
			return 0
		}
	}
	index, meta := s.NewLibrary(methods), s.NewTable(0, 3)
	s.SetField(meta, "__index", index.Value())
	s.SetField(meta, "__pairs", index.Field("__pairs"))
	s.SetField(meta, "__metatable", vm.Bool(false))
	s.Append(s.Registry, meta.Value())
	s.classMetatables[c] = meta
	return meta
}

// pushObject wraps the Go value data in a Lua object of the given class, such
// as headers, and pushes the object onto the Lua stack. It returns 1, the
// number of values pushed. The object may reference in, so a script that stores
// the object can keep in from being garbage collected.
func (in *invocation) pushObject(t *vm.Thread, of envoyAPIObjectType, data any) int {
	return t.Return(t.NewUserdata(data, in.luaState.metatable(of), scriptInvocationSizeBytes).AsLuaValue())
}

// runningScriptCall returns the script call that the Lua thread t is running.
// Lua API objects exist only within script calls.
func runningScriptCall(t *vm.Thread) *invocation { return t.HostData().(*invocation) }

// selfUserdata returns the data of the Lua object whose method is being called.
// It raises an error if the data is not a T.
func selfUserdata[T any](t *vm.Thread) T {
	if u := t.Arg(1).Userdata(); u != nil {
		if data, ok := u.Data.(T); ok {
			return data
		}
	}
	t.ArgTypeError(1, "object")
	panic("unreachable")
}

// selfInvocation returns the invocation of envoy_on_request or
// envoy_on_response that created the object whose Lua method is being called.
// For example, in handle:headers(), it returns the invocation that handle was
// passed to. It raises a Lua error if that is not the invocation currently
// running.
func selfInvocation(t *vm.Thread) *invocation {
	return selfUserdata[*invocation](t).checkScope(t)
}

// objectMethod returns the Go implementation of a Lua method that just returns
// another API object, such as connection:ssl(). The returned object has the
// class given by of. The new object refers to the same request as the object on
// which the method was called.
func objectMethod(of envoyAPIObjectType) vm.NativeFunc {
	return func(t *vm.Thread) int {
		in := selfInvocation(t)
		return in.pushObject(t, of, in)
	}
}

// returnOptionalString makes a Lua method return the given string if ok is
// true, and return no value otherwise. In Lua, returning no value differs from
// returning nil. For example, tostring(headers:get("x")) fails for a missing
// header, as it does in Envoy.
func returnOptionalString(t *vm.Thread, text string, ok bool) int {
	if !ok {
		return 0
	}
	return t.Return(t.String(text))
}

// noopMethod does nothing and returns no values. It is the stub for those
// unsupported methods of Envoy's Lua API that have no result.
func noopMethod(*vm.Thread) int { return 0 }

func streamHandleMethods() vm.NativeFuncsByName {
	// configured returns a Lua method whose result is an object that wraps a
	// part of the configuration.
	configured := func(of envoyAPIObjectType, part func(*invocation) *structpb.Struct) vm.NativeFunc {
		return func(t *vm.Thread) int {
			in := selfInvocation(t)
			return in.pushObject(t, of, part(in))
		}
	}
	return vm.NativeFuncsByName{
		"headers": func(t *vm.Thread) int {
			c := selfInvocation(t)
			if c.headersObject.Metatable == nil {
				c.headersVisibleToScript.call = c
				c.headersObject = vm.Userdata{
					Data:      &c.headersVisibleToScript,
					Metatable: c.luaState.metatable(headersClass),
					DataBytes: scriptInvocationSizeBytes,
				}
			}
			return t.Return(c.headersObject.AsLuaValue())
		},
		"requestHeaders": func(t *vm.Thread) int {
			c := selfInvocation(t)
			return c.pushObject(t, headersClass, &headerView{call: c, isRequest: c.isResponse})
		},
		"body":       readWholeBody,
		"bodyChunks": bodyChunks,
		"trailers":   awaitTrailers,
		"respond":    respondWithLocalReply,
		"httpCall":   httpCall,

		"metadata":    configured(metadataClass, (*invocation).routeMetadata),
		"route":       configured(routeClass, (*invocation).routeMetadata),
		"virtualHost": configured(routeClass, (*invocation).virtualHostMetadata),
		"filterContext": configured(metadataClass,
			func(c *invocation) *structpb.Struct { return c.filterContext }),
		"streamInfo":           objectMethod(streamInfoClass),
		"connection":           objectMethod(connectionClass),
		"connectionStreamInfo": objectMethod(connectionInfoClass),
		"stats": func(t *vm.Thread) int {
			c := selfInvocation(t)
			return c.pushObject(t, statsClass, c.luaFilter.stats)
		},
		"clearRouteCache": func(t *vm.Thread) int {
			selfInvocation(t).exchange.ClearRoute()
			return 0
		},
		"timestamp": func(t *vm.Thread) int { return t.Return(vm.NumberValue(float64(currentTimestamp(t)))) },
		"timestampString": func(t *vm.Thread) int {
			return t.Return(t.String(strconv.FormatInt(currentTimestamp(t), 10)))
		},

		"base64Escape":            base64Escape,
		"base64Decode":            base64Decode,
		"importPublicKey":         importPublicKey,
		"verifySignature":         verifySignature,
		"setUpstreamOverrideHost": noopMethod,
	}
}

func (in *invocation) route() *route.Route {
	r, _ := in.exchange.Route()
	matched, _ := r.(*route.Route)
	return matched
}

func (in *invocation) routeMetadata() *structpb.Struct {
	if r := in.route(); r != nil {
		return in.luaFilter.luaFilterMetadata(r.Metadata)
	}
	return nil
}

func (in *invocation) virtualHostMetadata() *structpb.Struct {
	if r := in.route(); r != nil && r.VirtualHost != nil {
		return in.luaFilter.luaFilterMetadata(r.VirtualHost.Metadata)
	}
	return nil
}

// timestampResolutionMicrosecond is the value of
// EnvoyTimestampResolution.MICROSECOND.
const timestampResolutionMicrosecond = 1

func currentTimestamp(t *vm.Thread) int64 {
	if t.OptInt(2, 0) == timestampResolutionMicrosecond {
		return time.Now().UnixMicro()
	}
	return time.Now().UnixMilli()
}

func base64Escape(t *vm.Thread) int {
	text := t.CheckString(2)
	t.ChargeScratch(len(text) + base64.StdEncoding.EncodedLen(len(text)))
	return t.Return(t.Bytes(base64.StdEncoding.AppendEncode(nil, []byte(text))))
}

// base64Decode implements handle:base64Decode. It is as lenient as Envoy: it
// ignores white space, and padding may be missing or consist of dots.
func base64Decode(t *vm.Thread) int {
	text := t.CheckString(2)
	t.ChargeScratch(2 * len(text))
	text = strings.Map(func(r rune) rune {
		switch r {
		case ' ', '\t', '\n', '\v', '\f', '\r':
			return -1
		case '.':
			return '='
		}
		return r
	}, text)
	encoding := base64.RawStdEncoding
	if strings.HasSuffix(text, "=") {
		encoding = base64.StdEncoding
	}
	plain, err := encoding.DecodeString(text)
	if err != nil {
		return t.Return(vm.Value{})
	}
	return t.Return(t.Bytes(plain))
}
