package cel

import (
	"encoding/binary"
	"math"
	"strconv"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// Raw returns the value of an Envoy attribute in the encoding that Wasm plugins
// expect. The attribute is given as path segments, such as "request",
// "headers", "host". Strings are unchanged, numbers are eight bytes in
// little-endian order, timestamps and durations are nanoseconds, and maps and
// lists are encoded with [Pairs]. ok is false if the attribute has no value for
// r.
func (e *Env) Raw(r *telemetry.Record, path ...string) (value []byte, ok bool) {
	defer func() { // cel-go may panic, as in eval
		if recover() != nil {
			value = nil
			ok = false
		}
	}()
	e.mu.Lock()
	err := e.initOnce()
	e.mu.Unlock()
	if err != nil || len(path) == 0 {
		return nil, false
	}
	top, ok := (&activation{e, r}).ResolveName(path[0])
	if !ok {
		return nil, false
	}
	v, _ := top.(ref.Val)
	for _, name := range path[1:] {
		switch at := v.(type) {
		case traits.Mapper:
			v, _ = at.Find(types.String(name))
		case traits.Lister:
			i, err := strconv.Atoi(name)
			if err != nil {
				return nil, false
			}
			v = at.Get(types.Int(i))
		default:
			return nil, false
		}
		if v == nil || types.IsUnknownOrError(v) {
			return nil, false
		}
	}
	return encodeForWasm(v)
}

// Raw evaluates the expression for r and returns the result in the encoding of
// [Env.Raw]. ok is false if evaluation fails or the result has no such encoding.
func (p *Program) Raw(r *telemetry.Record) (value []byte, ok bool) {
	return encodeForWasm(p.eval(r))
}

func encodeForWasm(v ref.Val) ([]byte, bool) {
	number := func(n uint64) ([]byte, bool) { return binary.LittleEndian.AppendUint64(nil, n), true }
	switch v := v.(type) {
	case types.String:
		return []byte(v), true
	case celWorkloadLabelValue:
		return []byte(v.String), true
	case types.Bytes:
		return v, true
	case types.Bool:
		if v {
			return []byte{1}, true
		}
		return []byte{0}, true
	case types.Int:
		return number(uint64(v)) // preserves the bit pattern
	case types.Uint:
		return number(uint64(v))
	case types.Double:
		return number(math.Float64bits(float64(v)))
	case types.Duration:
		return number(uint64(v.Duration)) // preserves the bit pattern
	case types.Timestamp:
		return number(uint64(v.UnixNano())) // preserves the bit pattern
	case traits.Mapper:
		var list [][2][]byte
		for i := v.Iterator(); i.HasNext() == types.True; {
			key := i.Next()
			value, _ := v.Find(key)
			k, _ := encodeForWasm(key)
			t, ok := encodeForWasm(value)
			if !ok {
				return nil, false
			}
			list = append(list, [2][]byte{k, t})
		}
		return Pairs(list), true
	case traits.Lister:
		var list [][2][]byte
		for i := v.Iterator(); i.HasNext() == types.True; {
			t, ok := encodeForWasm(i.Next())
			if !ok {
				return nil, false
			}
			list = append(list, [2][]byte{t, nil})
		}
		return Pairs(list), true
	}
	return nil, false
}

// Pairs encodes key-value pairs in the format that Wasm plugins read: the
// number of pairs, then the lengths of all keys and values, then each key and
// value followed by a zero byte. The count and the lengths are 32-bit
// little-endian integers.
func Pairs(list [][2][]byte) []byte {
	out := binary.LittleEndian.AppendUint32(nil, uint32(len(list))) // the count is far below 2^32
	for _, p := range list {
		// The length is far below 2^32.
		out = binary.LittleEndian.AppendUint32(out, uint32(len(p[0])))
		// The length is far below 2^32.
		out = binary.LittleEndian.AppendUint32(out, uint32(len(p[1])))
	}
	for _, p := range list {
		out = append(append(out, p[0]...), 0)
		out = append(append(out, p[1]...), 0)
	}
	return out
}
