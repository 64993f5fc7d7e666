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

// writeConfigDump writes configs to w as the JSON of an
// envoy.admin.v3.ConfigDump. It streams one element at a time, because the dump
// for 10,000 Services is hundreds of megabytes.
func writeConfigDump(w io.Writer, configs []proto.Message) error {
	d := &configDumpWriter{w: w}
	d.writeString("{\n \"configs\": ")
	d.writeJSONArray(len(configs), jsonIndent, func(i int, prefix string) {
		d.writeJSONObject(typeURLPrefix+string(proto.MessageName(configs[i])), configs[i].ProtoReflect(), nil, prefix)
	})
	d.writeString("\n}\n")
	return d.err
}

// A configDumpWriter streams a config dump as indented JSON, and keeps the
// first error. In its methods, prefix is the indentation of the line on which
// the value begins.
type configDumpWriter struct {
	w   io.Writer
	buf bytes.Buffer
	err error
}

func (d *configDumpWriter) recordError(err error) { d.err = cmp.Or(d.err, err) }

func (d *configDumpWriter) writeString(s string) {
	if d.err == nil {
		_, d.err = io.WriteString(d.w, s)
	}
}

// writeIndented writes the JSON value b, indented by prefix.
func (d *configDumpWriter) writeIndented(b []byte, prefix string) {
	d.buf.Reset()
	d.recordError(json.Indent(&d.buf, b, prefix, jsonIndent))
	d.writeString(d.buf.String())
}

func (d *configDumpWriter) writeJSONArray(n int, prefix string, element func(i int, prefix string)) {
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

// writeMessage writes m as JSON. It marshals a small message in one step, and
// streams a large one field by field.
func (d *configDumpWriter) writeMessage(m protoreflect.Message, prefix string) {
	a, ok := m.Interface().(*anypb.Any)
	if ok && len(a.GetValue()) > largeMessageThresholdBytes &&
		strings.HasPrefix(string(a.MessageName()), "envoy.config.") {
		if mt, err := protoregistry.GlobalTypes.FindMessageByURL(a.GetTypeUrl()); err == nil {
			d.writeLargeAny(a, mt.New(), prefix)
			return
		}
	}
	// Well-known types such as Any and Struct have special JSON forms that
	// cannot be written field by field.
	if m.Descriptor().ParentFile().Package() != "google.protobuf" &&
		proto.Size(m.Interface()) > largeMessageThresholdBytes {
		d.writeJSONObject("", m, nil, prefix)
		return
	}
	b, err := marshalProtoJSON(m.Interface())
	d.recordError(err)
	d.writeIndented(b, prefix)
}

// repeatedFields holds the serialized elements of a message's repeated fields,
// by field number.
type repeatedFields map[protowire.Number][][]byte

// writeLargeAny writes a large google.protobuf.Any as JSON. To limit memory
// use, it decodes the elements of repeated fields one at a time. emptyMsg must
// be an empty message of the type that the Any contains; the remaining fields
// are decoded into it.
func (d *configDumpWriter) writeLargeAny(a *anypb.Any, emptyMsg protoreflect.Message, prefix string) {
	lists := repeatedFields{}
	err := config.ForEachWireField(a.GetValue(), func(f config.SerializedProtoField) {
		if fd := emptyMsg.Descriptor().Fields().ByNumber(f.Number); fd != nil && fd.IsList() && fd.Message() != nil {
			lists[f.Number] = append(lists[f.Number], f.Value)
		} else {
			d.decodeMessage(f.BytesWithTag, emptyMsg)
		}
	})
	if err == nil { // an active resource is well-formed
		d.writeJSONObject(a.GetTypeUrl(), emptyMsg, lists, prefix)
	}
}

func (d *configDumpWriter) decodeMessage(raw []byte, into protoreflect.Message) protoreflect.Message {
	d.recordError(proto.UnmarshalOptions{AllowPartial: true, Merge: true}.Unmarshal(raw, into.Interface()))
	return into
}

// writeJSONObject writes the message m as a JSON object, with its fields in
// declaration order. If large repeated fields were removed from m to save
// memory, lists holds their serialized elements. If typeURL is not empty, the
// object is written as a google.protobuf.Any of that type.
func (d *configDumpWriter) writeJSONObject(
	typeURL string, m protoreflect.Message, lists repeatedFields, prefix string,
) {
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
			d.writeJSONArray(len(encoded), inner, func(i int, prefix string) {
				d.writeMessage(d.decodeMessage(encoded[i], m.NewField(fd).List().NewElement().Message()), prefix)
			})
		case fd.Message() == nil || fd.IsMap():
			d.writeField(m, fd, inner)
		case fd.IsList():
			l := m.Get(fd).List()
			d.writeJSONArray(l.Len(), inner, func(i int, prefix string) { d.writeMessage(l.Get(i).Message(), prefix) })
		default:
			d.writeMessage(m.Get(fd).Message(), inner)
		}
	}
	d.writeString("\n" + prefix + "}")
}

// writeField writes the JSON value of the field fd in the message m, indented
// with prefix. protojson can marshal only whole messages, so writeField
// marshals a copy of m with just that field and extracts the value.
func (d *configDumpWriter) writeField(m protoreflect.Message, fd protoreflect.FieldDescriptor, prefix string) {
	only := m.New()
	only.Set(fd, m.Get(fd))
	b, err := marshalProtoJSON(only.Interface())
	d.recordError(err)
	var fields map[string]json.RawMessage
	d.recordError(json.Unmarshal(b, &fields))
	d.writeIndented(fields[string(fd.Name())], prefix)
}
