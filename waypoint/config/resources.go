package config

import (
	"bytes"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// The type URLs that [Resources] holds.
const (
	TypeListener  = "type.googleapis.com/envoy.config.listener.v3.Listener"
	TypeCluster   = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
	TypeEndpoint  = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
	TypeRoute     = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration"
	TypeExtension = "type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig"
)

// Resource is one resource as it was received.
type Resource struct {
	// Raw is the serialised message, which nobody changes. Two resources are the same if their bytes are.
	Raw []byte
	// Fields has a large message instead of Raw: its fields one after the other, each serialised. Those that did not change are best the
	// same memory as in the resource before; then nobody has to read them to see it. Nobody changes that memory either, as long as a
	// Checker or a Compiler has had it; Programs have no part of it.
	RawFields [][]byte

	splitListener   *listenerParts  // of a listener that a Checker has accepted
	splitAssignment *lazyAssignment // of a large assignment that a Checker has accepted
}

// parts returns the serialised message as one or many parts, which are whole fields.
func (r Resource) rawParts() [][]byte {
	if r.RawFields != nil {
		return r.RawFields
	}
	return [][]byte{r.Raw}
}

// Set is the resources of one type by name.
type ResourceSet map[string]Resource

// Resources is what istiod wants to be in force. The compiler reads the maps during Compile only.
type Resources struct {
	Listeners ResourceSet
	Clusters  ResourceSet
	// Endpoints are ClusterLoadAssignments by the name that they were asked for ([Compiler.EDSNames]).
	Endpoints ResourceSet
	// Extensions are TypedExtensionConfigs (ECDS).
	Extensions ResourceSet
	Routes     ResourceSet
}

// Of returns the set of a type, nil for a type that is not compiled. With create set, an absent set is made.
func (r *Resources) ByType(typeURL string, create bool) ResourceSet {
	var s *ResourceSet
	switch typeURL {
	case TypeListener:
		s = &r.Listeners
	case TypeCluster:
		s = &r.Clusters
	case TypeEndpoint:
		s = &r.Endpoints
	case TypeExtension:
		s = &r.Extensions
	case TypeRoute:
		s = &r.Routes
	default:
		return nil
	}
	if *s == nil && create {
		*s = ResourceSet{}
	}
	return *s
}

// same tells whether two serialised messages are equal. Slices of one array, the usual case, are not read.
func equalBytes(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}
	return len(a) == 0 || &a[0] == &b[0] || bytes.Equal(a, b)
}

// sameMemory tells whether two slices are the same part of the same memory.
func sameMemory(a, b []byte) bool { return len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] }

// sameParts tells whether two messages are the same parts, for which they must have been taken apart in the same way.
func equalParts(a, b [][]byte) bool { return slices.EqualFunc(a, b, equalBytes) }

// decode decodes a resource into a message, and returns that.
func decodeResource[T proto.Message](r Resource, into T) (T, error) {
	if err := proto.Unmarshal(r.Raw, into); err != nil {
		return into, fmt.Errorf("not a valid %s: %w", into.ProtoReflect().Descriptor().FullName(), err)
	}
	return into, nil
}

// NewMessage makes an empty message of a type URL, nil if resources of that type have no meaning here.
func NewMessage(typeURL string) proto.Message {
	if new(Resources).ByType(typeURL, true) == nil {
		return nil
	}
	t, err := protoregistry.GlobalTypes.FindMessageByURL(typeURL)
	if err != nil {
		return nil
	}
	return t.New().Interface()
}
