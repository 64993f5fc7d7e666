package wasm

import (
	"context"
	"encoding/binary"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// An abiStatus is the status that a host function returns to a plugin
// (proxy_status_t).
type abiStatus uint32

const (
	statusOK                  abiStatus = 0
	statusNotFound            abiStatus = 1
	statusBadArgument         abiStatus = 2
	statusParseFailure        abiStatus = 4
	statusInvalidMemoryAccess abiStatus = 6
	statusEmpty               abiStatus = 7
	statusCasMismatch         abiStatus = 8
	statusInternalFailure     abiStatus = 10
	statusUnimplemented       abiStatus = 12
)

// A hostFunction is a function of the Proxy-Wasm ABI that plugins can call.
type hostFunction struct {
	// paramTypeLetters has one letter for each parameter: i for a 32-bit
	// integer, I for a 64-bit integer, p and l for the address and the length
	// of bytes in the plugin's memory, and o for the address at which a result
	// is stored.
	paramTypeLetters string
	// implementation implements the function. Its arguments have passed
	// [hostFunction.validateArgs].
	implementation func(in *moduleInstance, a []uint64) abiStatus
}

// validateArgs reports whether every byte range in a host function's arguments
// lies within the plugin's memory. It also clears the upper half of each 32-bit
// argument, which is undefined.
func (f *hostFunction) validateArgs(in *moduleInstance, a []uint64) bool {
	for i, kind := range []byte(f.paramTypeLetters) {
		if kind != 'I' {
			a[i] &= math.MaxUint32
		}
		if kind == 'l' && a[i-1]+a[i] > uint64(in.memory.Size()) {
			return false
		}
	}
	return true
}

// hostFunctions returns the host functions of Proxy-Wasm ABI versions 0.1.0 to
// 0.2.1, by name.
func hostFunctions() map[string]hostFunction {
	return map[string]hostFunction{
		"proxy_log":           {"ipl", logMessage},
		"proxy_get_log_level": {"o", getLogLevel},
		"proxy_get_current_time_nanoseconds": {
			"o", func(in *moduleInstance, a []uint64) abiStatus {
				return in.writeUint64(a[0], uint64(time.Now().UnixNano()))
			},
		},
		"proxy_set_tick_period_milliseconds": {"i", func(in *moduleInstance, a []uint64) abiStatus {
			in.setOnTickTimerPeriod(time.Duration(a[0]) * time.Millisecond)
			return statusOK
		}},
		"proxy_get_configuration": {
			"oo", func(in *moduleInstance, a []uint64) abiStatus {
				return copyToPlugin(in, in.currentConfigBuffer, a[0], a[1])
			},
		},
		"proxy_get_status":            {"ooo", handleProxyGetStatus},
		"proxy_set_effective_context": {"i", setEffectiveContext},
		"proxy_done":                  {"", handleProxyDone},
		"proxy_call_foreign_function": {"plploo", callForeignFunction},
		"proxy_continue_request": {
			"", func(in *moduleInstance, _ []uint64) abiStatus {
				return continueStream(in, []uint64{directionRequest})
			},
		},
		"proxy_continue_response": {
			"", func(in *moduleInstance, _ []uint64) abiStatus {
				return continueStream(in, []uint64{directionResponse})
			},
		},
		"proxy_continue_stream":          {"i", continueStream},
		"proxy_close_stream":             {"i", closeStream},
		"proxy_clear_route_cache":        {"", clearRouteCache},
		"proxy_send_local_response":      {"iplplpli", sendLocalResponse},
		"proxy_get_header_map_pairs":     {"ioo", getHeaderPairs},
		"proxy_set_header_map_pairs":     {"ipl", setHeaderPairs},
		"proxy_get_header_map_value":     {"iploo", getHeaderValue},
		"proxy_add_header_map_value":     {"iplpl", addHeaderValue},
		"proxy_replace_header_map_value": {"iplpl", replaceHeaderValue},
		"proxy_remove_header_map_value":  {"ipl", removeHeaderValue},
		"proxy_get_header_map_size":      {"io", getHeaderMapSize},
		"proxy_get_buffer_bytes":         {"iiioo", getBufferBytes},
		"proxy_set_buffer_bytes":         {"iiipl", setBufferBytes},
		"proxy_get_buffer_status":        {"ioo", getBufferStatus},
		"proxy_get_property":             {"ploo", getProperty},
		"proxy_set_property":             {"plpl", setProperty},
		"proxy_get_shared_data":          {"plooo", getSharedData},
		"proxy_set_shared_data":          {"plpli", setSharedData},
		"proxy_register_shared_queue":    {"plo", registerQueue},
		"proxy_resolve_shared_queue":     {"plplo", resolveQueue},
		"proxy_enqueue_shared_queue":     {"ipl", enqueueSharedQueue},
		"proxy_dequeue_shared_queue":     {"ioo", dequeueSharedQueue},
		"proxy_define_metric":            {"iplo", defineMetric},
		"proxy_increment_metric":         {"iI", incrementMetric},
		"proxy_record_metric":            {"iI", recordMetric},
		"proxy_get_metric":               {"io", getMetric},
		"proxy_http_call":                {"plplpliiio", httpCall},
		"proxy_grpc_call":                {"plplplplplio", grpcCall},
		"proxy_grpc_stream":              {"plplplplo", openGRPCStream},
		"proxy_grpc_send":                {"ipli", grpcSend},
		"proxy_grpc_cancel":              {"i", grpcCancel},
		"proxy_grpc_close":               {"i", grpcClose},
	}
}

// linkHostFunctions registers with the runtime r the Proxy-Wasm host functions
// that the compiled module imports from "env". An unknown function is linked to
// a stub that returns statusUnimplemented and records the call.
func linkHostFunctions(r wazero.Runtime, code wazero.CompiledModule) error {
	known := hostFunctions()
	b := r.NewHostModuleBuilder("env")
	for _, f := range code.ImportedFunctions() {
		module, name, _ := f.Import()
		if module != "env" {
			continue
		}
		k := known[name]
		if k.implementation == nil || len(k.paramTypeLetters) != len(f.ParamTypes()) || len(f.ResultTypes()) != 1 {
			k = hostFunction{"", func(in *moduleInstance, _ []uint64) abiStatus {
				// C++ plugins send this notice, which needs no action.
				if name != "emscripten_notify_memory_growth" {
					in.plugin.recordUnimplementedHostCall(name)
				}
				return statusUnimplemented
			}}
		}
		results := len(f.ResultTypes())
		b.NewFunctionBuilder().WithGoModuleFunction(
			api.GoModuleFunc(func(ctx context.Context, _ api.Module, stack []uint64) {
				in, _ := ctx.Value(moduleInstanceContextKey{}).(*moduleInstance)
				in.chargeHostCopyBytes(hostCallCopyBytes)
				got := statusInvalidMemoryAccess
				// A start function runs before in.memory is set.
				if in.memory != nil && k.validateArgs(in, stack) {
					got = k.implementation(in, stack)
				}
				if results > 0 {
					stack[0] = uint64(got)
				}
			}), f.ParamTypes(), f.ResultTypes()).Export(name)
	}
	_, err := b.Instantiate(context.Background())
	return err
}

// readBytes returns a range of the plugin's memory, given its address and
// length. The range must have been checked by [hostFunction.validateArgs]. The
// result is valid until the plugin runs again.
func (in *moduleInstance) readBytes(at, length uint64) []byte {
	b, _ := in.memory.Read(uint32(at), uint32(length)) // validateArgs has checked the range
	in.chargeHostCopyBytes(len(b))
	return b
}

func (in *moduleInstance) writeUint32(at uint64, v uint32) abiStatus {
	if !in.memory.WriteUint32Le(uint32(at), v) { // a 32-bit argument
		return statusInvalidMemoryAccess
	}
	return statusOK
}

func (in *moduleInstance) writeUint64(at, v uint64) abiStatus {
	if !in.memory.WriteUint64Le(uint32(at), v) { // a 32-bit argument
		return statusInvalidMemoryAccess
	}
	return statusOK
}

// copyToPlugin copies b into memory that the plugin allocates. It stores the
// address of the copy at ptrAddr and its length at lengthAddr.
func copyToPlugin[T string | []byte](in *moduleInstance, b T, ptrAddr, lengthAddr uint64) abiStatus {
	in.chargeHostCopyBytes(len(b))
	at, length := uint32(0), uint32(len(b)) // bounded by chargeHostCopyBytes
	if length > 0 {
		in.allocFuncArgsBuf[0] = uint64(length)
		if err := in.allocFunc.CallWithStack(in, in.allocFuncArgsBuf[:]); err != nil {
			// The allocator has trapped, so the callback must not continue.
			panic(err)
		}
		at = uint32(in.allocFuncArgsBuf[0]) // the upper half is undefined
	}
	dst, ok := in.memory.Read(at, length)
	if !ok || (at == 0 && length > 0) || in.writeUint32(ptrAddr, at) != statusOK {
		return statusInvalidMemoryAccess
	}
	copy(dst, b)
	return in.writeUint32(lengthAddr, length)
}

func setEffectiveContext(in *moduleInstance, a []uint64) abiStatus {
	s := in.streamContextsByID[uint32(a[0])] // a 32-bit argument
	if s == nil && a[0] != rootContextID {
		return statusBadArgument
	}
	in.currentStream = s
	return statusOK
}

// logLevels maps the ABI's log levels (trace, debug, info, warn, error,
// critical) to slog levels.
var logLevels = [...]slog.Level{
	slog.LevelDebug - 4, slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError, slog.LevelError + 4,
}

func logMessage(in *moduleInstance, a []uint64) abiStatus {
	text, level := in.readBytes(a[1], a[2]), a[0]
	if level >= uint64(len(logLevels)) {
		return statusBadArgument
	}
	if level == uint64(len(logLevels)-1) { // critical
		_, _ = outputWriter{in, logLevels[level]}.Write(append(slices.Clip(text), '\n'))
	} else if in.plugin.log.Enabled(in, logLevels[level]) {
		in.plugin.log.Log(in, logLevels[level], "wasm log: "+string(text))
	}
	return statusOK
}

func getLogLevel(in *moduleInstance, a []uint64) abiStatus {
	for i, l := range logLevels {
		if in.plugin.log.Enabled(in, l) {
			return in.writeUint32(a[0], uint32(i))
		}
	}
	return in.writeUint32(a[0], uint32(len(logLevels)))
}

// callForeignFunction implements proxy_call_foreign_function, which calls
// functions that a build of Envoy may add.
func callForeignFunction(in *moduleInstance, a []uint64) abiStatus {
	name := in.readBytes(a[0], a[1])
	argument := in.readBytes(a[2], a[3])
	switch string(name) {
	case "clear_route_cache":
		return clearRouteCache(in, nil)
	case "expr_create":
		return in.createExpression(string(argument), a[4], a[5])
	case "expr_evaluate":
		return in.evaluateExpression(argument, a[4], a[5])
	case "expr_delete":
		return in.deleteExpression(argument)
	}
	in.plugin.recordUnimplementedHostCall("the foreign function " + string(name))
	return statusNotFound
}

// decodeHeaderPairs decodes a list of name-value pairs in the ABI's
// serialization. It returns false if b is malformed.
func decodeHeaderPairs(b []byte) (list [][2]string, ok bool) {
	if len(b) == 0 {
		return nil, true
	}
	if len(b) < 4 {
		return nil, false
	}
	n := uint64(binary.LittleEndian.Uint32(b))
	lengths := b[4:]
	if n*10 > uint64(len(lengths)) { // two lengths and two NULs per pair
		return nil, false
	}
	rest := lengths[8*n:]
	take := func(length uint32) (string, bool) {
		if uint64(length)+1 > uint64(len(rest)) {
			return "", false
		}
		text := string(rest[:length])
		rest = rest[length+1:]
		return text, true
	}
	for i := range n {
		name, ok1 := take(binary.LittleEndian.Uint32(lengths[8*i:]))
		value, ok2 := take(binary.LittleEndian.Uint32(lengths[8*i+4:]))
		if !ok1 || !ok2 {
			return nil, false
		}
		list = append(list, [2]string{name, value})
	}
	return list, true
}
