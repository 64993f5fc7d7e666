package cel

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

var jsonValueType = reflect.TypeFor[*structpb.Value]()

// appendValue appends a CEL value to dst, formatted as Envoy prints it.
func appendValue(dst []byte, v ref.Val) []byte {
	switch v := v.(type) {
	case types.Bool:
		return strconv.AppendBool(dst, bool(v))
	case types.Int:
		return strconv.AppendInt(dst, int64(v), 10)
	case types.Uint:
		return strconv.AppendUint(dst, uint64(v), 10)
	case types.Double:
		return appendDouble(dst, float64(v))
	case types.String:
		return append(dst, v...)
	case celWorkloadLabelValue:
		return append(dst, v.String...)
	case types.Bytes:
		return append(dst, v...)
	case types.Duration:
		return appendDuration(dst, v.Duration)
	case types.Timestamp:
		return v.UTC().AppendFormat(dst, "2006-01-02T15:04:05.999999999+00:00")
	case types.Null:
		return append(dst, "NULL"...)
	case traits.Mapper:
		return append(dst, "CelMap value"...)
	case traits.Lister:
		return append(dst, "CelList value"...)
	}
	return append(append(dst, v.Type().TypeName()...), " value"...)
}

// appendDouble appends f to dst with six significant digits, like absl::StrCat.
func appendDouble(dst []byte, f float64) []byte {
	switch {
	case math.IsInf(f, 1):
		return append(dst, "inf"...)
	case math.IsInf(f, -1):
		return append(dst, "-inf"...)
	case math.IsNaN(f):
		return append(dst, "nan"...)
	}
	return strconv.AppendFloat(dst, f, 'g', 6, 64)
}

// appendDuration appends d to dst in the format of absl::FormatDuration, for
// example "1.5s", "1h", "72h3m0.5s" or "0". Unlike Go's format, it omits units
// that are zero.
func appendDuration(dst []byte, d time.Duration) []byte {
	if d == 0 {
		return append(dst, '0')
	}
	s := strings.ReplaceAll(d.String(), "µs", "us")
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	// A zero unit in the middle is omitted too, so 1h0m5s becomes 1h5s.
	s = strings.Replace(s, "h0m", "h", 1)
	return append(dst, s...)
}

// appendJSON appends v to dst. Numbers, bools, maps and lists are appended as
// JSON. Any other value is appended as an unquoted, unescaped string, and the
// second result is then true. Bytes are encoded in base64. Durations and
// timestamps use the protobuf JSON form, such as 1.500s and
// 2026-01-02T03:04:05.500Z.
func appendJSON(dst []byte, v ref.Val) (out []byte, text bool) {
	switch v := v.(type) {
	case types.Bool, types.Int, types.Uint:
		return appendValue(dst, v), false
	case types.Bytes:
		return base64.StdEncoding.AppendEncode(dst, v), true
	case types.Duration:
		return appendProtoJSONString(dst, durationpb.New(v.Duration)), true
	case types.Timestamp:
		return appendProtoJSONString(dst, timestamppb.New(v.Time)), true
	case types.Null:
		return append(dst, "null"...), false
	case types.Double, traits.Mapper, traits.Lister:
		native, err := v.ConvertToNative(jsonValueType)
		if err != nil {
			// For a map of attributes, Envoy also prints only the kind of
			// value.
			return appendValue(dst, v), true
		}
		b, err := json.Marshal(native.(*structpb.Value).AsInterface())
		if err != nil {
			return appendValue(dst, v), true
		}
		return append(dst, b...), false
	}
	return appendValue(dst, v), true
}

// appendProtoJSONString appends the JSON form of m to dst without its quotes. m
// must be a message whose JSON form is a string. It appends nothing if m has no
// valid JSON form, such as a timestamp before the year 1.
func appendProtoJSONString(dst []byte, m proto.Message) []byte {
	b, err := protojson.Marshal(m)
	if err != nil {
		return dst
	}
	return append(dst, bytes.Trim(b, `"`)...)
}
