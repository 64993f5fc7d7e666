package wasm

import (
	"encoding/binary"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

const (
	// maxExpressionBytes limits the CEL expressions of a plugin instance. Each
	// counts its text and entryOverheadBytes. That allows about 2,500
	// conditions of typical length, which compile to a few MiB.
	maxExpressionBytes = 512 << 10
	// compileCostPerByte is what compiling one byte of an expression counts
	// toward maxCallbackCopyBytes, which ends a loop of such calls.
	compileCostPerByte = 256
	// expressionTokenSize is the size of the integer by which a plugin refers to
	// an expression.
	expressionTokenSize = 4
)

// An expressionTable holds the CEL expressions that a plugin instance has
// compiled. Istio's attributegen plugin classifies requests with them.
type expressionTable struct {
	byToken   map[uint32]expression
	nextToken uint32
	bytes     int // see maxExpressionBytes
}

type expression struct {
	program *cel.Program
	bytes   int
}

// createExpression implements the foreign function expr_create, whose result is
// the expression's token.
func (in *moduleInstance) createExpression(source string, ptrAddr, lengthAddr uint64) abiStatus {
	t := &in.expressions
	size := len(source) + entryOverheadBytes
	if in.plugin.host.CEL == nil {
		return statusNotFound
	}
	if t.bytes+size > maxExpressionBytes {
		return in.failOverLimit("expressions")
	}
	in.chargeHostCopyBytes(size * compileCostPerByte)
	program, err := in.plugin.host.CEL.Compile(source)
	// A later expression may contain values from a request, so it is not logged.
	if err != nil {
		if in.isStartingUp {
			in.plugin.log.Warn("failed to compile an expression for the plugin", "error", err)
		}
		return statusBadArgument
	}
	if names := program.Unavailable(); len(names) > 0 && in.isStartingUp {
		in.plugin.log.Warn("an expression of the plugin uses unsupported attributes", "attributes", names)
	}
	if t.byToken == nil {
		t.byToken = map[uint32]expression{}
	}
	for t.byToken[t.nextToken].program != nil { // the counter has wrapped around
		t.nextToken++
	}
	token := t.nextToken
	t.nextToken++
	t.byToken[token] = expression{program, size}
	t.bytes += size
	return copyToPlugin(in, binary.LittleEndian.AppendUint32(nil, token), ptrAddr, lengthAddr)
}

// evaluateExpression implements the foreign function expr_evaluate, whose result
// is encoded like a property.
func (in *moduleInstance) evaluateExpression(token []byte, ptrAddr, lengthAddr uint64) abiStatus {
	if len(token) != expressionTokenSize {
		return statusBadArgument
	}
	e, ok := in.expressions.byToken[binary.LittleEndian.Uint32(token)]
	if !ok {
		return statusNotFound
	}
	in.chargeHostCopyBytes(e.bytes)
	var r *telemetry.Record
	switch s := in.currentStream; {
	case s != nil && s.synchronous:
		r = s.telemetryRecord()
	case s != nil && s.telemetrySnapshot != nil:
		r = s.telemetrySnapshot
	default:
		r = new(telemetry.Record)
	}
	value, ok := e.program.Raw(r)
	if !ok {
		return statusInternalFailure
	}
	return copyToPlugin(in, value, ptrAddr, lengthAddr)
}

// deleteExpression implements the foreign function expr_delete. As in Envoy, an
// unknown token is not an error.
func (in *moduleInstance) deleteExpression(token []byte) abiStatus {
	if len(token) != expressionTokenSize {
		return statusBadArgument
	}
	t := &in.expressions
	key := binary.LittleEndian.Uint32(token)
	t.bytes -= t.byToken[key].bytes
	delete(t.byToken, key)
	return statusOK
}
