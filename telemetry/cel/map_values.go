package cel

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A lazyMapEntryProvider provides the entries of a [lazyMap], and computes each
// value on demand.
type lazyMapEntryProvider interface {
	find(key string) ref.Val // returns nil if key is absent
	// keys returns the keys that comprehensions iterate over. As in Envoy, a
	// map with a fixed set of attributes has none.
	keys() []string
}

// A lazyMap is a CEL map whose values are computed on demand by a
// [lazyMapEntryProvider].
type lazyMap struct{ lazyMapEntryProvider }

func (m lazyMap) Find(key ref.Val) (ref.Val, bool) {
	k, ok := key.(types.String)
	if !ok {
		return nil, false
	}
	v := m.find(string(k))
	return v, v != nil
}

func (m lazyMap) Get(key ref.Val) ref.Val {
	if v, ok := m.Find(key); ok {
		return v
	}
	return types.NewErr("no such key: %v", key)
}

func (m lazyMap) Contains(key ref.Val) ref.Val {
	_, ok := m.Find(key)
	return types.Bool(ok)
}

func (m lazyMap) Size() ref.Val { return types.Int(len(m.keys())) }

func (m lazyMap) Iterator() traits.Iterator {
	return types.DefaultTypeAdapter.NativeToValue(m.keys()).(traits.Iterable).Iterator()
}

// A structConverter is a [lazyMapEntryProvider] that can return its full
// contents as a protobuf struct, so that %TYPED_CEL% can print them.
type structConverter interface{ toStruct() *structpb.Struct }

func (m lazyMap) ConvertToNative(t reflect.Type) (any, error) {
	if w, ok := m.lazyMapEntryProvider.(structConverter); ok && t == jsonValueType {
		return structpb.NewStructValue(w.toStruct()), nil
	}
	return nil, errors.New("CEL attributes cannot be converted to a Go value")
}

func (m lazyMap) ConvertToType(t ref.Type) ref.Val {
	switch t {
	case types.MapType:
		return m
	case types.TypeType:
		return types.MapType
	}
	return types.NewErr("type conversion error from map to %s", t.TypeName())
}

// Equal implements ref.Val. As in Envoy, attribute maps do not support
// comparison.
func (m lazyMap) Equal(ref.Val) ref.Val { return types.False }
func (m lazyMap) Type() ref.Type        { return types.MapType }
func (m lazyMap) Value() any            { return m }

// A celVariableFields provides the fields of a CEL variable with a fixed set of
// attributes, such as request or response. It implements
// [lazyMapEntryProvider].
type celVariableFields struct {
	celActivation *activation
	getAttribute  attributeFunc
}

func (f celVariableFields) find(key string) ref.Val {
	v, _ := f.getAttribute(f.celActivation, key)
	return v
}

func (f celVariableFields) keys() []string { return nil }

// A headerMap is the [lazyMapEntryProvider] for a block of HTTP headers or
// trailers.
type headerMap struct {
	headers   telemetry.Headers
	getHeader func(name string) (string, bool)
}

func (h *headerMap) find(key string) ref.Val {
	v, ok := h.getHeader(strings.ToLower(key))
	if !ok {
		return nil
	}
	return types.String(v)
}

