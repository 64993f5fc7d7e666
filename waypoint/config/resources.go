package config

import (
	"bytes"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// The type URLs of the resources that [Resources] holds.
const (
	TypeListener  = "type.googleapis.com/envoy.config.listener.v3.Listener"
	TypeCluster   = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
	TypeEndpoint  = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
	TypeRoute     = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration"
	TypeExtension = "type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig"
)

// A Resource is one serialized xDS resource, as it was received.
type Resource struct {
	// Serialized is the serialized message. It must not be modified. Two
	// resources are equal if their bytes are equal.
	Serialized []byte
	// Fields replaces Serialized for a large message, and holds each of its
	// serialized top-level fields. An unchanged field should share its memory
	// with the previous version of the resource, so that it can be recognized
	// without being read. The memory must not be modified once a Validator or
	// Compiler has seen it. Compiled Configs do not refer to it.
	Fields [][]byte

	droppedSettings    []Note               // the invalid settings that a Validator has removed
	lazyListener       *lazyDecodedListener // set by a Validator for a listener
	lazyLoadAssignment *lazyLoadAssignment  // set by a Validator for a large assignment
}

// serializedChunks returns the resource's protobuf encoding as a list of byte
// slices. Their concatenation is the whole message, and no protobuf field spans
// two slices.
func (r Resource) serializedChunks() [][]byte {
	if r.Fields != nil {
		return r.Fields
	}
	return [][]byte{r.Serialized}
}

// Mentions reports whether a resource in s contains text, such as the name of a
// cluster, in any field.
func (s ResourceSet) Mentions(text string) bool {
	for _, r := range s {
		for _, chunk := range r.serializedChunks() {
			if bytes.Contains(chunk, []byte(text)) {
				return true
			}
		}
	}
	return false
}

// A ResourceSet holds the resources of one type, by name.
type ResourceSet map[string]Resource

// Resources is the desired configuration that istiod has sent. The compiler
// reads the maps only during a compilation.
type Resources struct {
	Listeners ResourceSet
	Clusters  ResourceSet
	// Endpoints holds ClusterLoadAssignments under their subscription names.
	// See [Compiler.EDSNames].
	Endpoints ResourceSet
	// Extensions holds TypedExtensionConfigs (ECDS).
	Extensions ResourceSet
	Routes     ResourceSet
}

// ByType returns the resources of the given type, or nil if the compiler does
// not handle that type. If create is true, it allocates the set when it is
// missing.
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

// equalBytes reports whether a and b are equal. It does not read them if they
// share their memory, which is the common case.
func equalBytes(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}
	return len(a) == 0 || &a[0] == &b[0] || bytes.Equal(a, b)
}

// isSameByteSlice reports whether a and b are the same non-empty region of
// memory.
func isSameByteSlice(a, b []byte) bool { return len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] }

// equalByteSliceLists reports whether a and b have the same number of byte
// slices, and each slice in a equals the corresponding slice in b.
func equalByteSliceLists(a, b [][]byte) bool { return slices.EqualFunc(a, b, equalBytes) }

// decodeResource unmarshals r into the given message, and returns that message.
func decodeResource[T proto.Message](r Resource, into T) (T, error) {
	if err := proto.Unmarshal(r.Serialized, into); err != nil {
		return into, fmt.Errorf("not a valid %s: %w", into.ProtoReflect().Descriptor().FullName(), err)
	}
	return into, nil
}

// NewMessage returns an empty message of the given type, or nil if the compiler
// does not handle that type.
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
