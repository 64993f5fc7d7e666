package xdsclient

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
)

// The type URLs of the resources that a waypoint receives.
const (
	TypeCluster         = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
	TypeEndpoint        = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
	TypeListener        = "type.googleapis.com/envoy.config.listener.v3.Listener"
	TypeRoute           = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration"
	TypeSecret          = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"
	TypeExtensionConfig = "type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig"
	TypeWorkload        = "type.googleapis.com/istio.workload.Workload"
)

// typesInPushOrder lists the xDS resource types in the order in which istiod
// pushes them. The client subscribes in the same order, so that clusters arrive
// before the listeners that use them. It subscribes to any other types last.
//
// Two fields format NACK messages. The field noun names the type, using Envoy's
// words "cluster" and "listener" because tools and operators search for them.
// The field separator goes between the errors of two resources.
var typesInPushOrder = []struct{ url, short, noun, separator string }{
	{TypeCluster, "CDS", "cluster", ", "},
	{TypeEndpoint, "EDS", "endpoint", ", "},
	{TypeListener, "LDS", "listener", "\n"},
	{TypeRoute, "RDS", "route", ", "},
	{TypeSecret, "SDS", "secret", ", "},
	{TypeExtensionConfig, "ECDS", "extension", ", "},
	{TypeWorkload, "WDS", "workload", ", "},
}

// ShortType returns the common abbreviation for a type URL, such as "CDS". For
// an unknown type it returns the last component of the message name.
func ShortType(typeURL string) string {
	for _, t := range typesInPushOrder {
		if t.url == typeURL {
			return t.short
		}
	}
	return typeURL[strings.LastIndexAny(typeURL, "./")+1:]
}

// pushOrderIndex returns the position of typeURL in typesInPushOrder, or
// len(typesInPushOrder) if it is not listed.
func pushOrderIndex(typeURL string) int {
	for i, t := range typesInPushOrder {
		if t.url == typeURL {
			return i
		}
	}
	return len(typesInPushOrder)
}

// A Resource is one xDS resource as it was received. It is immutable and safe
// for concurrent use.
type Resource struct {
	TypeURL string
	// Name is the name that was sent with the resource (Resource.name). It is
	// the cache key.
	Name    string
	Version string // istiod sets this only for workloads
	// Value is the serialized message exactly as it was received. It is nil if
	// the message is stored in Fields. For the types in [Config.DigestOnly], it
	// is available only during Apply.
	Value []byte
	// Fields is used instead of Value for a message of 1 MiB or more. It holds
	// the message's serialized top-level fields in order. A field that is
	// unchanged from the previous version usually shares that version's memory,
	// so a caller that kept the previous version can detect unchanged fields
	// without reading them.
	//
	// Callers must not modify the bytes of Value or Fields. They may be shared
	// by several versions and live as long as any of those.
	Fields  [][]byte
	backing resourceBackingArray // the allocation that Fields points into
}

// Any returns the resource as a protobuf Any, for example for a config dump.
func (r *Resource) Any() *anypb.Any {
	return &anypb.Any{TypeUrl: r.TypeURL, Value: r.Bytes()}
}

// Message decodes the resource into a new message of its Go type, which must be
// linked into the binary. It decodes on every call and does not cache the
// result, so that the cache holds only bytes.
func (r *Resource) Message() (proto.Message, error) {
	m, err := r.Any().UnmarshalNew()
	if err != nil {
		return nil, fmt.Errorf("not a valid %s: %w", messageName(r.TypeURL), err)
	}
	return m, nil
}

// Reject returns a [Rejection] for r. field is the path of the invalid field in
// protobuf names, such as "filter_chains[0].filters", or "" if the whole
// resource is invalid. reason should describe the problem and how to fix it.
func (r *Resource) Reject(field, reason string) Rejection {
	return Rejection{Name: r.Name, Field: field, Reason: reason}
}

func messageName(typeURL string) protoreflect.FullName {
	return (&anypb.Any{TypeUrl: typeURL}).MessageName()
}

// A Rejection reports that a resource was not applied, and why. All of its
// fields are included in the NACK.
type Rejection struct {
	Name   string
	Field  string // path of the invalid field; may be empty
	Reason string
}

// String returns "name: field: reason", or "name: reason" if Field is empty.
func (r Rejection) String() string {
	if r.Field == "" {
		return r.Name + ": " + r.Reason
	}
	return r.Name + ": " + r.Field + ": " + r.Reason
}

// details returns the description of the rejection, as [Rejection.String] does,
// but without the "NAME: " prefix that names the resource.
func (r Rejection) details() string {
	return strings.TrimPrefix(r.String(), r.Name+": ")
}

// An Update describes the changes in one xDS response.
type Update struct {
	TypeURL string
	// Changed holds the resources that are new or whose bytes differ from the
	// accepted version, in the server's order.
	Changed []*Resource
	// Removed holds the names of previously accepted resources that have been
	// removed. A name never appears in both Changed and Removed.
	Removed []string
	// First reports whether this is the first response of this type in the
	// lifetime of the client. Only such an update can have both Changed and
	// Removed empty.
	First bool
	// SystemVersion is the response's system_version_info, which is istiod's
	// name for the push. It is informational only.
	SystemVersion string
}

// A Handler validates and applies the resources that a [Client] receives.
type Handler interface {
	// Apply validates an update, activates its valid resources before
	// returning, and returns a rejection for each problem. A rejected resource
	// keeps its last good version. A removal cannot be rejected. A resource may
	// be rejected for several fields. A rejection that names no resource in the
	// update does not affect the cache, but still causes a NACK.
	//
	// Apply is never called concurrently, and no further response is read while
	// it runs. It may call the Client's methods, but [Client.Get] and
	// [Client.Snapshot] do not reflect the update until Apply has returned.
	Apply(*Update) []Rejection
}

// A PartialHandler is a [Handler] that can accept a resource without applying
// all of it, so that one invalid part of a large resource does not block the
// rest.
type PartialHandler interface {
	Handler
	// Behind returns the parts of the resources of typeURL that are not active
	// even though Apply accepted the resources. The client calls it after every
	// response of that type, whether or not the response caused an update. As
	// long as the result is not empty, the client sends a NACK that lists those
	// parts. The resources are still cached as accepted.
	Behind(typeURL string) []Rejection
}
