package wasm

import (
	"context"
	"encoding/binary"
	"log/slog"
	"math"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// result is what a function of the host returns (proxy_status_t).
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

// function is one of the host's, for plugins to call.
type hostFunction struct {
	// params has a letter for each parameter. i is a number of 32 bits, I one of 64; p and l are where some bytes are in the plugin's memory, and how many; o is where
	// a result goes.
	params string
	// call gets parameters that have passed [function.takes].
	call func(in *instance, a []uint64) abiStatus
}

// takes clears the upper halves of parameters of 32 bits, which mean nothing. false: the plugin names bytes outside of its memory.
func (f *hostFunction) validateArgs(in *instance, a []uint64) bool {
	for i, kind := range []byte(f.params) {
		if kind != 'I' {
			a[i] &= math.MaxUint32
		}
		if kind == 'l' && a[i-1]+a[i] > uint64(in.memory.Size()) {
			return false
		}
	}
	return true
}

// functions are those of the ABI, from version 0.1.0 to 0.2.1.
func hostFunctions() map[string]hostFunction {
	return map[string]hostFunction{
		"proxy_log":           {"ipl", logMessage},
		"proxy_get_log_level": {"o", getLogLevel},
		"proxy_get_current_time_nanoseconds": {
			"o", func(in *instance, a []uint64) abiStatus {
				return in.writeUint64(a[0], uint64(time.Now().UnixNano()))
			},
		}, //nolint:gosec // after 1970
		"proxy_set_tick_period_milliseconds": {"i", func(in *instance, a []uint64) abiStatus {
			in.setTickPeriod(time.Duration(a[0]) * time.Millisecond)
			return statusOK
		}},
		"proxy_get_configuration": {
			"oo", func(in *instance, a []uint64) abiStatus { return copyToPlugin(in, in.config, a[0], a[1]) },
		},
		"proxy_get_status":            {"ooo", getCallStatus},
		"proxy_set_effective_context": {"i", setEffectiveContext},
		"proxy_done":                  {"", pluginDone},
		"proxy_call_foreign_function": {"pliioo", callForeignFunction},
		"proxy_continue_request": {
			"", func(in *instance, _ []uint64) abiStatus { return continueStream(in, []uint64{dirRequest}) },
		},
		"proxy_continue_response": {
			"", func(in *instance, _ []uint64) abiStatus { return continueStream(in, []uint64{dirResponse}) },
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
		"proxy_enqueue_shared_queue":     {"ipl", enqueue},
		"proxy_dequeue_shared_queue":     {"ioo", dequeue},
		"proxy_define_metric":            {"iplo", defineMetric},
		"proxy_increment_metric":         {"iI", incrementMetric},
		"proxy_record_metric":            {"iI", recordMetric},
		"proxy_get_metric":               {"io", getMetric},
		"proxy_http_call":                {"plplpliiio", httpCall},
		"proxy_grpc_call":                {"plplplplplio", grpcCall},
		"proxy_grpc_stream":              {"plplplplo", grpcStream},
		"proxy_grpc_send":                {"ipli", grpcSend},
		"proxy_grpc_cancel":              {"i", grpcCancel},
		"proxy_grpc_close":               {"i", grpcClose},
	}
}

// link gives a module the functions that it asks for. Those that are not here answer "unimplemented", and it is noted who asked.
func linkHostFunctions(r wazero.Runtime, code wazero.CompiledModule) error {
	known := hostFunctions()
	b := r.NewHostModuleBuilder("env")
	for _, f := range code.ImportedFunctions() {
		module, name, _ := f.Import()
		if module != "env" {
			continue
		}
		k := known[name]
		if k.call == nil || len(k.params) != len(f.ParamTypes()) || len(f.ResultTypes()) != 1 {
			k = hostFunction{"", func(in *instance, _ []uint64) abiStatus {
				in.plugin.recordUnimplemented(name)
				return statusUnimplemented
			}}
		}
		results := len(f.ResultTypes())
		b.NewFunctionBuilder().WithGoModuleFunction(
			api.GoModuleFunc(func(ctx context.Context, _ api.Module, stack []uint64) {
				in, _ := ctx.Value(instanceKey{}).(*instance)
				in.chargeWork(hostCallCost)
				got := statusInvalidMemoryAccess
				if in.memory != nil && k.validateArgs(in, stack) { // A start function runs before memory is set.
					got = k.call(in, stack)
				}
				if results > 0 {
					stack[0] = uint64(got)
				}
			}), f.ParamTypes(), f.ResultTypes()).Export(name)
	}
	_, err := b.Instantiate(context.Background())
	return err
}

// bytes are those that two parameters name, a p and an l. They are valid until the plugin runs again.
func (in *instance) readBytes(at, length uint64) []byte {
	b, _ := in.memory.Read(uint32(at), uint32(length)) //nolint:gosec // takes has seen to it that they are there
	in.chargeWork(len(b))
	return b
}

func (in *instance) writeUint32(at uint64, v uint32) abiStatus {
	if !in.memory.WriteUint32Le(uint32(at), v) { //nolint:gosec // it has 32 bits
		return statusInvalidMemoryAccess
	}
	return statusOK
}

func (in *instance) writeUint64(at, v uint64) abiStatus {
	if !in.memory.WriteUint64Le(uint32(at), v) { //nolint:gosec // likewise
		return statusInvalidMemoryAccess
	}
	return statusOK
}

// give copies bytes into memory that the plugin allocates, and writes where they are and how many.
func copyToPlugin[T string | []byte](in *instance, b T, ptrAddr, lengthAddr uint64) abiStatus {
	in.chargeWork(len(b))
	at, length := uint32(0), uint32(len(b)) //nolint:gosec // spend bounds it
	if length > 0 {
		in.allocStack[0] = uint64(length)
		if err := in.alloc.CallWithStack(in, in.allocStack[:]); err != nil {
			panic(err) // The allocator has trapped, so the callback must not continue.
		}
		at = uint32(in.allocStack[0]) //nolint:gosec // the upper half means nothing
	}
	dst, ok := in.memory.Read(at, length)
	if !ok || at == 0 && length > 0 || in.writeUint32(ptrAddr, at) != statusOK {
		return statusInvalidMemoryAccess
	}
	copy(dst, b)
	return in.writeUint32(lengthAddr, length)
}

func setEffectiveContext(in *instance, a []uint64) abiStatus {
	s := in.streams[uint32(a[0])] //nolint:gosec // it has 32 bits
	if s == nil && a[0] != rootContextID {
		return statusBadArgument
	}
	in.currentStream = s
	return statusOK
}

// levels are those of the ABI: trace, debug, info, warn, error, critical.
var logLevels = [...]slog.Level{
	slog.LevelDebug - 4, slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError, slog.LevelError + 4,
}

func logMessage(in *instance, a []uint64) abiStatus {
	text, level := in.readBytes(a[1], a[2]), a[0]
	if level >= uint64(len(logLevels)) {
		return statusBadArgument
	}
	if in.plugin.log.Enabled(in, logLevels[level]) {
		in.plugin.log.Log(in, logLevels[level], "wasm log: "+string(text))
	}
	return statusOK
}

func getLogLevel(in *instance, a []uint64) abiStatus {
	for i, l := range logLevels {
		if in.plugin.log.Enabled(in, l) {
			return in.writeUint32(a[0], uint32(i)) //nolint:gosec // a few
		}
	}
	return in.writeUint32(a[0], uint32(len(logLevels)))
}

// foreign are functions that a build of Envoy may add. Here is the one that plugins use: to have the request routed anew.
func callForeignFunction(in *instance, a []uint64) abiStatus {
	name := in.readBytes(a[0], a[1])
	if string(name) == "clear_route_cache" {
		return clearRouteCache(in, nil)
	}
	in.plugin.recordUnimplemented("the foreign function " + string(name))
	return statusNotFound
}

// readPairs reads a list of pairs.
func decodePairs(b []byte) (list [][2]string, ok bool) {
	if len(b) == 0 {
		return nil, true
	}
	if len(b) < 4 {
		return nil, false
	}
	n := uint64(binary.LittleEndian.Uint32(b))
	lengths := b[4:]
	if n*10 > uint64(len(lengths)) { // two lengths and two zeros each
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
