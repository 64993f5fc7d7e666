package admin

import (
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"
)

// inOnePiece is up to how many bytes a message is decoded as a whole for the dump, which takes ten times as much memory. The listener of 10,000 services has
// 45 MB, and a waypoint's limit is 1 GiB.
const inOnePiece = 1 << 20

// eachField calls f with each field of an encoded message, in the order in which they stand there; false: it is not valid.
func eachField(raw []byte, f func(num protowire.Number, whole, value []byte)) bool {
	for len(raw) > 0 {
		num, typ, tag := protowire.ConsumeTag(raw)
		if tag < 0 {
			return false
		}
		n := protowire.ConsumeFieldValue(num, typ, raw[tag:])
		if n < 0 {
			return false
		}
		value := raw[tag : tag+n]
		if typ == protowire.BytesType {
			value, _ = protowire.ConsumeBytes(value)
		}
		f(num, raw[:tag+n], value)
		raw = raw[tag+n:]
	}
	return true
}

// isLong tells whether a message has more than one field, so that there is something to take apart.
func isLong(raw []byte) bool {
	_, _, n := protowire.ConsumeField(raw)
	return n > 0 && n < len(raw)
}

// redactLarge is redactAny with only one field decoded at a time.
func redactLarge(a *anypb.Any, sensitive bool) *anypb.Any {
	var clean []byte
	from, at := 0, 0 // what comes from there on has not changed
	ok := eachField(a.GetValue(), func(_ protowire.Number, whole, _ []byte) {
		if one := redactAny(&anypb.Any{TypeUrl: a.GetTypeUrl(), Value: whole}, sensitive).GetValue(); len(one) != len(whole) || &one[0] != &whole[0] {
			clean = append(append(clean, a.GetValue()[from:at]...), one...)
			from = at + len(whole)
		}
		at += len(whole)
	})
	if !ok || from == 0 {
		return a
	}
	return &anypb.Any{TypeUrl: a.GetTypeUrl(), Value: append(clean, a.GetValue()[from:]...)}
}

// message writes a JSON object at a depth.
func (d *dumpWriter) message(m protoreflect.Message, prefix string) {
	if a, ok := m.Interface().(*anypb.Any); ok && len(a.GetValue()) > inOnePiece && strings.HasPrefix(string(a.MessageName()), "envoy.config.") {
		if mt, err := protoregistry.GlobalTypes.FindMessageByURL(a.GetTypeUrl()); err == nil {
			d.large(a, mt, prefix)
			return
		}
	}
	// The JSON of an Any, a Struct and their like is not made of their fields.
	if m.Descriptor().ParentFile().Package() != "google.protobuf" && proto.Size(m.Interface()) > inOnePiece {
		d.text("{")
		d.fields(m, prefix, 0)
		d.text("\n" + prefix + "}")
		return
	}
	b, err := toJSON(m.Interface())
	if err != nil && d.err == nil {
		d.err = err
	}
	d.value(b, prefix)
}

// large writes an Any with only one element of its message decoded at a time.
func (d *dumpWriter) large(a *anypb.Any, mt protoreflect.MessageType, prefix string) {
	lists := map[protowire.Number][][]byte{}
	rest := mt.New()
	all := mt.Descriptor().Fields()
	valid := eachField(a.GetValue(), func(num protowire.Number, whole, value []byte) {
		if fd := all.ByNumber(num); fd != nil && fd.IsList() && fd.Message() != nil {
			lists[num] = append(lists[num], value)
		} else if err := (proto.UnmarshalOptions{AllowPartial: true, Merge: true}).Unmarshal(whole, rest.Interface()); err != nil && d.err == nil {
			d.err = err
		}
	})
	if !valid {
		return // it would not be in force
	}
	d.text("{\n" + prefix + indent + `"@type": "` + a.GetTypeUrl() + `"`)
	for i := range all.Len() {
		fd := all.Get(i)
		switch elements := lists[fd.Number()]; {
		case len(elements) > 0:
			d.name(fd, prefix, 1)
			d.list(len(elements), prefix+indent, func(i int) protoreflect.Message {
				e := rest.NewField(fd).List().NewElement().Message()
				if err := (proto.UnmarshalOptions{AllowPartial: true}).Unmarshal(elements[i], e.Interface()); err != nil && d.err == nil {
					d.err = err
				}
				return e
			})
		case rest.Has(fd):
			d.name(fd, prefix, 1)
			d.field(rest, fd, prefix+indent)
		}
	}
	d.text("\n" + prefix + "}")
}
