//go:build envoy && sweep

package fake

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

type object = map[string]any

func toJSON(v any) string { return string(testutil.Must(json.Marshal(v))) }

// edgeValues returns the zero value of fd's type, followed by other values that
// validation may overlook. Without a descriptor, it uses the type of old.
func edgeValues(fd protoreflect.FieldDescriptor, old any) []any {
	texts, numbers := []any{"", "100%", "a (b\n", "host"}, []any{0, 1, -1, 101, 2147483647}
	durations := []any{"0s", "0.0001s", "-1s", "99999h"}
	if fd == nil {
		switch x := old.(type) {
		case string:
			if _, err := time.ParseDuration(x); err == nil {
				return durations
			}
			return texts
		case bool:
			return []any{false, true}
		case object:
			return []any{object{}}
		}
		return numbers
	}
	switch fd.Kind() {
	case protoreflect.StringKind, protoreflect.BytesKind:
		return texts
	case protoreflect.BoolKind:
		return []any{false, true}
	case protoreflect.EnumKind:
		var names []any
		for i := range fd.Enum().Values().Len() {
			names = append(names, fd.Enum().Values().Get(i).Name())
		}
		return names
	case protoreflect.MessageKind:
		m := fd.Message()
		if m.FullName() == "google.protobuf.Duration" {
			return durations
		}
		if m.ParentFile().Path() == "google/protobuf/wrappers.proto" {
			return edgeValues(m.Fields().Get(0), nil)
		}
		return []any{object{}}
	}
	return numbers
}

// An editor makes one edit at a time, and calls try. Edits with the same key
// are tried until one is valid.
type editor struct {
	addFields bool // also set the fields that the fixture lacks
	try       func(key, tier, edit string)
}

// message edits the fields of o, whose descriptor md may be nil. depth is the
// number of added fields in path.
func (e editor) message(o object, md protoreflect.MessageDescriptor, path string, depth int) {
	names := slices.Sorted(maps.Keys(o))
	for i := 0; md != nil && e.addFields && depth < 3 && i < md.Fields().Len(); i++ {
		if n := md.Fields().Get(i).JSONName(); o[n] == nil {
			names = append(names, n)
		}
	}
	for _, name := range names {
		old, present := o[name]
		p, field, d := path+"."+name, path+"."+name, depth
		var fd protoreflect.FieldDescriptor
		if md != nil {
			if fd = md.Fields().ByJSONName(name); fd != nil {
				field = strings.Split(path, ".")[0] + string(fd.FullName())
			}
		}
		if present {
			delete(o, name)
			e.try(p+" omitted", "zero", p+" omitted")
		} else {
			d++
		}
		e.value(old, fd, p, field, d, func(v any) { o[name] = v })
		o[name] = old
		if !present {
			delete(o, name)
		}
	}
}

// value edits a field, which may be a list or a map. field identifies it
// regardless of its path.
func (e editor) value(old any, fd protoreflect.FieldDescriptor, path, field string, depth int, set func(any)) {
	list, isList := old.([]any)
	switch {
	case isList || (fd != nil && fd.IsList()):
		set([]any{})
		if isList {
			e.try(path+"=[]", "zero", path+"=[]")
		}
		if len(list) == 0 {
			list = []any{nil}
		} else {
			set(append(slices.Clone(list), list[0]))
			e.try(field+" twice", "edge", path+" twice")
		}
		set(list)
		for i, x := range list {
			e.element(x, fd, path+"[]", field, depth, func(v any) { list[i] = v })
			list[i] = x
		}
	case fd != nil && fd.IsMap():
		m, _ := old.(object)
		set(object{})
		if m != nil {
			e.try(path+"={}", "zero", path+"={}")
		} else {
			m = object{"k": nil}
		}
		for _, k := range slices.Sorted(maps.Keys(m)) {
			x := m[k]
			if x != nil {
				e.element(k, fd.MapKey(), path+".KEY", field+".KEY", depth, func(v any) { set(object{v.(string): x}) })
			}
			set(m)
			e.element(x, fd.MapValue(), path+".*", field, depth, func(v any) { m[k] = v })
			m[k] = x
		}
	default:
		e.element(old, fd, path, field, depth, set)
	}
}

func (e editor) element(old any, fd protoreflect.FieldDescriptor, path, field string, depth int, set func(any)) {
	for i, v := range edgeValues(fd, old) {
		key, tier := field, "edge"
		if i == 0 {
			tier = "zero"
			if depth == 0 {
				key = path
			}
		}
		set(v)
		if toJSON(v) != toJSON(old) {
			e.try(key+"="+toJSON(v), tier, path+"="+toJSON(v))
		}
	}
	var md protoreflect.MessageDescriptor
	if fd != nil && fd.Message() != nil && fd.Message().ParentFile().Package() != "google.protobuf" {
		md = fd.Message()
		if old == nil {
			old = object{}
		}
	}
	if o, ok := old.(object); ok {
		set(o)
		e.message(o, md, path, depth)
	}
}
