package format

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

var metadataSources = map[string]telemetry.MetadataSource{
	"DYNAMIC":               telemetry.MetadataRequest,
	"ROUTE":                 telemetry.MetadataRoute,
	"CLUSTER":               telemetry.MetadataCluster,
	"UPSTREAM_HOST":         telemetry.MetadataUpstreamHost,
	"LISTENER":              telemetry.MetadataListener,
	"LISTENER_FILTER_CHAIN": telemetry.MetadataListenerFilterChain,
	"VIRTUAL_HOST":          telemetry.MetadataVirtualHost,
}

// compileMetadata compiles %METADATA(SOURCE:namespace:key…)%.
func compileMetadata(p formatToken, o Options) (operator, error) {
	name, rest, _ := strings.Cut(p.arg, ":")
	source, ok := metadataSources[name]
	if !ok {
		return nil, fmt.Errorf("unknown metadata type %q", name)
	}
	if source == telemetry.MetadataListener || source == telemetry.MetadataListenerFilterChain {
		if o.Report == nil {
			return nil, fmt.Errorf("metadata of type %s %s", name, configwarning.IsUnsupported)
		}
		o.Report("%METADATA(" + p.arg + ")%: metadata of type " + name +
			" is not supported, so the operator prints nothing")
	}
	return compileMetadataPath(source, rest, o)
}

// compileMetadataPath returns an operator that prints the metadata value at
// arg, which has the form "namespace:key…". A string is printed unchanged, and
// any other value as JSON.
func compileMetadataPath(source telemetry.MetadataSource, arg string, o Options) (operator, error) {
	path := strings.Split(arg, ":")
	if arg == "" {
		return nil, errors.New("the operator requires a metadata namespace in parentheses")
	}
	namespace, path := path[0], path[1:]
	if source == telemetry.MetadataRequest && namespace == telemetry.AuthzNamespace &&
		(len(path) == 0 || path[0] == "reason") {
		o.want(telemetry.WantReasons)
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		return appendMetadataValue(dst, r.MetadataValue(source, namespace, path))
	}, nil
}

func appendMetadataValue(dst []byte, v *structpb.Value) ([]byte, valueKind) {
	switch v := v.GetKind().(type) {
	case nil, *structpb.Value_NullValue:
		return dst, kindAbsent
	case *structpb.Value_StringValue:
		return append(dst, v.StringValue...), kindString
	}
	// This is not a hot path, because structs are rare in logs. A struct that
	// cannot be marshaled (NaN, invalid UTF-8) is absent, as in Envoy.
	return appendMessage(dst, v)
}

// appendMessage appends m as JSON, without the spaces that protojson inserts at
// random.
func appendMessage(dst []byte, m proto.Message) ([]byte, valueKind) {
	text, err := protojson.Marshal(m)
	out := bytes.NewBuffer(dst)
	if err != nil || json.Compact(out, text) != nil {
		return dst, kindAbsent
	}
	return out.Bytes(), kindRawJSON
}

// compileFilterState compiles %FILTER_STATE(key:PLAIN|TYPED|FIELD:name)%. The
// default form is TYPED. Peer objects are read from the record's own fields,
// and other objects from its FilterState.
func compileFilterState(p formatToken, _ Options) (operator, error) {
	f := strings.SplitN(p.arg, ":", 3)
	key := f[0]
	form := "TYPED"
	field := ""
	if key == "" {
		return nil, errors.New("the operator requires a filter state key in parentheses")
	}
	if len(f) > 1 {
		form = f[1]
	}
	if len(f) > 2 {
		field = f[2]
	}
	switch form {
	case "PLAIN", "TYPED":
		if field != "" {
			return nil, fmt.Errorf("invalid argument %q: %s does not accept a field name", p.arg, form)
		}
	case "FIELD":
		if field == "" {
			return nil, fmt.Errorf("invalid argument %q: FIELD requires a field name", p.arg)
		}
	default:
		return nil, fmt.Errorf("invalid argument %q: expected PLAIN, TYPED or FIELD:name", p.arg)
	}
	if _, isPeer := (&record{}).StatePeer(key); isPeer {
		return compilePeerFilterState(func(r *record) *telemetry.Peer {
			p, _ := r.StatePeer(key)
			return p
		}, form, field)
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		v, ok := "", false
		switch form {
		case "FIELD":
			v, ok = r.StateField(key, field)
		default:
			v, ok = r.StateText(key)
		}
		if !ok || (form == "TYPED" && telemetry.StateIsAddress(key)) {
			return dst, kindAbsent
		}
		if form == "TYPED" {
			// A string object is serialized as a protobuf StringValue, whose
			// JSON form is a quoted string.
			dst = append(dst, '"')
			start := len(dst)
			return append(escapeJSONInPlace(append(dst, v...), start), '"'), kindRawJSON
		}
		return append(dst, v...), kindString
	}, nil
}

// grpcStatsOperator returns an operator that prints the gRPC message counts in
// protobuf JSON form, which omits zeros and quotes 64-bit integers. requests
// and responses are the JSON keys, which differ between Envoy's text and JSON
// formats.
func grpcStatsOperator(requests, responses string) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		start := len(dst)
		for _, c := range [...]struct {
			name string
			n    uint64
		}{{requests, r.RequestMessages}, {responses, r.ResponseMessages}} {
			if c.n > 0 {
				dst = append(append(append(dst, `,"`...), c.name...), `":"`...)
				dst = append(strconv.AppendUint(dst, c.n, 10), '"')
			}
		}
		if len(dst) == start {
			return dst, kindAbsent
		}
		dst[start] = '{'
		return append(dst, '}'), kindRawJSON
	}
}

func compilePeerFilterState(peer func(*record) *telemetry.Peer, form, field string) (operator, error) {
	switch form {
	case "FIELD":
		getField, ok := telemetry.PeerFieldGetter(field)
		if !ok {
			return nil, fmt.Errorf("peer metadata has no field %q", field)
		}
		return stringOperator(func(r *record) string {
			if p := peer(r); p != nil {
				return getField(p)
			}
			return ""
		}), nil
	case "PLAIN":
		return func(dst []byte, r *record) ([]byte, valueKind) {
			if p := peer(r); p != nil {
				return p.AppendText(dst), kindString
			}
			return dst, kindAbsent
		}, nil
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		p := peer(r)
		if p == nil {
			return dst, kindAbsent
		}
		return appendMessage(dst, p.Struct())
	}, nil
}
