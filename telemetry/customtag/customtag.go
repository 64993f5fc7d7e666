// Package customtag makes the tags of spans and log entries that the configuration asks for (envoy.type.tracing.v3.CustomTag): text
// that is fixed, of the environment, a request header, dynamic or static metadata, or a format.
package customtag

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/type/metadata/v3"
	tracingv3 "github.com/envoyproxy/go-control-plane/envoy/type/tracing/v3"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// Tag is a compiled tag. It is immutable.
type Tag struct {
	Name string
	// Type is what an exporter that knows types makes of the value.
	Type tracingv3.CustomTag_ValueType
	// Value is the tag's text for a request; ok is false when the tag is left out.
	Value func(*telemetry.Record) (v string, ok bool)
}

// Compile translates a list. report gets, by name, what is not honoured; the error names a tag that is wrong.
func Compile(list []*tracingv3.CustomTag, o format.Options, report func(string, ...any)) ([]Tag, error) {
	var out []Tag
	for _, c := range list {
		value, err := compileTag(c, o)
		if err != nil {
			return nil, fmt.Errorf("custom_tags[%s]: %w", c.GetTag(), err)
		}
		if value == nil {
			report("custom_tags[%s]: this tag type is not supported", c.GetTag())
			continue
		}
		out = append(out, Tag{c.GetTag(), c.GetValueType(), value})
	}
	return out, nil
}

func compileTag(c *tracingv3.CustomTag, o format.Options) (func(*telemetry.Record) (string, bool), error) {
	constant := func(v string) func(*telemetry.Record) (string, bool) {
		return func(*telemetry.Record) (string, bool) { return v, v != "" }
	}
	switch c.GetType().(type) {
	case *tracingv3.CustomTag_Literal_:
		return constant(c.GetLiteral().GetValue()), nil
	case *tracingv3.CustomTag_Environment_:
		e := c.GetEnvironment()
		if o.Env != nil {
			if v, ok := o.Env(e.GetName()); ok {
				return constant(v), nil
			}
		}
		return constant(e.GetDefaultValue()), nil
	case *tracingv3.CustomTag_RequestHeader:
		return compileHeaderTag(c.GetRequestHeader()), nil
	case *tracingv3.CustomTag_Value:
		o.OmitEmpty = true // as Envoy does, for spans and logs
		f, err := format.Compile(c.GetValue(), o)
		if err != nil {
			return nil, err
		}
		return func(r *telemetry.Record) (string, bool) {
			v, ok := f.Value(r)
			return v, ok && v != ""
		}, nil
	case *tracingv3.CustomTag_Metadata_:
		return compileMetadataTag(c.GetMetadata())
	}
	return nil, nil
}

// headerTag is the value of the header's first line, as in Envoy: other lines are other values. The default is for a header that is
// missing; one that is empty makes no tag.
func compileHeaderTag(c *tracingv3.CustomTag_Header) func(*telemetry.Record) (string, bool) {
	name, fallback := strings.ToLower(c.GetName()), c.GetDefaultValue()
	return func(r *telemetry.Record) (v string, ok bool) {
		if r.RequestHeaders != nil {
			v, ok = r.RequestHeaders.Get(name)
		}
		if !ok {
			return fallback, fallback != ""
		}
		if lines, iterable := r.RequestHeaders.(telemetry.HeaderLines); iterable && strings.Contains(v, ",") { // perhaps of lines that were joined
			for n, line := range lines.Lines {
				if n == name {
					v = line
					break
				}
			}
		}
		return v, v != ""
	}
}

func compileMetadataTag(c *tracingv3.CustomTag_Metadata) (func(*telemetry.Record) (string, bool), error) {
	source := telemetry.MetadataRequest
	switch c.GetKind().GetKind().(type) {
	case nil, *metadatav3.MetadataKind_Request_:
	case *metadatav3.MetadataKind_Route_:
		source = telemetry.MetadataRoute
	case *metadatav3.MetadataKind_Cluster_:
		source = telemetry.MetadataCluster
	case *metadatav3.MetadataKind_Host_:
		source = telemetry.MetadataUpstreamHost
	default:
		return nil, nil
	}
	namespace := c.GetMetadataKey().GetKey()
	var path []string
	for _, s := range c.GetMetadataKey().GetPath() {
		path = append(path, s.GetKey())
	}
	fallback := c.GetDefaultValue()
	return func(r *telemetry.Record) (string, bool) {
		if source == telemetry.MetadataCluster && r.UpstreamHost == "" {
			return fallback, fallback != "" // without an endpoint there is no cluster yet, as in Envoy
		}
		if v, ok := formatMetadataValue(r.MetadataValue(source, namespace, path)); ok {
			return v, true
		}
		return fallback, fallback != ""
	}, nil
}

// valueText is a metadata value as a tag: text as it is, numbers with six digits as Envoy prints them, lists and objects as JSON,
// with the members of objects in order.
func formatMetadataValue(v *structpb.Value) (string, bool) {
	switch k := v.GetKind().(type) {
	case nil, *structpb.Value_NullValue:
		return "", false
	case *structpb.Value_StringValue:
		return k.StringValue, true
	case *structpb.Value_BoolValue:
		return strconv.FormatBool(k.BoolValue), true
	case *structpb.Value_NumberValue:
		return strconv.FormatFloat(k.NumberValue, 'g', 6, 64), true
	}
	var b strings.Builder
	e := json.NewEncoder(&b) // protojson puts in spaces at random
	e.SetEscapeHTML(false)
	err := e.Encode(v.AsInterface())
	return angleBracketEscaper.Replace(strings.TrimSuffix(b.String(), "\n")), err == nil
}

// escapes are those of protobuf's JSON: of what HTML gives a meaning to, all but "&".
var angleBracketEscaper = strings.NewReplacer("<", `\u003c`, ">", `\u003e`)
