// Package customtag computes the custom tags of spans and access log entries
// (envoy.type.tracing.v3.CustomTag). A tag's value is a literal, an environment
// variable, a request header, dynamic or static metadata, or a format string.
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

// A Tag is the compiled form of an Envoy custom tag, which adds a named value
// to trace spans or access log entries. It is immutable.
type Tag struct {
	Name string
	// Type is the type to which the value is converted by exporters that
	// support typed attributes.
	Type tracingv3.CustomTag_ValueType
	// Value returns the tag's value for a record. ok is false if the tag should
	// be omitted.
	Value func(*telemetry.Record) (v string, ok bool)
}

// Compile compiles a list of custom tags. It skips each tag of an unsupported
// type and calls report with a printf-style message that names the tag. If a
// tag is invalid, Compile returns an error that names it.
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
		o.OmitEmpty = true // as in Envoy, for spans and logs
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

// compileHeaderTag returns a function that reads a tag's value from a request
// header. As in Envoy, only the first value of a repeated header is used. The
// default value applies if the header is missing. An empty header produces no
// tag.
func compileHeaderTag(c *tracingv3.CustomTag_Header) func(*telemetry.Record) (string, bool) {
	name, fallback := strings.ToLower(c.GetName()), c.GetDefaultValue()
	return func(r *telemetry.Record) (v string, ok bool) {
		if r.RequestHeaders != nil {
			v, ok = r.RequestHeaders.Get(name)
		}
		if !ok {
			return fallback, fallback != ""
		}
		// v may be several joined values.
		if lines, iterable := r.RequestHeaders.(telemetry.HeaderLines); iterable && strings.Contains(v, ",") {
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
			// As in Envoy, there is no cluster metadata until an endpoint has
			// been selected.
			return fallback, fallback != ""
		}
		if v, ok := formatMetadataValue(r.MetadataValue(source, namespace, path)); ok {
			return v, true
		}
		return fallback, fallback != ""
	}, nil
}

// formatMetadataValue formats a metadata value as a tag value. Strings are
// unchanged, numbers have six significant digits as in Envoy, and lists and
// objects are JSON with sorted keys. It returns false for a missing or null
// value.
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
	e := json.NewEncoder(&b) // protojson inserts random spaces
	e.SetEscapeHTML(false)
	err := e.Encode(v.AsInterface())
	return angleBracketEscaper.Replace(strings.TrimSuffix(b.String(), "\n")), err == nil
}

// angleBracketEscaper escapes "<" and ">" as protobuf's JSON encoder does. That
// encoder leaves "&", the other special character in HTML, unescaped.
var angleBracketEscaper = strings.NewReplacer("<", `\u003c`, ">", `\u003e`)
