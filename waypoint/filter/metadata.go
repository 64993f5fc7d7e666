package filter

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry"

	"google.golang.org/protobuf/types/known/structpb"
)

// DynamicMetadata holds dynamic metadata, with one struct for each namespace. A
// namespace is usually the name of the filter that wrote it. The zero value is
// empty.
//
// Almost all requests have two or three values that are never read. The values
// are therefore stored in a flat list, and structs are built on demand.
type DynamicMetadata struct {
	entries     []metadataEntry
	structCache []cachedMetadataStruct // built from values on demand
}

type metadataEntry struct {
	namespace, key string
	value          *structpb.Value
}

type cachedMetadataStruct struct {
	namespace string
	contents  *structpb.Struct
}

// maxReusedMetadata is the largest capacity that Reset keeps for reuse. It
// exceeds the number of values that a typical filter chain writes.
const maxReusedMetadata = 16

// Reset clears m and keeps its memory for the next request.
func (m *DynamicMetadata) Reset() {
	if len(m.entries) == 0 {
		return
	}
	if cap(m.entries) > maxReusedMetadata {
		m.entries = nil
	}
	clear(m.entries)
	m.entries = m.entries[:0]
	m.structCache = nil
}

// IsEmpty reports whether m has no values.
func (m *DynamicMetadata) IsEmpty() bool { return len(m.entries) == 0 }

// CopyFrom replaces the contents of m with those of src. The values are shared.
func (m *DynamicMetadata) CopyFrom(src *DynamicMetadata) {
	m.entries = append(m.entries[:0], src.entries...)
	m.structCache = nil
}

// Set stores v under key in namespace. v is not copied and may be shared by
// many requests, so it must not be modified.
func (m *DynamicMetadata) Set(namespace, key string, v *structpb.Value) {
	m.structCache = nil
	for i := range m.entries {
		if e := &m.entries[i]; e.key == key && e.namespace == namespace {
			e.value = v
			return
		}
	}
	m.entries = append(m.entries, metadataEntry{namespace, key, v})
}

// SetString stores a string value under key in namespace.
func (m *DynamicMetadata) SetString(namespace, key, value string) {
	m.Set(namespace, key, structpb.NewStringValue(value))
}

// Merge stores all fields of s in namespace.
func (m *DynamicMetadata) Merge(namespace string, s *structpb.Struct) {
	for k, v := range s.GetFields() {
		m.Set(namespace, k, v)
	}
}

// NamespaceAsStruct returns the values in namespace, or nil if there are none.
// The result must not be modified, and does not reflect later changes to m.
func (m *DynamicMetadata) NamespaceAsStruct(namespace string) *structpb.Struct {
	for i := range m.structCache {
		if m.structCache[i].namespace == namespace {
			return m.structCache[i].contents
		}
	}
	var s *structpb.Struct
	for i := range m.entries {
		e := &m.entries[i]
		if e.namespace != namespace {
			continue
		}
		if s == nil {
			s = &structpb.Struct{Fields: map[string]*structpb.Value{}}
		}
		s.Fields[e.key] = e.value
	}
	if s != nil {
		m.structCache = append(m.structCache, cachedMetadataStruct{namespace, s})
	}
	return s
}

// Get returns the value at path in namespace, or nil if there is none. If path
// is empty, it returns the whole namespace as a struct.
func (m *DynamicMetadata) Get(namespace string, path ...string) *structpb.Value {
	if len(path) == 0 {
		if s := m.NamespaceAsStruct(namespace); s != nil {
			return structpb.NewStructValue(s)
		}
		return nil
	}
	for i := range m.entries {
		if e := &m.entries[i]; e.key == path[0] && e.namespace == namespace {
			return nestedValue(e.value, path[1:])
		}
	}
	return nil
}

// Lookup implements [telemetry.Metadata]. It returns nil for any source other
// than the request.
func (m *DynamicMetadata) Lookup(source telemetry.MetadataSource, namespace string, path []string) *structpb.Value {
	if source != telemetry.MetadataRequest {
		return nil
	}
	return m.Get(namespace, path...)
}

// Namespaces implements [telemetry.MetadataNamespaces].
func (m *DynamicMetadata) Namespaces(yield func(namespace string, s *structpb.Struct) bool) {
	for i := range m.entries {
		name := m.entries[i].namespace
		if first := slices.IndexFunc(m.entries, func(e metadataEntry) bool { return e.namespace == name }); first < i {
			continue
		}
		if !yield(name, m.NamespaceAsStruct(name)) {
			return
		}
	}
}

// ValueAtPath returns the value at path in the nested struct s, or nil if there
// is none.
func ValueAtPath(s *structpb.Struct, path []string) *structpb.Value {
	return nestedValue(structpb.NewStructValue(s), path)
}

func nestedValue(v *structpb.Value, path []string) *structpb.Value {
	for _, key := range path {
		v = v.GetStructValue().GetFields()[key]
	}
	return v
}
