package filter

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry"

	"google.golang.org/protobuf/types/known/structpb"
)

// Metadata is dynamic metadata: a struct per namespace (the filter that wrote it). The zero value is empty.
//
// Nearly all requests get two or three values and nobody reads them, so they are kept as a list; structs are made when somebody asks.
type Metadata struct {
	values      []metadataEntry
	structCache []namespaceStruct // made of values
}

type metadataEntry struct {
	namespace, key string
	v              *structpb.Value
}

type namespaceStruct struct {
	namespace string
	s         *structpb.Struct
}

// keptValues is how many values Reset keeps the memory of: more than a chain's filters write.
const maxRetainedValues = 16

// Reset empties m. It keeps its memory for the next request.
func (m *Metadata) Reset() {
	if len(m.values) == 0 {
		return
	}
	if cap(m.values) > maxRetainedValues {
		m.values = nil
	}
	clear(m.values)
	m.values, m.structCache = m.values[:0], nil
}

// IsEmpty reports whether m has no values.
func (m *Metadata) IsEmpty() bool { return len(m.values) == 0 }

// CopyFrom replaces the contents of m with those of src. The values are shared.
func (m *Metadata) CopyFrom(src *Metadata) {
	m.values, m.structCache = append(m.values[:0], src.values...), nil
}

// Set writes one value. It is not copied: it may be shared by many requests, and nobody may change it.
func (m *Metadata) Set(namespace, key string, v *structpb.Value) {
	m.structCache = nil
	for i := range m.values {
		if e := &m.values[i]; e.key == key && e.namespace == namespace {
			e.v = v
			return
		}
	}
	m.values = append(m.values, metadataEntry{namespace, key, v})
}

// SetString writes one string.
func (m *Metadata) SetString(namespace, key, value string) {
	m.Set(namespace, key, structpb.NewStringValue(value))
}

// Merge writes all fields of s.
func (m *Metadata) Merge(namespace string, s *structpb.Struct) {
	for k, v := range s.GetFields() {
		m.Set(namespace, k, v)
	}
}

// Struct returns what is in a namespace, nil if nothing is. It is not to be changed, and does not change with later values.
func (m *Metadata) Struct(namespace string) *structpb.Struct {
	for i := range m.structCache {
		if m.structCache[i].namespace == namespace {
			return m.structCache[i].s
		}
	}
	var s *structpb.Struct
	for i := range m.values {
		e := &m.values[i]
		if e.namespace != namespace {
			continue
		}
		if s == nil {
			s = &structpb.Struct{Fields: map[string]*structpb.Value{}}
		}
		s.Fields[e.key] = e.v
	}
	if s != nil {
		m.structCache = append(m.structCache, namespaceStruct{namespace, s})
	}
	return s
}

// Get walks path in a namespace; nil means absent. An empty path asks for the whole struct.
func (m *Metadata) Get(namespace string, path ...string) *structpb.Value {
	if len(path) == 0 {
		if s := m.Struct(namespace); s != nil {
			return structpb.NewStructValue(s)
		}
		return nil
	}
	for i := range m.values {
		if e := &m.values[i]; e.key == path[0] && e.namespace == namespace {
			return walk(e.v, path[1:])
		}
	}
	return nil
}

// Lookup implements telemetry.Metadata for the request's own metadata.
func (m *Metadata) Lookup(source telemetry.MetadataSource, namespace string, path []string) *structpb.Value {
	if source != telemetry.MetadataRequest {
		return nil
	}
	return m.Get(namespace, path...)
}

// Namespaces implements telemetry.MetadataNamespaces.
func (m *Metadata) Namespaces(yield func(namespace string, s *structpb.Struct) bool) {
	for i := range m.values {
		name := m.values[i].namespace
		if first := slices.IndexFunc(m.values, func(e metadataEntry) bool { return e.namespace == name }); first < i {
			continue
		}
		if !yield(name, m.Struct(name)) {
			return
		}
	}
}

// Walk follows path through nested structs; nil means absent.
func Walk(s *structpb.Struct, path []string) *structpb.Value {
	return walk(structpb.NewStructValue(s), path)
}

func walk(v *structpb.Value, path []string) *structpb.Value {
	for _, key := range path {
		v = v.GetStructValue().GetFields()[key]
	}
	return v
}
