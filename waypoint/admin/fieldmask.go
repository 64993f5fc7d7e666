package admin

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"
)

// A fieldMask is a google.protobuf.FieldMask as a tree. It maps each field name
// to the mask for that field's content. An empty nested mask selects the whole
// field.
type fieldMask map[protoreflect.Name]fieldMask

// parseFieldMask parses comma-separated field paths, such as "a.b,c".
func parseFieldMask(text string) fieldMask {
	all := &fieldmaskpb.FieldMask{}
	for path := range strings.SplitSeq(text, ",") {
		if path = strings.TrimSpace(path); path != "" {
			all.Paths = append(all.Paths, path)
		}
	}
	all.Normalize() // drops paths covered by a shorter one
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

// isValidFor reports whether every path of m exists in the message type d. A
// path cannot continue through a repeated field or a map.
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

// trimMessage clears the fields of msg that m does not select.
func (m fieldMask) trimMessage(msg protoreflect.Message) {
	msg.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		inner, named := m[fd.Name()]
		switch {
		case !named:
			msg.Clear(fd)
		case len(inner) > 0:
			inner.trimMessage(v.Message())
		}
		return true
	})
}

// trimResource applies the "mask" query parameter of /config_dump to one
// resource entry, msg. It clears every field that the mask m does not select,
// and returns false if the mask is invalid for msg.
//
// A mask path can select fields inside an Any. For example, in
// resource=dynamic_active_clusters&mask=cluster.name, the field cluster is an
// Any.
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
			inner.trimMessage(resource.ProtoReflect())
			trimmed, err := proto.Marshal(resource)
			if err != nil {
				return false
			}
			msg.Set(fd, protoreflect.ValueOfMessage((&anypb.Any{
				TypeUrl: a.GetTypeUrl(),
				Value:   trimmed,
			}).ProtoReflect()))
		}
	}
	if !outer.isValidFor(msg.Descriptor()) {
		return false
	}
	outer.trimMessage(msg)
	return true
}

const anyMessageName = "google.protobuf.Any"
