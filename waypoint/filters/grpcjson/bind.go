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

// fieldPath leads from a message to a field of it, or of a message in it.
type fieldPath []protoreflect.FieldDescriptor

func (p fieldPath) last() protoreflect.FieldDescriptor { return p[len(p)-1] }

// enter returns the message at the path's end, and makes those on the way.
func (p fieldPath) mutableMessage(m protoreflect.Message) protoreflect.Message {
	for _, f := range p {
		m = m.Mutable(f).Message()
	}
	return m
}

// isMessage tells whether a field is a single message.
func isSingularMessage(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Cardinality() != protoreflect.Repeated
}

// named finds a field by either of its names; nil: there is none.
func fieldByName(d protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	if f := d.Fields().ByName(protoreflect.Name(name)); f != nil {
		return f
	}
	return d.Fields().ByJSONName(name)
}

// findField reads names with dots between them.
func parseFieldPath(d protoreflect.MessageDescriptor, names string) (path fieldPath, _ error) {
	for name := range strings.SplitSeq(names, ".") {
		if len(path) > 0 {
			if !isSingularMessage(path.last()) || len(path) >= maxDepth {
				return nil, fmt.Errorf("field %q has no subfields", path.last().Name())
			}
			d = path.last().Message()
		}
		f := fieldByName(d, name)
		if f == nil {
			return nil, fmt.Errorf("Could not find field %q in the type %q.", name,
				d.FullName()) //nolint:staticcheck // the client gets it, as from Envoy
		}
		path = append(path, f)
	}
	return path, nil
}

// binding is a value for a field, of a request's path or its query.
type binding struct {
	field    fieldPath
	value    string
	fromPath bool
}

// bindings returns those of the query, and then those of the path. The error names a field that is not there.
func (t *transcoder) parseBindings(r *httpRule, path []string, query string) (all []binding, _ error) {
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
			all = append(all, binding{field: field, value: unescape(text, "")})
		} else if !lenient {
			return nil, err
		}
	}
	for _, v := range r.variables {
		keep := ""
		if v.to-v.from > 1 || v.from == r.multiWildcardIndex { // an escaped slash has to be told from those between segments
			keep = keptEscapes(o.GetUrlUnescapeSpec())
		}
		text := strings.Join(path[r.pathIndex(v.from, len(path)):r.pathIndex(v.to, len(path))], "/")
		if field, err := parseFieldPath(r.method.Input(), v.field); err == nil {
			all = append(all, binding{field, unescape(text, keep), true})
		} else if !lenient {
			return nil, err
		}
	}
	return all, nil
}

// stayEscaped are the characters that do so in a value of several segments.
func keptEscapes(spec transcoderv3.GrpcJsonTranscoder_UrlUnescapeSpec) string {
	switch spec {
	case transcoderv3.GrpcJsonTranscoder_ALL_CHARACTERS:
		return ""
	case transcoderv3.GrpcJsonTranscoder_ALL_CHARACTERS_EXCEPT_SLASH:
		return "/"
	}
	return ":/?#[]@!$&'()*+,;=" // reserved, by RFC 6570
}

// unescape undoes percent-encoding, save that of some characters. A percent sign that begins none stays.
func unescape(text, keep string) string {
	var out []byte
	for i := 0; i < len(text); i++ {
		c := text[i]
		if c == '%' && i+2 < len(text) {
			if b, err := hex.DecodeString(text[i+1 : i+3]); err == nil && strings.IndexByte(keep, b[0]) < 0 {
				c, i = b[0], i+2
			}
		}
		out = append(out, c)
	}
	return string(out)
}

// bind puts the bindings into a message that has what the body says. The body counts before the query, and the path before both: it is what policy has seen.
func (c *transcodedCall) applyBindings(m protoreflect.Message) error {
	strict := c.options.GetRequestValidationOptions().GetRejectBindingBodyFieldCollisions()
	inBody := make([]bool, len(c.bindings))
	for i, b := range c.bindings {
		inBody[i] = b.field[:len(b.field)-1].mutableMessage(m).Has(b.field.last())
	}
	for i, b := range c.bindings {
		parent, f := b.field[:len(b.field)-1].mutableMessage(m), b.field.last()
		v, err := c.parseFieldValue(parent, f, b.value)
		switch {
		case err != nil:
			return fmt.Errorf("%s: invalid value %q", f.Name(), b.value)
		case f.IsList():
			parent.Mutable(f).List().Append(v)
		case inBody[i] && strict && !v.Equal(parent.Get(f)):
			return fmt.Errorf("%s: the value in the body conflicts with %q", f.Name(), b.value)
		case b.fromPath || !inBody[i]:
			parent.Set(f, v)
		}
	}
	return nil
}

// value reads a text as the value of a field of m, or as an element of it.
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
	// A message that JSON writes as a single value: a time, a mask of fields, a wrapper.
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
