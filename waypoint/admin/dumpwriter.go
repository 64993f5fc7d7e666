package admin

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
)

const typeURLPrefix = "type.googleapis.com/"

// writeDump writes an envoy.admin.v3.ConfigDump. It is written element by element, because with ten thousand services the whole of
// it is hundreds of megabytes.
func writeDump(w io.Writer, configs []proto.Message) error {
	d := &dumpWriter{w: w}
	d.writeString("{\n \"configs\": ")
	d.writeList(len(configs), jsonIndent, func(i int, prefix string) {
		d.writeObject(typeURLPrefix+string(proto.MessageName(configs[i])), configs[i].ProtoReflect(), nil, prefix)
	})
	d.writeString("\n}\n")
	return d.err
}

// dumpWriter keeps the first error. prefix, wherever it occurs, is the indentation of the line on which a value begins.
type dumpWriter struct {
	w   io.Writer
	buf bytes.Buffer
	err error
}

func (d *dumpWriter) recordError(err error) { d.err = cmp.Or(d.err, err) }

func (d *dumpWriter) writeString(s string) {
	if d.err == nil {
		_, d.err = io.WriteString(d.w, s)
	}
}

// value writes JSON at a depth.
func (d *dumpWriter) writeIndented(b []byte, prefix string) {
	d.buf.Reset()
	d.recordError(json.Indent(&d.buf, b, prefix, jsonIndent))
	d.writeString(d.buf.String())
}

func (d *dumpWriter) writeList(n int, prefix string, element func(i int, prefix string)) {
	d.writeString("[")
	for i := range n {
		if i > 0 {
			d.writeString(",")
		}
		d.writeString("\n" + prefix + jsonIndent)
		element(i, prefix+jsonIndent)
	}
	d.writeString("\n" + prefix + "]")
}

// message writes a message: in one piece, unless it is large.
func (d *dumpWriter) writeMessage(m protoreflect.Message, prefix string) {
	if a, ok := m.Interface().(*anypb.Any); ok && len(a.GetValue()) > maxWholeDecodeBytes &&
		strings.HasPrefix(string(a.MessageName()), "envoy.config.") {
		if mt, err := protoregistry.GlobalTypes.FindMessageByURL(a.GetTypeUrl()); err == nil {
			d.writeLargeAny(a, mt.New(), prefix)
			return
		}
	}
	// The JSON of an Any, a Struct and their like is not made of their fields.
	if m.Descriptor().ParentFile().Package() != "google.protobuf" && proto.Size(m.Interface()) > maxWholeDecodeBytes {
		d.writeObject("", m, nil, prefix)
		return
	}
	b, err := marshalProtoJSON(m.Interface())
	d.recordError(err)
	d.writeIndented(b, prefix)
}

// encodedLists are the elements of a message's lists, by field, before they are decoded.
type encodedLists map[protowire.Number][][]byte

// large writes an Any with only one element of its message decoded at a time. rest, an empty message of its type, takes what is in no list.
func (d *dumpWriter) writeLargeAny(a *anypb.Any, rest protoreflect.Message, prefix string) {
	lists := encodedLists{}
	err := config.ForEachWireField(a.GetValue(), func(f config.WireField) {
		if fd := rest.Descriptor().Fields().ByNumber(f.Number); fd != nil && fd.IsList() && fd.Message() != nil {
			lists[f.Number] = append(lists[f.Number], f.Value)
		} else {
			d.decode(f.Raw, rest)
		}
	})
	if err == nil { // or it would not be in force
		d.writeObject(a.GetTypeUrl(), rest, lists, prefix)
	}
}

func (d *dumpWriter) decode(raw []byte, into protoreflect.Message) protoreflect.Message {
	d.recordError(proto.UnmarshalOptions{AllowPartial: true, Merge: true}.Unmarshal(raw, into.Interface()))
	return into
}

// object writes the fields of a message, and the lists that were taken out of it, in the order of the proto; with a type URL, as an Any.
func (d *dumpWriter) writeObject(typeURL string, m protoreflect.Message, lists encodedLists, prefix string) {
	inner, comma := prefix+jsonIndent, ""
	member := func(name string) {
		d.writeString(comma + "\n" + inner + `"` + name + `": `)
		comma = ","
	}
	d.writeString("{")
	if typeURL != "" {
		member("@type")
		d.writeString(`"` + typeURL + `"`)
	}
	for i := range m.Descriptor().Fields().Len() {
		fd := m.Descriptor().Fields().Get(i)
		encoded := lists[fd.Number()]
		if len(encoded) == 0 && !m.Has(fd) {
			continue
		}
		member(string(fd.Name()))
		switch {
		case len(encoded) > 0:
			d.writeList(len(encoded), inner, func(i int, prefix string) {
				d.writeMessage(d.decode(encoded[i], m.NewField(fd).List().NewElement().Message()), prefix)
			})
		case fd.Message() == nil || fd.IsMap():
			d.writeField(m, fd, inner)
		case fd.IsList():
			l := m.Get(fd).List()
			d.writeList(l.Len(), inner, func(i int, prefix string) { d.writeMessage(l.Get(i).Message(), prefix) })
		default:
			d.writeMessage(m.Get(fd).Message(), inner)
		}
	}
	d.writeString("\n" + prefix + "}")
}

// single writes a field by way of a message that has nothing else.
func (d *dumpWriter) writeField(m protoreflect.Message, fd protoreflect.FieldDescriptor, prefix string) {
	only := m.New()
	only.Set(fd, m.Get(fd))
	b, err := marshalProtoJSON(only.Interface())
	d.recordError(err)
	var fields map[string]json.RawMessage
	d.recordError(json.Unmarshal(b, &fields))
	d.writeIndented(fields[string(fd.Name())], prefix)
}
