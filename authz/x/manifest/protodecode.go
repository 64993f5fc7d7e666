package manifest

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// message reads a protobuf message from its JSON form. Names are those of the JSON form alone, as the API server has them, or
// with both also those of the proto file, as Istio reads MeshConfig. Then fields that are not known are passed over, as istiod does with those of other releases,
// unless one that is known has nearly the name.
func (p *objectDecoder) decodeProto(path string, n *node, into proto.Message, lenient bool) {
	if n == nil || n.kind == kindNull {
		return
	}
	before := len(p.errs)
	p.checkMessage(path, n, into.ProtoReflect().Descriptor(), lenient)
	if len(p.errs) > before {
		return
	}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: lenient}).Unmarshal(n.toJSON(), into); err != nil {
		p.errorAt(path, "%s", protoErrorMessage(err))
	}
}

var protoPositionPattern = regexp.MustCompile(`^proto:[\s\x{a0}]*(syntax error )?(\(line \d+:\d+\): )?`)

// protoError is the text of an error of protojson without its position, which is in a text that nobody has seen.
func protoErrorMessage(err error) string {
	return strings.ReplaceAll(protoPositionPattern.ReplaceAllString(err.Error(), ""), "\u00a0", " ")
}

// checkMessage finds what protojson would refuse, by path, and all of it.
func (p *objectDecoder) checkMessage(path string, n *node, m protoreflect.MessageDescriptor, lenient bool) {
	if isWellKnownType(m) || n.kind == kindNull {
		return
	}
	if !p.expectKind(path, n, kindObject) {
		return
	}
	for _, member := range n.members {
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
				p.reportUnknownField(at, member.name, known)
			}
			continue
		}
		p.checkField(at, member.value, f, lenient)
	}
}

func (p *objectDecoder) checkField(path string, n *node, f protoreflect.FieldDescriptor, lenient bool) {
	switch {
	case n.kind == kindNull:
	case f.IsMap():
		if p.expectKind(path, n, kindObject) {
			for _, m := range n.members {
				p.checkValue(path+"["+m.name+"]", m.value, f.MapValue(), lenient)
			}
		}
	case f.IsList():
		if p.expectKind(path, n, kindList) {
			for i, item := range n.items {
				p.checkValue(itemPath(path, i), item, f, lenient)
			}
		}
	default:
		p.checkValue(path, n, f, lenient)
	}
}

func (p *objectDecoder) checkValue(path string, n *node, f protoreflect.FieldDescriptor, lenient bool) {
	switch f.Kind() {
	case protoreflect.MessageKind:
		if f.Message().FullName() == "google.protobuf.Duration" {
			normalizeDuration(n)
		}
		p.checkMessage(path, n, f.Message(), lenient)
	case protoreflect.StringKind:
		p.expectString(path, n)
	case protoreflect.BoolKind:
		p.expectKind(path, n, kindBool)
	case protoreflect.EnumKind:
		values := f.Enum().Values()
		if n.kind == kindNumber {
			return // protojson takes it, and so does the API server where the schema allows integers
		}
		if !p.expectString(path, n) || values.ByName(protoreflect.Name(n.text)) != nil {
			return
		}
		var known []string
		for i := range values.Len() {
			known = append(known, string(values.Get(i).Name()))
		}
		p.errorAt(path, "invalid value %q: must be one of %s", n.text, strings.Join(known, ", "))
	}
}

// isWellKnown is for messages with a JSON form of their own, such as durations and structs.
func isWellKnownType(m protoreflect.MessageDescriptor) bool {
	return m.FullName().Parent() == "google.protobuf"
}

// normalizeDuration rewrites a Go duration such as "500ms" or "1m30s" as seconds.
// istiod accepts that syntax, but protojson does not.
func normalizeDuration(n *node) {
	if d, err := time.ParseDuration(n.text); err == nil && n.kind == kindString {
		if text := strconv.FormatFloat(d.Seconds(), 'f', 9, 64) + "s"; text != n.text {
			n.text = text
		}
	}
}
