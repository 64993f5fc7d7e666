package grpcjson

import (
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	transcoderv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_json_transcoder/v3"
)

// A fieldPath is a sequence of fields that leads from a message to one of its
// fields, possibly through nested messages.
type fieldPath []protoreflect.FieldDescriptor

func (p fieldPath) last() protoreflect.FieldDescriptor { return p[len(p)-1] }

// ensureParent returns the message at the end of the path in m. It creates any
// missing messages along the path.
func (p fieldPath) ensureParent(m protoreflect.Message) protoreflect.Message {
	for _, f := range p {
		m = m.Mutable(f).Message()
	}
	return m
}

// isSingularMessage reports whether f is a message field that is not repeated.
func isSingularMessage(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Cardinality() != protoreflect.Repeated
}

// fieldByName returns the field of d with the given protobuf name or JSON name,
// or nil if there is none.
func fieldByName(d protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	if f := d.Fields().ByName(protoreflect.Name(name)); f != nil {
		return f
	}
	return d.Fields().ByJSONName(name)
}

// parseFieldPath resolves a dot-separated list of field names in the message
// type d.
func parseFieldPath(d protoreflect.MessageDescriptor, names string) (path fieldPath, _ error) {
	for name := range strings.SplitSeq(names, ".") {
		if len(path) > 0 {
			if !isSingularMessage(path.last()) || len(path) >= maxMessageDepth {
				return nil, fmt.Errorf("field %q has no subfields", path.last().Name())
			}
			d = path.last().Message()
		}
		f := fieldByName(d, name)
		if f == nil {
			//nolint:staticcheck // Envoy's wording, sent to the client
			return nil, fmt.Errorf("Could not find field %q in the type %q.", name, d.FullName())
		}
		path = append(path, f)
	}
	return path, nil
}

// A fieldBinding is a value from the request's path or query for a field of the
// gRPC request message.
type fieldBinding struct {
	field       fieldPath
	value       string
	fromURLPath bool
}

// parseURLFieldBindings returns the values that the URL supplies for fields of
// the gRPC request message: first those from the query parameters, and then
// those from the path variables of the rule r. It returns an error that names
// an unknown field, unless the configuration ignores unknown fields.
func (t *transcoder) parseURLFieldBindings(r *httpRule, path []string, query string) (all []fieldBinding, _ error) {
	o := t.options
	lenient := o.GetIgnoreUnknownQueryParameters() || o.GetCaptureUnknownQueryParameters()
	for parameter := range strings.SplitSeq(query, "&") {
		name, text, ok := strings.Cut(parameter, "=")
		if !ok || name == "" || slices.Contains(o.GetIgnoredQueryParameters(), name) {
			continue
		}
		if o.GetQueryParamUnescapePlus() {
			text = strings.ReplaceAll(text, "+", " ")
		}
		if field, err := parseFieldPath(r.method.Input(), name); err == nil {
			all = append(all, fieldBinding{field: field, value: unescape(text, "")})
		} else if !lenient {
			return nil, err
		}
	}
	for _, v := range r.variables {
		keep := ""
		// An escaped slash must remain distinct from the slashes between
		// segments.
		if v.endSegment-v.startSegment > 1 || v.startSegment == r.multiWildcardIndex {
			keep = charsKeptEscaped(o.GetUrlUnescapeSpec())
		}
		text := strings.Join(path[r.pathIndex(v.startSegment,
			len(path)):r.pathIndex(v.endSegment, len(path))], "/")
		if field, err := parseFieldPath(r.method.Input(), v.field); err == nil {
			all = append(all, fieldBinding{field, unescape(text, keep), true})
		} else if !lenient {
			return nil, err
		}
	}
	return all, nil
}

// charsKeptEscaped returns the characters that stay percent-encoded in a path
// variable that spans several segments.
func charsKeptEscaped(spec transcoderv3.GrpcJsonTranscoder_UrlUnescapeSpec) string {
	switch spec {
	case transcoderv3.GrpcJsonTranscoder_ALL_CHARACTERS:
		return ""
	case transcoderv3.GrpcJsonTranscoder_ALL_CHARACTERS_EXCEPT_SLASH:
		return "/"
	}
	return ":/?#[]@!$&'()*+,;=" // reserved in RFC 6570
}

