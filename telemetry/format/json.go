package format

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// JSON is a compiled json_format, which is a tree of constants and format
// strings. It is immutable and safe for concurrent use.
type JSON struct {
	root      *objectNode
	omitEmpty bool
}

// CompileJSON compiles a json_format. An error names the key and the operator
// that are invalid.
func CompileJSON(s *structpb.Struct, o Options) (*JSON, error) {
	root, err := compileJSONObject(s, o)
	if err != nil {
		return nil, err
	}
	return &JSON{root: root, omitEmpty: o.OmitEmpty}, nil
}

// Append formats r as a JSON object and appends it to dst, without a newline.
// If [Options.OmitEmpty] was set, keys with absent values are omitted, as are
// nested objects that become empty as a result. The outermost object is always
// written.
func (j *JSON) Append(dst []byte, r *telemetry.Record) []byte {
	out, ok := j.root.append(dst, r, j.omitEmpty)
	if !ok {
		return append(dst, "{}"...)
	}
	return out
}

// A jsonNode is one value in a compiled json_format. Its append method appends
// the value to dst as JSON. present is false if the value is absent and may be
// omitted.
type jsonNode interface {
	append(dst []byte, r *telemetry.Record, omit bool) (out []byte, present bool)
}

type objectNode struct{ fields []objectField }

type objectField struct {
	quotedKeyWithColon string
	value              jsonNode
}

type listNode struct{ values []jsonNode }

type constantNode string

type formatNode struct{ format *Format }

func (c constantNode) append(dst []byte, _ *telemetry.Record, _ bool) ([]byte, bool) {
	return append(dst, c...), c != "null"
}

func (n formatNode) append(dst []byte, r *telemetry.Record, _ bool) ([]byte, bool) {
	return n.format.appendJSON(dst, r)
}

func (o *objectNode) append(dst []byte, r *telemetry.Record, omit bool) ([]byte, bool) {
	dst = append(dst, '{')
	empty := true
	for i := range o.fields {
		start := len(dst)
		if !empty {
			dst = append(dst, ',')
		}
		dst = append(dst, o.fields[i].quotedKeyWithColon...)
		var present bool
		if dst, present = o.fields[i].value.append(dst, r, omit); omit && !present {
			dst = dst[:start]
			continue
		}
		empty = false
	}
	return append(dst, '}'), !empty
}

func (l *listNode) append(dst []byte, r *telemetry.Record, omit bool) ([]byte, bool) {
	dst = append(dst, '[')
	empty := true
	for _, v := range l.values {
		start := len(dst)
		if !empty {
			dst = append(dst, ',')
		}
		var present bool
		if dst, present = v.append(dst, r, omit); omit && !present {
			dst = dst[:start]
			continue
		}
		empty = false
	}
	return append(dst, ']'), true
}

func compileJSONObject(s *structpb.Struct, o Options) (*objectNode, error) {
	out := &objectNode{}
	for _, key := range slices.Sorted(maps.Keys(s.GetFields())) {
		v, err := compileJSONValue(s.GetFields()[key], o)
		if err != nil {
			return nil, fmt.Errorf("json_format key %q: %w", key, err)
		}
		quoted := append(escapeJSONInPlace(append([]byte{'"'}, key...), 1), '"', ':')
		out.fields = append(out.fields, objectField{string(quoted), v})
	}
	return out, nil
}

func compileJSONValue(v *structpb.Value, o Options) (jsonNode, error) {
	switch v := v.GetKind().(type) {
	case *structpb.Value_StringValue:
		if !strings.Contains(v.StringValue, "%") {
			return constantNode(append(escapeJSONInPlace(append([]byte{'"'}, v.StringValue...), 1), '"')), nil
		}
		f, err := Compile(v.StringValue, o)
		if err != nil {
			return nil, err
		}
		return formatNode{f}, nil
	case *structpb.Value_NumberValue:
		return constantNode(appendNumber(nil, v.NumberValue)), nil
	case *structpb.Value_BoolValue:
		return constantNode(strconv.FormatBool(v.BoolValue)), nil
	case *structpb.Value_StructValue:
		return compileJSONObject(v.StructValue, o)
	case *structpb.Value_ListValue:
		l := &listNode{}
		for _, e := range v.ListValue.GetValues() {
			n, err := compileJSONValue(e, o)
			if err != nil {
				return nil, err
			}
			l.values = append(l.values, n)
		}
		return l, nil
	}
	return constantNode("null"), nil
}

// appendNumber appends v to dst as a JSON number. Integers that fit in 64 bits
// are printed in full, and other values with the fewest digits that identify
// them. Envoy writes a million as 1e+06, which is the same JSON number but
// harder to read.
func appendNumber(dst []byte, v float64) []byte {
	a := math.Abs(v)
	switch {
	case math.IsNaN(v) || math.IsInf(v, 0):
		return append(dst, "null"...)
	case v == math.Trunc(v) && a < 1<<64:
		return strconv.AppendFloat(dst, v, 'f', 0, 64)
	case a >= 1e-4 && a < 1e15:
		return strconv.AppendFloat(dst, v, 'f', -1, 64)
	}
	return strconv.AppendFloat(dst, v, 'e', -1, 64)
}

const hexDigits = "0123456789abcdef"

// escapeJSONInPlace escapes dst[start:] for use inside a JSON string and
// returns the resulting slice. In the common case nothing needs escaping. If
// the bytes are not valid UTF-8, each non-ASCII byte is written as \u00XX, as
// in Envoy, so that a client cannot cause a log line to be invalid JSON.
func escapeJSONInPlace(dst []byte, start int) []byte {
	clean := true
	for _, c := range dst[start:] {
		if c < 0x20 || c == '"' || c == '\\' || c >= 0x7f {
			clean = false
			break
		}
	}
	if clean {
		return dst
	}
	end := len(dst)
	valid := utf8.Valid(dst[start:])
	for i := start; i < end; i++ {
		c := dst[i]
		switch {
		case valid && jsonShortEscapes[c] != 0:
			dst = append(dst, '\\', jsonShortEscapes[c])
		case c < 0x20, !valid && (c == '"' || c == '\\' || c >= 0x7f):
			dst = append(dst, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&15])
		default:
			dst = append(dst, c)
		}
	}
	n := copy(dst[start:], dst[end:])
	return dst[:start+n]
}

// jsonShortEscapes maps a byte to the letter of the two-character JSON escape
// that Envoy writes for it, or to 0 if there is none.
var jsonShortEscapes = [256]byte{'"': '"', '\\': '\\', '\b': 'b', '\f': 'f', '\n': 'n', '\r': 'r', '\t': 't'}
