package config

import (
	"reflect"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// A fieldLocator finds the fields that are set in a message. Envoy's messages
// have dozens of fields, of which istiod sets a few. Skipping the zero fields of
// the Go struct is several times faster than protoreflect's Range method.
type fieldLocator map[reflect.Type][]fieldLocation

// A fieldLocation describes a field, or else a oneof.
type fieldLocation struct {
	field protoreflect.FieldDescriptor
	oneof protoreflect.OneofDescriptor
	index int // in the Go struct, or 0 if unknown
}

// forEachSet calls f for each field that is set in m.
func (l fieldLocator) forEachSet(m protoreflect.Message, f func(protoreflect.FieldDescriptor)) {
	if !m.IsValid() {
		return
	}
	v := reflect.ValueOf(m.Interface()).Elem()
	locations, ok := l[v.Type()]
	if !ok {
		locations = locateFields(m.Descriptor(), v.Type())
		l[v.Type()] = locations
	}
	for _, at := range locations {
		switch {
		case at.index > 0 && v.Field(at.index).IsZero():
		case at.oneof != nil:
			if fd := m.WhichOneof(at.oneof); fd != nil {
				f(fd)
			}
		case m.Has(at.field):
			f(at.field)
		}
	}
}

func locateFields(d protoreflect.MessageDescriptor, t reflect.Type) (locations []fieldLocation) {
	indexes := map[string]int{} // by field number or by the name of a oneof
	for i := range t.NumField() {
		if f := t.Field(i); f.IsExported() {
			_, tag, _ := strings.Cut(f.Tag.Get("protobuf"), ",") // such as "bytes,1,opt,name=x"
			number, _, _ := strings.Cut(tag, ",")
			indexes[number+f.Tag.Get("protobuf_oneof")] = i
		}
	}
	for i := range d.Fields().Len() {
		fd := d.Fields().Get(i)
		if oneof := fd.ContainingOneof(); oneof == nil {
			locations = append(locations, fieldLocation{field: fd, index: indexes[strconv.Itoa(int(fd.Number()))]})
		} else if oneof.Fields().Get(0) == fd {
			locations = append(locations, fieldLocation{oneof: oneof, index: indexes[string(oneof.Name())]})
		}
	}
	return locations
}
