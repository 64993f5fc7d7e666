package wasm

// These are the buffer types of the Proxy-Wasm ABI.
const (
	bufferRequestBody          = 0
	bufferResponseBody         = 1
	bufferHTTPCallResponseBody = 4
	bufferGRPCReceive          = 5
	bufferVMConfig             = 6
	bufferPluginConfig         = 7
	bufferCallData             = 8
)

// findBufferByType returns the buffer of the given type, or nil if it is not
// available in the current callback. body is true for a request or response
// body, the only buffers that a plugin may modify.
func findBufferByType(in *moduleInstance, bufferType uint64) (b *[]byte, body bool) {
	switch bufferType {
	case bufferRequestBody, bufferResponseBody:
		if s := in.currentStream; s != nil {
			return s.stateByDirection[bufferType].body, true
		}
	case bufferHTTPCallResponseBody, bufferGRPCReceive:
		if in.calloutResult != nil {
			return &in.calloutResult.body, false
		}
	case bufferVMConfig, bufferPluginConfig:
		if in.configBufferType == bufferType {
			return &in.currentConfigBuffer, false
		}
	}
	return nil, false
}

func getBufferBytes(in *moduleInstance, a []uint64) abiStatus {
	if a[0] > bufferCallData {
		return statusBadArgument
	}
	b, _ := findBufferByType(in, a[0])
	if b == nil {
		return statusNotFound
	}
	start, length := a[1], a[2]
	if start > uint64(len(*b)) {
		return statusBadArgument
	}
	length = min(length, uint64(len(*b))-start)
	if length == 0 {
		return statusOK // as in Envoy, no result is written
	}
	return copyToPlugin(in, (*b)[start:start+length], a[3], a[4])
}

func getBufferStatus(in *moduleInstance, a []uint64) abiStatus {
	b, _ := findBufferByType(in, a[0])
	if b == nil {
		return statusNotFound
	}
	if in.writeUint32(a[1], uint32(len(*b))) != statusOK { // body sizes are limited
		return statusInvalidMemoryAccess
	}
	return in.writeUint32(a[2], 0)
}

// setBufferBytes implements proxy_set_buffer_bytes. A plugin can replace a
// prefix of a body or append to it. Changes at any other offset are rejected.
func setBufferBytes(in *moduleInstance, a []uint64) abiStatus {
	b, body := findBufferByType(in, a[0])
	data := in.readBytes(a[3], a[4])
	start, length := a[1], a[2]
	switch {
	case b == nil:
		return statusNotFound
	case !body:
		return statusBadArgument
	case !in.currentStream.stateByDirection[a[0]].bodyMemoryReservation.Resize(max(cap(*b), (len(*b)+len(data))/4*5)):
		return in.failOverLimit("buffered data")
	case start == 0:
		rest := (*b)[min(length, uint64(len(*b))):]
		in.chargeHostCopyBytes(len(rest))
		*b = append(append(make([]byte, 0, len(data)+len(rest)), data...), rest...)
	case start >= uint64(len(*b)):
		*b = append(*b, data...)
	default:
		return statusBadArgument
	}
	return statusOK
}
