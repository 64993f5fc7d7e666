package admin

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"
)

// mask is a google.protobuf.FieldMask as a tree: field name to the mask of what is inside; an empty one means all of it.
type fieldMask map[protoreflect.Name]fieldMask

// parseMask reads "a.b,c".
func parseMask(text string) fieldMask {
	all := &fieldmaskpb.FieldMask{}
	for path := range strings.SplitSeq(text, ",") {
		if path = strings.TrimSpace(path); path != "" {
			all.Paths = append(all.Paths, path)
		}
	}
	all.Normalize() // a field that is named as a whole has no longer paths any more
	root := fieldMask{}
	for _, path := range all.GetPaths() {
		m := root
		for name := range strings.SplitSeq(path, ".") {
			if m[protoreflect.Name(name)] == nil {
				m[protoreflect.Name(name)] = fieldMask{}
			}
			m = m[protoreflect.Name(name)]
		}
	}
	return root
}

// fits tells whether every path exists in messages of this type. A path does not go on through a repeated field or a map.
func (m fieldMask) isValidFor(d protoreflect.MessageDescriptor) bool {
	for name, inner := range m {
		fd := d.Fields().ByName(name)
		if fd == nil {
			return false
		}
		if len(inner) > 0 && (fd.Message() == nil || fd.IsList() || fd.IsMap() || !inner.isValidFor(fd.Message())) {
			return false
		}
	}
	return true
}

// trim clears what the mask does not name.
func (m fieldMask) trim(msg protoreflect.Message) {
	msg.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		inner, named := m[fd.Name()]
		switch {
		case !named:
			msg.Clear(fd)
		case len(inner) > 0:
			inner.trim(v.Message())
		}
		return true
	})
}

// trimResource trims an element of a section. There a path may lead into the resource itself, which is an Any:
// resource=dynamic_active_clusters&mask=cluster.name. It returns false if the mask does not fit.
func (m fieldMask) trimResource(msg protoreflect.Message) bool {
	outer := fieldMask{}
	for name, inner := range m {
		fd := msg.Descriptor().Fields().ByName(name)
		if len(inner) == 0 || fd == nil || fd.IsList() || fd.Message() == nil ||
			fd.Message().FullName() != anyMessageName {
			outer[name] = inner
			continue
		}
		outer[name] = fieldMask{}
		if a, ok := msg.Get(fd).Message().Interface().(*anypb.Any); ok && a.GetTypeUrl() != "" {
			resource, err := a.UnmarshalNew()
			if err != nil || !inner.isValidFor(resource.ProtoReflect().Descriptor()) {
				return false
			}
			inner.trim(resource.ProtoReflect())
			trimmed, err := proto.Marshal(resource)
			if err != nil {
				return false
			}
			msg.Set(fd, protoreflect.ValueOfMessage((&anypb.Any{
				TypeUrl: a.GetTypeUrl(), Value: trimmed,
			}).ProtoReflect()))
		}
	}
	if !outer.isValidFor(msg.Descriptor()) {
		return false
	}
	outer.trim(msg)
	return true
}

const anyMessageName = "google.protobuf.Any"
