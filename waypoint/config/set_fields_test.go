package config

import (
	"reflect"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// A field that the locator misses would be ignored silently.
func TestFieldLocatorFindsEveryField(t *testing.T) {
	l := fieldLocator{}
	protoregistry.GlobalTypes.RangeMessages(func(mt protoreflect.MessageType) bool {
		for i := range mt.Descriptor().Fields().Len() {
			m, fd := mt.New(), mt.Descriptor().Fields().Get(i)
			setToNonzero(m, fd)
			var got []protoreflect.Name
			l.forEachSet(m, func(fd protoreflect.FieldDescriptor) { got = append(got, fd.Name()) })
			if len(got) != 1 || got[0] != fd.Name() {
				t.Errorf("with %s set, found %v", fd.FullName(), got)
			}
		}
		return true
	})
}

func setToNonzero(m protoreflect.Message, fd protoreflect.FieldDescriptor) {
	v := m.NewField(fd)
	switch x := v.Interface().(type) {
	case protoreflect.List:
		x.Append(x.NewElement())
	case protoreflect.Map:
		x.Set(fd.MapKey().Default().MapKey(), x.NewValue())
	case protoreflect.Message:
	case bool:
		v = protoreflect.ValueOf(true)
	case string:
		v = protoreflect.ValueOf("x")
	case []byte:
		v = protoreflect.ValueOf([]byte("x"))
	default:
		v = protoreflect.ValueOf(reflect.ValueOf(1).Convert(reflect.TypeOf(x)).Interface())
	}
	m.Set(fd, v)
}
