package rbac

import (
	"fmt"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// rejectUnknownFields returns an error if m contains a field that is missing
// from the protobuf definitions in this build. Such a field may be a condition
// from a newer control plane, which this build would not enforce.
func rejectUnknownFields(m proto.Message) error {
	return findUnknownField(m.ProtoReflect())
}

func findUnknownField(m protoreflect.Message) error {
	if rules, ok := m.Interface().(*rbacv3.RBAC); ok && passesFastUnknownFieldCheck(rules) {
		return nil
	}
	if unknown := m.GetUnknown(); len(unknown) > 0 {
		number, _, _ := protowire.ConsumeTag(unknown)
		return fmt.Errorf("unknown field number %d in %s", number, m.Descriptor().FullName())
	}
	var err error
	m.Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.IsMap():
			if field.MapValue().Message() == nil {
				return true
			}
			v.Map().Range(func(key protoreflect.MapKey, v protoreflect.Value) bool {
				if err = findUnknownField(v.Message()); err != nil {
					err = wrapFieldError(fmt.Sprintf("%s[%q]", field.Name(), key.String()), err)
				}
				return err == nil
			})
		case field.Message() == nil:
			return true
		case field.IsList():
			for i := 0; i < v.List().Len() && err == nil; i++ {
				// Format the field name only on error, because a large set has
				// many elements.
				if err = findUnknownField(v.List().Get(i).Message()); err != nil {
					err = wrapFieldError(fmt.Sprintf("%s[%d]", field.Name(), i), err)
				}
			}
		default:
			err = wrapFieldError(string(field.Name()), findUnknownField(v.Message()))
		}
		return err == nil
	})
	return err
}