func (h *headerMap) keys() []string {
	lines, ok := h.headers.(telemetry.HeaderLines)
	if !ok {
		return nil
	}
	var out []string
	for name := range lines.Lines {
		if !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

func (h *headerMap) toStruct() *structpb.Struct {
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	for _, name := range h.keys() {
		v, _ := h.getHeader(name) // name is known to be present
		s.Fields[name] = structpb.NewStringValue(v)
	}
	return s
}

// A metadataMap is the [lazyMapEntryProvider] for an
// envoy.config.core.v3.Metadata.
type metadataMap struct {
	requestRecord *telemetry.Record
	source        telemetry.MetadataSource
}

func (m metadataMap) find(key string) ref.Val {
	switch key {
	case "filter_metadata":
		return lazyMap{metadataNamespaceMap(m)}
	case "typed_filter_metadata":
		return lazyMap{staticMap{}}
	}
	return nil
}

func (m metadataMap) keys() []string { return nil }

func (m metadataMap) toStruct() *structpb.Struct {
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	if all := metadataNamespaceMap(m).toStruct(); len(all.GetFields()) > 0 {
		s.Fields["filter_metadata"] = structpb.NewStructValue(all)
	}
	return s
}

// A metadataNamespaceMap exposes Envoy's filter_metadata to CEL expressions as
// a map. Each key is a metadata namespace, such as a filter name, and each
// value is the struct stored under it. The type implements
// [lazyMapEntryProvider].
type metadataNamespaceMap metadataMap

func (n metadataNamespaceMap) find(key string) ref.Val {
	v := n.requestRecord.MetadataValue(n.source, key, nil)
	if v == nil {
		return nil
	}
	return types.DefaultTypeAdapter.NativeToValue(v)
}

// keys returns the namespaces of the request's dynamic metadata. It returns nil
// for route, cluster and endpoint metadata, which do not support iteration.
func (n metadataNamespaceMap) keys() (all []string) {
	if n.source == telemetry.MetadataRequest {
		for name := range n.requestRecord.MetadataNamespaces {
			all = append(all, name)
		}
	}
	return all
}

func (n metadataNamespaceMap) toStruct() *structpb.Struct {
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	for _, name := range n.keys() {
		s.Fields[name] = n.requestRecord.MetadataValue(n.source, name, nil)
	}
	return s
}

// A filterStateMap is the [lazyMapEntryProvider] for filter state. It exposes
// peer objects as maps and all other objects as bytes.
type filterStateMap struct{ record *telemetry.Record }

func (s filterStateMap) find(key string) ref.Val {
	if p, isPeer := s.record.StatePeer(key); isPeer {
		if p == nil {
			return nil
		}
		return lazyMap{peerMetadataMap{p}}
	}
	v, ok := s.record.StateText(key)
	if !ok {
		return nil
	}
	return types.Bytes(v)
}

func (s filterStateMap) keys() []string { return nil }

// A peerMetadataMap is the [lazyMapEntryProvider] for the metadata of a peer
// workload.
type peerMetadataMap struct{ peer *telemetry.Peer }

func (m peerMetadataMap) find(key string) ref.Val {
	if key == "labels" {
		return lazyMap{labelMap(m)}
	}
	get, ok := telemetry.PeerFieldGetter(key)
	if !ok {
		return nil
	}
	if v := get(m.peer); v != "" {
		return types.String(v)
	}
	return nil
}

func (m peerMetadataMap) keys() []string { return nil }

func (m peerMetadataMap) toStruct() *structpb.Struct { return m.peer.Struct() }

// A labelMap is the [lazyMapEntryProvider] for the labels of a peer workload.
// Only the labels that can be derived from [telemetry.Peer] are present.
type labelMap peerMetadataMap

func (l labelMap) find(key string) ref.Val {
	v := ""
	switch key {
	case "app", "app.kubernetes.io/name":
		v = l.peer.App
	case "version", "app.kubernetes.io/version":
		v = l.peer.Version
	case "service.istio.io/canonical-name":
		v = l.peer.CanonicalService
	case "service.istio.io/canonical-revision":
		v = l.peer.CanonicalRevision
	}
	if v == "" {
		return nil
	}
	return celWorkloadLabelValue{types.String(v)}
}

func (l labelMap) keys() []string { return nil }

// A celWorkloadLabelValue is a CEL string that holds the value of a workload
// label and also supports the field ".value". Up to Istio 1.24, labels were
// key-value objects, so existing Telemetry resources contain expressions such
// as labels['app'].value.
type celWorkloadLabelValue struct{ types.String }

// Get implements traits.Indexer to support the field ".value".
func (l celWorkloadLabelValue) Get(key ref.Val) ref.Val {
	if key == types.String("value") {
		return l.String
	}
	return types.NewErr("no such key: %v", key)
}

// A staticMap is a [lazyMapEntryProvider] with precomputed values. It takes the
// place of a protobuf message, such as the Envoy node, whose fields CEL
// expressions read.
type staticMap map[string]ref.Val

func (m staticMap) find(key string) ref.Val { return m[key] }

func (m staticMap) keys() []string { return slices.Sorted(maps.Keys(m)) }

// nodeMap returns the CEL value of an envoy.config.core.v3.Node. As in a
// protobuf message, an unset field has the zero value of its type.
func nodeMap(n *corev3.Node) lazyMap {
	a := types.DefaultTypeAdapter
	return lazyMap{staticMap{
		"id":       types.String(n.GetId()),
		"cluster":  types.String(n.GetCluster()),
		"metadata": a.NativeToValue(structOrEmpty(n.GetMetadata())),
		"locality": localityMap(n.GetLocality().GetRegion(), n.GetLocality().GetZone(),
			n.GetLocality().GetSubZone()),
		"user_agent_name":    types.String(n.GetUserAgentName()),
		"user_agent_version": types.String(n.GetUserAgentVersion()),
		"client_features":    a.NativeToValue(n.GetClientFeatures()),
	}}
}

func structOrEmpty(s *structpb.Struct) *structpb.Struct {
	if s == nil {
		return &structpb.Struct{}
	}
	return s
}

func localityMap(region, zone, sub string) lazyMap {
	return lazyMap{staticMap{"region": types.String(region), "zone": types.String(zone), "sub_zone": types.String(sub)}}
}
