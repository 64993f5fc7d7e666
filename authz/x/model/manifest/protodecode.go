package manifest

import (
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// decodeProto decodes n into a protobuf message. By default it accepts only
// JSON field names, as the API server does.
//
// If lenient is true, it also accepts proto field names, as Istio does for
// MeshConfig. It then ignores unknown fields, as istiod does for fields of
// other releases, unless the name looks like a misspelling of a known field.
func (d *objectDecoder) decodeProto(path string, n *documentNode, into proto.Message, lenient bool) {
	if n == nil || n.kind == kindNull {
		return
	}
	before := len(d.errs)
	d.checkMessage(path, n, into.ProtoReflect().Descriptor(), lenient)
	if len(d.errs) > before {
		return
	}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: lenient}).Unmarshal(n.toJSON(), into); err != nil {
		d.addErrorAt(path, "%s", protoErrorMessage(err))
	}
}

var protoErrorPositionPattern = lazyregexp.New(`^proto:[\s\x{a0}]*(syntax error )?(\(line \d+:\d+\): )?`)

// protoErrorMessage returns the message of a protojson error without its
// position, which refers to intermediate JSON that the user never sees.
func protoErrorMessage(err error) string {
	return strings.ReplaceAll(protoErrorPositionPattern().ReplaceAllString(err.Error(), ""), "\u00a0", " ")
}

// checkMessage reports everything in n that protojson would reject. Unlike
// protojson, it finds all errors and reports them with their field paths.
func (d *objectDecoder) checkMessage(path string, n *documentNode, m protoreflect.MessageDescriptor, lenient bool) {
	// Well-known types, such as Duration and Struct, have special JSON forms.
	if m.FullName().Parent() == "google.protobuf" || n.kind == kindNull || !d.expectKind(path, n, kindObject) {
		return
	}
	for _, member := range n.objectMembers {
		at := strings.TrimPrefix(path+"."+member.name, ".")
		f := m.Fields().ByJSONName(member.name)
		if f == nil && lenient {
			f = m.Fields().ByName(protoreflect.Name(member.name))
		}
		if f == nil {
			var known []string
			for i := range m.Fields().Len() {
				known = append(known, m.Fields().Get(i).JSONName())
			}
			if !lenient || SuggestName(member.name, known) != "" {
				d.reportUnknownField(at, member.name, known)
			}
			continue
		}
		d.checkField(at, member.value, f, lenient)
	}
}

func (d *objectDecoder) checkField(path string, n *documentNode, f protoreflect.FieldDescriptor, lenient bool) {
	switch {
	case n.kind == kindNull:
	case f.IsMap():
		if d.expectKind(path, n, kindObject) {
			for _, m := range n.objectMembers {
				d.checkValue(path+"["+m.name+"]", m.value, f.MapValue(), lenient)
			}
		}
	case f.IsList():
		if d.expectKind(path, n, kindList) {
			for i, item := range n.listItems {
				d.checkValue(listItemPath(path, i), item, f, lenient)
			}
		}
	default:
		d.checkValue(path, n, f, lenient)
	}
}

func (d *objectDecoder) checkValue(path string, n *documentNode, f protoreflect.FieldDescriptor, lenient bool) {
	switch f.Kind() {
	case protoreflect.MessageKind:
		if f.Message().FullName() == "google.protobuf.Duration" {
			normalizeDuration(n)
		}
		d.checkMessage(path, n, f.Message(), lenient)
	case protoreflect.StringKind:
		d.expectString(path, n)
	case protoreflect.BoolKind:
		d.expectKind(path, n, kindBool)
	case protoreflect.EnumKind:
		values := f.Enum().Values()
		if n.kind == kindNumber {
			// protojson accepts a number, as does the API server where the
			// schema allows integers.
			return
		}
		if !d.expectString(path, n) || values.ByName(protoreflect.Name(n.scalarText)) != nil {
			return
		}
		var known []string
		for i := range values.Len() {
			known = append(known, string(values.Get(i).Name()))
		}
		d.addErrorAt(path, "invalid value %q: must be one of %s", n.scalarText, strings.Join(known, ", "))
	}
}

// normalizeDuration rewrites a Go duration such as "500ms" or "1m30s" as
// seconds. istiod accepts that syntax, but protojson does not.
func normalizeDuration(n *documentNode) {
	if d, err := time.ParseDuration(n.scalarText); err == nil && n.kind == kindString {
		if text := strconv.FormatFloat(d.Seconds(), 'f', 9, 64) + "s"; text != n.scalarText {
			n.scalarText = text
		}
	}
}
