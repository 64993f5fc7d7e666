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

// finder is a map that computes what it is asked for. The types below are one each.
type mapSource interface {
	find(key string) ref.Val // nil: not there
	keys() []string          // what comprehensions go through; as in Envoy there are none where names are fixed
}

// mapping makes a CEL map of a finder.
type lazyMap struct{ mapSource }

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

// whole is a map that %TYPED_CEL% prints with all that is in it.
type structConverter interface{ toStruct() *structpb.Struct }

func (m lazyMap) ConvertToNative(t reflect.Type) (any, error) {
	if w, ok := m.mapSource.(structConverter); ok && t == jsonValueType {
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

func (m lazyMap) Equal(ref.Val) ref.Val { return types.False } // Envoy's maps of attributes are not compared either
func (m lazyMap) Type() ref.Type        { return types.MapType }
func (m lazyMap) Value() any            { return m }

// group is request, response, …
type attributeMap struct {
	activation *activation
	get        attributeFunc
}

func (g attributeMap) find(key string) ref.Val {
	v, _ := g.get(g.activation, key)
	return v
}

func (g attributeMap) keys() []string { return nil }

// headers is a header block.
type headerMap struct {
	headers telemetry.Headers
	get     func(name string) (string, bool)
}

func (h *headerMap) find(key string) ref.Val {
	v, ok := h.get(strings.ToLower(key))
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
		v, _ := h.get(name) // it is one of them
		s.Fields[name] = structpb.NewStringValue(v)
	}
	return s
}

// metadataMap is an envoy.config.core.v3.Metadata.
type metadataMap struct {
	record *telemetry.Record
	source telemetry.MetadataSource
}

func (m metadataMap) find(key string) ref.Val {
	switch key {
	case "filter_metadata":
		return lazyMap{namespaceMap(m)}
	case "typed_filter_metadata":
		return lazyMap{staticMap{}}
	}
	return nil
}

func (m metadataMap) keys() []string { return nil }

func (m metadataMap) toStruct() *structpb.Struct {
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	if all := namespaceMap(m).toStruct(); len(all.GetFields()) > 0 {
		s.Fields["filter_metadata"] = structpb.NewStructValue(all)
	}
	return s
}

// namespaces are the structs of a Metadata.
type namespaceMap metadataMap

func (n namespaceMap) find(key string) ref.Val {
	v := n.record.MetadataValue(n.source, key, nil)
	if v == nil {
		return nil
	}
	return types.DefaultTypeAdapter.NativeToValue(v)
}

// keys are those of the request's own metadata. Nobody goes through that of routes, clusters and endpoints.
func (n namespaceMap) keys() (all []string) {
	if n.source == telemetry.MetadataRequest {
		for name := range n.record.MetadataNamespaces {
			all = append(all, name)
		}
	}
	return all
}

func (n namespaceMap) toStruct() *structpb.Struct {
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	for _, name := range n.keys() {
		s.Fields[name] = n.record.MetadataValue(n.source, name, nil)
	}
	return s
}

// stateMap is the filter state: the peers as structs, anything else as bytes.
type filterStateMap struct{ record *telemetry.Record }

func (s filterStateMap) find(key string) ref.Val {
	if p, isPeer := s.record.StatePeer(key); isPeer {
		if p == nil {
			return nil
		}
		return lazyMap{peerMap{p}}
	}
	v, ok := s.record.StateText(key)
	if !ok {
		return nil
	}
	return types.Bytes(v)
}

func (s filterStateMap) keys() []string { return nil }

// peerMap is a workload.
type peerMap struct{ peer *telemetry.Peer }

func (m peerMap) find(key string) ref.Val {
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

func (m peerMap) keys() []string { return nil }

func (m peerMap) toStruct() *structpb.Struct { return m.peer.Struct() }

// labels are the labels of a workload, as far as they are known.
type labelMap peerMap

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
	return labelValue{types.String(v)}
}

func (l labelMap) keys() []string { return nil }

// label is a label's value. Up to Istio 1.24 labels were key-value objects, and dashboards' expressions say labels['app'].value.
type labelValue struct{ types.String }

// Get implements traits.Indexer, for ".value".
func (l labelValue) Get(key ref.Val) ref.Val {
	if key == types.String("value") {
		return l.String
	}
	return types.NewErr("no such key: %v", key)
}

// object is a map whose values are known, such as a message of which nobody asks more than its fields.
type staticMap map[string]ref.Val

func (o staticMap) find(key string) ref.Val { return o[key] }

func (o staticMap) keys() []string { return slices.Sorted(maps.Keys(o)) }

// nodeObject is an envoy.config.core.v3.Node. A field that is not set has its type's zero value, as in a message.
func nodeMap(n *corev3.Node) lazyMap {
	a := types.DefaultTypeAdapter
	return lazyMap{staticMap{
		"id": types.String(n.GetId()), "cluster": types.String(n.GetCluster()),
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