// unescape decodes the percent-encoding in text, except for the characters
// listed in the string keep. A percent sign that does not start a valid escape
// is left unchanged.
func unescape(text, keep string) string {
	var out []byte
	for i := 0; i < len(text); i++ {
		c := text[i]
		if c == '%' && i+2 < len(text) {
			if b, err := hex.DecodeString(text[i+1 : i+3]); err == nil && strings.IndexByte(keep, b[0]) < 0 {
				c = b[0]
				i += 2
			}
		}
		out = append(out, c)
	}
	return string(out)
}

// applyURLFieldBindings sets fields of the gRPC request message m from the
// URL's path variables and query parameters. m must already hold the fields
// from the JSON body.
//
// If a field is set in several places, the path wins over the body, and the
// body wins over the query. The path comes first because authorization policies
// were evaluated against it.
func (c *transcodedCall) applyURLFieldBindings(m protoreflect.Message) error {
	strict := c.options.GetRequestValidationOptions().GetRejectBindingBodyFieldCollisions()
	inBody := make([]bool, len(c.urlFieldBindings))
	for i, b := range c.urlFieldBindings {
		inBody[i] = b.field[:len(b.field)-1].ensureParent(m).Has(b.field.last())
	}
	for i, b := range c.urlFieldBindings {
		parent, f := b.field[:len(b.field)-1].ensureParent(m), b.field.last()
		v, err := c.parseFieldValue(parent, f, b.value)
		switch {
		case err != nil:
			return fmt.Errorf("%s: invalid value %q", f.Name(), b.value)
		case f.IsList():
			parent.Mutable(f).List().Append(v)
		case inBody[i] && strict && !v.Equal(parent.Get(f)):
			return fmt.Errorf("%s: the value in the body conflicts with %q", f.Name(), b.value)
		case b.fromURLPath || !inBody[i]:
			parent.Set(f, v)
		}
	}
	return nil
}

// parseFieldValue parses text as the value of the field f of m, or as one
// element if f is repeated.
func (c *codec) parseFieldValue(
	m protoreflect.Message, f protoreflect.FieldDescriptor, text string,
) (protoreflect.Value, error) {
	switch f.Kind() {
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(text), nil
	case protoreflect.BytesKind:
		b, err := base64.RawStdEncoding.DecodeString(strings.NewReplacer("-", "+", "_", "/", "=", "").Replace(text))
		return protoreflect.ValueOfBytes(b), err
	case protoreflect.BoolKind:
		b, err := strconv.ParseBool(text)
		return protoreflect.ValueOfBool(b), err
	case protoreflect.EnumKind:
		n, err := c.parseEnum(f.Enum(), text)
		return protoreflect.ValueOfEnum(n), err
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		n, err := strconv.ParseInt(text, 10, 32)
		return protoreflect.ValueOfInt32(int32(n)), err
	case protoreflect.Int64Kind, protoreflect.Sint64Kind, protoreflect.Sfixed64Kind:
		n, err := strconv.ParseInt(text, 10, 64)
		return protoreflect.ValueOfInt64(n), err
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		n, err := strconv.ParseUint(text, 10, 32)
		return protoreflect.ValueOfUint32(uint32(n)), err
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		n, err := strconv.ParseUint(text, 10, 64)
		return protoreflect.ValueOfUint64(n), err
	case protoreflect.FloatKind:
		n, err := strconv.ParseFloat(text, 32)
		return protoreflect.ValueOfFloat32(float32(n)), err
	case protoreflect.DoubleKind:
		n, err := strconv.ParseFloat(text, 64)
		return protoreflect.ValueOfFloat64(n), err
	}
	// The field is a message that JSON represents as a single value, such as a
	// Timestamp, a FieldMask or a wrapper.
	v := m.NewField(f)
	switch {
	case f.IsMap():
		return v, strconv.ErrSyntax
	case f.IsList():
		v = v.List().NewElement()
	}
	quoted, err := json.Marshal(text)
	if err != nil {
		return v, err
	}
	if f.Message().FullName() == "google.protobuf.BoolValue" {
		quoted = []byte(text)
	}
	return v, c.unmarshalOptions.Unmarshal(quoted, v.Message().Interface())
}
