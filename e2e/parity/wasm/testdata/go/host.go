package main

import (
	"encoding/binary"
	"unsafe"
)

const (
	requestHeaders = 0
	goesOn         = 0
	pauses         = 1
)

func main() {}

//go:wasmexport proxy_abi_version_0_2_1
func version() {}

//go:wasmexport proxy_on_context_create
func create(id, root uint32) {}

//go:wasmexport proxy_on_vm_start
func start(id, size uint32) uint32 { return 1 }

// The following declarations import the host functions of the Proxy-Wasm ABI
// 0.2.1 (github.com/proxy-wasm/spec) that the plugins use, and wrap them for
// Go.

//go:wasmimport env proxy_log
func proxyLog(level uint32, text unsafe.Pointer, size uint32) uint32

//go:wasmimport env proxy_get_header_map_value
func proxyGetValue(kind uint32, name unsafe.Pointer, nameSize uint32, value, valueSize unsafe.Pointer) uint32

//go:wasmimport env proxy_add_header_map_value
func proxyAddValue(kind uint32, name unsafe.Pointer, nameSize uint32, value unsafe.Pointer, valueSize uint32) uint32

//go:wasmimport env proxy_replace_header_map_value
func proxyReplaceValue(kind uint32, name unsafe.Pointer, nameSize uint32, value unsafe.Pointer, valueSize uint32) uint32

//go:wasmimport env proxy_remove_header_map_value
func proxyRemoveValue(kind uint32, name unsafe.Pointer, nameSize uint32) uint32

//go:wasmimport env proxy_get_buffer_bytes
func proxyGetBuffer(kind, start, length uint32, data, size unsafe.Pointer) uint32

//go:wasmimport env proxy_set_buffer_bytes
func proxySetBuffer(kind, start, length uint32, data unsafe.Pointer, size uint32) uint32

//go:wasmimport env proxy_get_property
func proxyGetProperty(path unsafe.Pointer, pathSize uint32, value, valueSize unsafe.Pointer) uint32

//go:wasmimport env proxy_send_local_response
func proxySendResponse(
	status uint32, details unsafe.Pointer, detailsSize uint32, body unsafe.Pointer, bodySize uint32,
	headers unsafe.Pointer, headersSize, grpc uint32,
) uint32

//go:wasmimport env proxy_http_call
func proxyHTTPCall(
	cluster unsafe.Pointer, clusterSize uint32, headers unsafe.Pointer, headersSize uint32, body unsafe.Pointer,
	bodySize uint32, trailers unsafe.Pointer, trailersSize, timeout uint32, token unsafe.Pointer,
) uint32

//go:wasmimport env proxy_grpc_call
func proxyGRPCCall(
	to unsafe.Pointer, toSize uint32, service unsafe.Pointer, serviceSize uint32, method unsafe.Pointer,
	methodSize uint32, metadata unsafe.Pointer, metadataSize uint32, message unsafe.Pointer,
	messageSize, timeout uint32, token unsafe.Pointer,
) uint32

//go:wasmimport env proxy_grpc_stream
func proxyGRPCStream(
	to unsafe.Pointer, toSize uint32, service unsafe.Pointer, serviceSize uint32, method unsafe.Pointer,
	methodSize uint32, metadata unsafe.Pointer, metadataSize uint32, token unsafe.Pointer,
) uint32

//go:wasmimport env proxy_grpc_send
func proxyGRPCSend(token uint32, message unsafe.Pointer, size, end uint32) uint32

//go:wasmimport env proxy_grpc_cancel
func proxyGRPCCancel(token uint32) uint32

//go:wasmimport env proxy_grpc_close
func proxyGRPCClose(token uint32) uint32

//go:wasmimport env proxy_set_effective_context
func proxySetContext(id uint32) uint32

//go:wasmimport env proxy_continue_stream
func proxyContinue(kind uint32) uint32

//go:wasmimport env proxy_define_metric
func proxyDefineMetric(kind uint32, name unsafe.Pointer, nameSize uint32, id unsafe.Pointer) uint32

//go:wasmimport env proxy_increment_metric
func proxyIncrementMetric(id uint32, by int64) uint32

//go:wasmimport env proxy_set_shared_data
func proxySetShared(name unsafe.Pointer, nameSize uint32, value unsafe.Pointer, valueSize, cas uint32) uint32

//go:wasmimport env proxy_get_shared_data
func proxyGetShared(name unsafe.Pointer, nameSize uint32, value, valueSize, cas unsafe.Pointer) uint32

func at(s string) unsafe.Pointer { return unsafe.Pointer(unsafe.StringData(s)) }

// given holds the buffers that were allocated for the host and that the plugin
// has not consumed yet, keyed by address.
var given = map[uint32][]byte{}

//go:wasmexport proxy_on_memory_allocate
func allocate(size uint32) unsafe.Pointer {
	b := make([]byte, max(size, 1))
	p := unsafe.Pointer(&b[0])
	given[uint32(uintptr(p))] = b
	return p
}

// take returns the first size bytes of the buffer that the host filled at
// address, and releases the buffer.
func take(address, size uint32) string {
	b := given[address]
	delete(given, address)
	if b == nil {
		return ""
	}
	return string(b[:size])
}

func header(kind uint32, name string) (string, bool) {
	var p, n uint32
	status := proxyGetValue(kind, at(name), uint32(len(name)), unsafe.Pointer(&p), unsafe.Pointer(&n))
	return take(p, n), status == 0
}

func addHeader(kind uint32, name, value string) {
	proxyAddValue(kind, at(name), uint32(len(name)), at(value), uint32(len(value)))
}

func body(kind, size uint32) string {
	var p, n uint32
	proxyGetBuffer(kind, 0, size, unsafe.Pointer(&p), unsafe.Pointer(&n))
	return take(p, n)
}

func setBody(kind, size uint32, text string) {
	proxySetBuffer(kind, 0, size, at(text), uint32(len(text)))
}

func logText(text string) { proxyLog(3, at(text), uint32(len(text))) }

// pairs encodes alternating names and values in the ABI's header map format.
func pairs(list ...string) string {
	out := binary.LittleEndian.AppendUint32(nil, uint32(len(list)/2))
	for _, s := range list {
		out = binary.LittleEndian.AppendUint32(out, uint32(len(s)))
	}
	for _, s := range list {
		out = append(append(out, s...), 0)
	}
	return string(out)
}

func respond(status uint32, text string, headers ...string) {
	h := pairs(headers...)
	proxySendResponse(status, nil, 0, at(text), uint32(len(text)), at(h), uint32(len(h)), 1<<32-1)
}
