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

const typePrefix = "type.googleapis.com/"

// writeDump writes an envoy.admin.v3.ConfigDump. It is written element by element, because with ten thousand services the whole of
// it is hundreds of megabytes.
func writeDump(w io.Writer, configs []proto.Message) error {
	d := &dumpWriter{w: w}
	d.text("{\n \"configs\": ")
	d.list(len(configs), indent, func(i int, prefix string) {
		d.object(typePrefix+string(proto.MessageName(configs[i])), configs[i].ProtoReflect(), nil, prefix)
	})
	d.text("\n}\n")
	return d.err
}

// dumpWriter keeps the first error. prefix, wherever it occurs, is the indentation of the line on which a value begins.
type dumpWriter struct {
	w   io.Writer
	buf bytes.Buffer
	err error
}

func (d *dumpWriter) note(err error) { d.err = cmp.Or(d.err, err) }

func (d *dumpWriter) text(s string) {
	if d.err == nil {
		_, d.err = io.WriteString(d.w, s)
	}
}

// value writes JSON at a depth.
func (d *dumpWriter) value(b []byte, prefix string) {
	d.buf.Reset()
	d.note(json.Indent(&d.buf, b, prefix, indent))
	d.text(d.buf.String())
}

func (d *dumpWriter) list(n int, prefix string, element func(i int, prefix string)) {
	d.text("[")
	for i := range n {
		if i > 0 {
			d.text(",")
		}
		d.text("\n" + prefix + indent)
		element(i, prefix+indent)
	}
	d.text("\n" + prefix + "]")
}

// message writes a message: in one piece, unless it is large.
func (d *dumpWriter) message(m protoreflect.Message, prefix string) {
	if a, ok := m.Interface().(*anypb.Any); ok && len(a.GetValue()) > inOnePiece && strings.HasPrefix(string(a.MessageName()), "envoy.config.") {
		if mt, err := protoregistry.GlobalTypes.FindMessageByURL(a.GetTypeUrl()); err == nil {
			d.large(a, mt.New(), prefix)
			return
		}
	}
	// The JSON of an Any, a Struct and their like is not made of their fields.
	if m.Descriptor().ParentFile().Package() != "google.protobuf" && proto.Size(m.Interface()) > inOnePiece {
		d.object("", m, nil, prefix)
		return
	}
	b, err := toJSON(m.Interface())
	d.note(err)
	d.value(b, prefix)
}

// encodedLists are the elements of a message's lists, by field, before they are decoded.
type encodedLists map[protowire.Number][][]byte

// large writes an Any with only one element of its message decoded at a time. rest, an empty message of its type, takes what is in no list.
func (d *dumpWriter) large(a *anypb.Any, rest protoreflect.Message, prefix string) {
	lists := encodedLists{}
	err := config.WireFields(a.GetValue(), func(f config.WireField) {
		if fd := rest.Descriptor().Fields().ByNumber(f.Number); fd != nil && fd.IsList() && fd.Message() != nil {
			lists[f.Number] = append(lists[f.Number], f.Value)
		} else {
			d.decode(f.Whole, rest)
		}
	})
	if err == nil { // or it would not be in force
		d.object(a.GetTypeUrl(), rest, lists, prefix)
	}
}

func (d *dumpWriter) decode(raw []byte, into protoreflect.Message) protoreflect.Message {
	d.note(proto.UnmarshalOptions{AllowPartial: true, Merge: true}.Unmarshal(raw, into.Interface()))
	return into
}

// object writes the fields of a message, and the lists that were taken out of it, in the order of the proto; with a type URL, as an Any.
func (d *dumpWriter) object(typeURL string, m protoreflect.Message, lists encodedLists, prefix string) {
	inner, comma := prefix+indent, ""
	member := func(name string) {
		d.text(comma + "\n" + inner + `"` + name + `": `)
		comma = ","
	}
	d.text("{")
	if typeURL != "" {
		member("@type")
		d.text(`"` + typeURL + `"`)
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
			d.list(len(encoded), inner, func(i int, prefix string) {
				d.message(d.decode(encoded[i], m.NewField(fd).List().NewElement().Message()), prefix)
			})
		case fd.Message() == nil || fd.IsMap():
			d.single(m, fd, inner)
		case fd.IsList():
			l := m.Get(fd).List()
			d.list(l.Len(), inner, func(i int, prefix string) { d.message(l.Get(i).Message(), prefix) })
		default:
			d.message(m.Get(fd).Message(), inner)
		}
	}
	d.text("\n" + prefix + "}")
}

// single writes a field by way of a message that has nothing else.
func (d *dumpWriter) single(m protoreflect.Message, fd protoreflect.FieldDescriptor, prefix string) {
	only := m.New()
	only.Set(fd, m.Get(fd))
	b, err := toJSON(only.Interface())
	d.note(err)
	var fields map[string]json.RawMessage
	d.note(json.Unmarshal(b, &fields))
	d.value(fields[string(fd.Name())], prefix)
}
