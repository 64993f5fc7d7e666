package preflight

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/namedcallers"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// MaxDumpBytes is the size limit for a config_dump. A dump with ten thousand
// services and their endpoints is about 200 MB.
const MaxDumpBytes = 1 << 30

// A ConfigDump holds the node and the istiod-provided resources of an Envoy
// config_dump.
type ConfigDump struct {
	Node      *corev3.Node
	Resources config.Resources
	// sources lists the user's Kubernetes objects that istiod names in each
	// resource or filter chain.
	sources map[partID][]string
	// parts holds the JSON of each filter chain and cluster, and extensions
	// holds that of each filter that is a separate resource.
	parts      map[partID]json.RawMessage
	extensions map[string]json.RawMessage
	// rejections has Envoy's reason for each listener whose newest version it
	// has rejected.
	rejections []string
	// heldChains names the filter chains for which gowaypoint uses an earlier
	// version.
	heldChains []string
	// unknownFieldErrors has the decoding errors for fields and types that are
	// newer than this binary.
	unknownFieldErrors []string
	// env holds the variables of the proxy's container, if it is known.
	env []string
	// workloads returns the workloads of a namespace. It is nil without a cluster.
	workloads func(namespace string) []namedcallers.Workload
}

// A partID identifies an xDS resource, or one filter chain of a listener.
type partID struct{ typeURL, name, filterChainName string }

// A dumpSection is one element of a config_dump's "configs" list. It has the
// fields of all section types that this package reads.
type dumpSection struct {
	Type      string `json:"@type"`
	Bootstrap struct {
		Node json.RawMessage `json:"node"`
	} `json:"bootstrap"`
	Listeners []struct {
		Active  listenerState `json:"active_state"`
		Warming listenerState `json:"warming_state"`
		Error   struct {
			Listener json.RawMessage `json:"failed_configuration"`
			Details  string          `json:"details"`
		} `json:"error_state"`
	} `json:"dynamic_listeners"`
	Clusters               []configDumpClusterEntry `json:"dynamic_active_clusters"`
	WarmingClusters        []configDumpClusterEntry `json:"dynamic_warming_clusters"`
	DynamicEndpointConfigs []struct {
		Config json.RawMessage `json:"endpoint_config"`
	} `json:"dynamic_endpoint_configs"`
	Routes []struct {
		Config json.RawMessage `json:"route_config"`
	} `json:"dynamic_route_configs"`
	ECDSFilters []struct {
		Filter json.RawMessage `json:"ecds_filter"`
	} `json:"ecds_filters"`
}

type listenerState struct {
	Listener json.RawMessage `json:"listener"`
}

type configDumpClusterEntry struct {
	Cluster json.RawMessage `json:"cluster"`
}

// defaultNodeID is the node ID for a dump that has no bootstrap section. The
// compiled configuration does not depend on the ID.
const defaultNodeID = "waypoint~127.0.0.1~waypoint.default~default.svc.cluster.local"

const expectedInput = `expected a waypoint's config_dump, as printed by "istioctl proxy-config all POD -o json"`

// ReadConfigDump parses a config_dump in JSON or YAML, as produced by Envoy's
// admin port or by "istioctl proxy-config all".
func ReadConfigDump(r io.Reader) (*ConfigDump, error) {
	data, err := io.ReadAll(io.LimitReader(r, MaxDumpBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > MaxDumpBytes {
		return nil, fmt.Errorf("is larger than %d MB", MaxDumpBytes>>20)
	}
	if data, err = manifest.DecodeText(data); err != nil {
		return nil, err
	}
	if data = bytes.TrimSpace(data); len(data) == 0 {
		return nil, errors.New("is empty; " + expectedInput)
	}
	if data[0] != '{' {
		if data, err = yaml.YAMLToJSON(data); err != nil {
			return nil, fmt.Errorf("is not valid JSON or YAML: %w", err)
		}
	}
	var all struct {
		Configs []dumpSection `json:"configs"`
	}
	if !json.Valid(data) {
		return nil, errors.New("is not an Envoy config_dump: the JSON is invalid or truncated")
	}
	if json.Unmarshal(data, &all) != nil {
		return nil, errors.New("is not an Envoy config_dump; " + expectedInput)
	}
	d := &ConfigDump{
		Node:       &corev3.Node{},
		sources:    map[partID][]string{},
		parts:      map[partID]json.RawMessage{},
		extensions: map[string]json.RawMessage{},
	}
	for i := range all.Configs {
		if err := d.readSection(&all.Configs[i]); err != nil {
			return nil, err
		}
	}
	if len(d.Resources.Listeners) == 0 {
		return nil, errors.New("contains no listeners from istiod; " + expectedInput)
	}
	// istiod takes an east-west gateway for a waypoint too.
	kind, _, _ := strings.Cut(d.Node.GetId(), "~")
	_, hasWaypointListener := d.Resources.Listeners["main_internal"]
	if kind != "waypoint" && (kind != "" || !hasWaypointListener) {
		return nil, errors.New("is not from a waypoint or an ambient east-west gateway, the only proxies that gowaypoint replaces")
	}
	d.Node.Id = cmp.Or(d.Node.Id, defaultNodeID)
	return d, nil
}

func (d *ConfigDump) readSection(s *dumpSection) error {
	var errs []error
	switch _, kind, _ := strings.Cut(s.Type, "envoy.admin.v3."); kind {
	case "BootstrapConfigDump":
		return d.decodeMessage(s.Bootstrap.Node, d.Node)
	case "ListenersConfigDump":
		for _, l := range s.Listeners {
			// gowaypoint would receive the newest version, even if Envoy has
			// rejected it and serves an older one.
			newest := l.Active.Listener
			if len(l.Warming.Listener) > 0 {
				newest = l.Warming.Listener
				d.heldChains = append(d.heldChains, inactiveChains(l.Active.Listener)...)
			}
			if len(l.Error.Listener) > 0 {
				newest = l.Error.Listener
				d.rejections = append(d.rejections, l.Error.Details)
			}
			errs = append(errs, d.addResource(config.TypeListener, newest))
		}
	case "ClustersConfigDump":
		for _, c := range slices.Concat(s.Clusters, s.WarmingClusters) { // warming replaces active
			cluster, err := withoutConnectWait(c.Cluster)
			errs = append(errs, err, d.addResource(config.TypeCluster, cluster))
		}
	case "EndpointsConfigDump":
		for _, e := range s.DynamicEndpointConfigs {
			errs = append(errs, d.addResource(config.TypeEndpoint, e.Config))
		}
	case "RoutesConfigDump":
		for _, r := range s.Routes {
			errs = append(errs, d.addResource(config.TypeRoute, r.Config))
		}
	case "EcdsConfigDump":
		for _, e := range s.ECDSFilters {
			errs = append(errs, d.addResource(config.TypeExtension, e.Filter))
		}
	}
	return errors.Join(errs...)
}

// inactiveChains returns the filter chains of listener that gowaypoint has marked
// as not active.
func inactiveChains(listener json.RawMessage) (names []string) {
	var l struct {
		Chains []struct {
			Name     string
			Metadata struct {
				Namespaces map[string]json.RawMessage `json:"filter_metadata"`
			}
		} `json:"filter_chains"`
	}
	_ = json.Unmarshal(listener, &l) // there may be no active version
	for _, chain := range l.Chains {
		if chain.Metadata.Namespaces[admin.InactiveChainNamespace] != nil {
			names = append(names, chain.Name)
		}
	}
	return names
}

// addResource decodes raw and adds the resource to d. It ignores an empty raw.
func (d *ConfigDump) addResource(typeURL string, raw json.RawMessage) error {
	if len(raw) == 0 {
		return nil
	}
	valid, err := fillInMissing(raw)
	if err != nil {
		return err
	}
	m := config.NewMessage(typeURL)
	if err := d.decodeMessage(valid, m); err != nil {
		return err
	}
	wire, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	name := resourceName(m)
	d.Resources.ByType(typeURL, true)[name] = config.Resource{Serialized: wire}
	d.recordParts(typeURL, name, raw)
	return nil
}

func resourceName(m proto.Message) string {
	fields := m.ProtoReflect().Descriptor().Fields()
	for _, n := range []protoreflect.Name{"name", "cluster_name"} {
		if f := fields.ByName(n); f != nil {
			return m.ProtoReflect().Get(f).String()
		}
	}
	return ""
}

// jsonAtTypePrefixRegexp matches the "@type" key that precedes a resource's
// fields in a config_dump.
var jsonAtTypePrefixRegexp = lazyregexp.New(`^\s*\{\s*"@type"\s*:\s*"[^"]*"\s*,?`)

// decodeMessage decodes JSON from a config_dump into the given protobuf
// message. An extension of an unknown type is decoded without its fields, and
// the compiler later decides how to treat it. If Envoy's messages are newer
// than this binary, the unknown fields are recorded in d and the rest is
// decoded.
func (d *ConfigDump) decodeMessage(raw json.RawMessage, into proto.Message) error {
	if len(raw) == 0 {
		return nil
	}
	raw = jsonAtTypePrefixRegexp().ReplaceAll(raw, []byte("{"))
	if protojson.Unmarshal(raw, into) == nil {
		return nil
	}
	raw, err := stripUnknownTypes(raw)
	if err != nil {
		return err
	}
	resolver := lenientResolver{protoregistry.GlobalTypes}
	proto.Reset(into)
	strictErr := protojson.UnmarshalOptions{Resolver: resolver}.Unmarshal(raw, into)
	if strictErr == nil {
		return nil
	}
	proto.Reset(into)
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true, Resolver: resolver}).Unmarshal(raw, into); err != nil {
		return fmt.Errorf("is not a valid Envoy config_dump: %w", err)
	}
	if text := strictErr.Error(); !slices.Contains(d.unknownFieldErrors, text) {
		d.unknownFieldErrors = append(d.unknownFieldErrors, text)
	}
	return nil
}

// stripUnknownTypes returns the JSON raw with the contents of unknown protobuf
// messages removed. Only the "@type" field of such a message is kept.
func stripUnknownTypes(raw []byte) ([]byte, error) {
	tree, err := decodeTree(raw)
	if err != nil {
		return nil, err
	}
	walk(tree, func(o object) {
		url, typed := o["@type"].(string)
		if _, err := protoregistry.GlobalTypes.FindMessageByURL(url); typed && err != nil {
			clear(o)
			o["@type"] = url
		}
	})
	return json.Marshal(tree)
}

// A lenientResolver is a protobuf type resolver that treats each unknown type
// as a message without fields.
type lenientResolver struct{ *protoregistry.Types }

// FindMessageByURL returns the message type for url, or an empty message type
// if url is unknown.
func (r lenientResolver) FindMessageByURL(url string) (protoreflect.MessageType, error) {
	t, err := r.Types.FindMessageByURL(url)
	if errors.Is(err, protoregistry.NotFound) {
		return dynamicpb.NewMessageType((&emptypb.Empty{}).ProtoReflect().Descriptor()), nil
	}
	return t, err
}

// recordParts records the JSON of a resource and the Kubernetes objects from
// which it was generated. For a listener, it records them per filter chain.
func (d *ConfigDump) recordParts(typeURL, name string, raw json.RawMessage) {
	record := func(chain string, raw json.RawMessage) {
		id := partID{typeURL, name, chain}
		d.sources[id] = findSourceKubeObjects(raw)
		if typeURL == config.TypeListener || typeURL == config.TypeCluster {
			d.parts[id] = raw
		}
	}
	if typeURL == config.TypeExtension {
		d.extensions[name] = raw
	}
	var l struct {
		Chains []json.RawMessage `json:"filter_chains"`
	}
	if typeURL != config.TypeListener || json.Unmarshal(raw, &l) != nil {
		record("", raw)
		return
	}
	for _, c := range l.Chains {
		var named struct {
			Name string `json:"name"`
		}
		if json.Unmarshal(c, &named) == nil {
			record(named.Name, c)
		}
	}
}

// decodePart returns a filter chain or cluster, with the configuration of each
// filter that is a separate resource filled in.
func (d *ConfigDump) decodePart(id partID) object {
	tree, _ := decodeTree(d.parts[id]) // this JSON has been decoded before
	walk(tree, func(filter object) {
		name, _ := filter["name"].(string)
		if raw := d.extensions[name]; raw != nil && filter["config_discovery"] != nil {
			resource, _ := decodeTree(raw)
			fields, _ := resource.(object)
			filter["typed_config"] = fields["typed_config"]
			delete(filter, "config_discovery")
		}
	})
	part, _ := tree.(object)
	return part
}

// sourceObjectPattern matches istiod's references to the Kubernetes objects
// that it translated: API paths in metadata, and policy names in RBAC rule
// names.
var sourceObjectPattern = lazyregexp.New(
	`"/apis/[^/"]+/[^/"]+/namespaces/([^/"]+)/([^/"]+)/([^/"]+)"|"(?:istio-ext-authz-)?ns\[([^\]"]+)\]-policy\[([^\]"]+)\]-rule`)

func findSourceKubeObjects(raw []byte) (out []string) {
	for _, m := range sourceObjectPattern().FindAllSubmatch(raw, -1) {
		o := fmt.Sprintf("AuthorizationPolicy %s/%s", m[4], m[5])
		if len(m[2]) > 0 {
			o = sourceObjectName(string(m[2]), string(m[1]), string(m[3]))
		}
		if !slices.Contains(out, o) {
			out = append(out, o)
		}
	}
	return out
}

// sourceObjectName returns a display name, such as "VirtualService shop/cart",
// for the Kubernetes object from which istiod generated some xDS configuration.
// kind, namespace and name are the parts of istiod's reference to the object,
// /namespaces/NAMESPACE/KIND/NAME.
//
// istiod converts resources of the Gateway API to its own kinds, under names that
// do not exist in Kubernetes. The result then has only the possible kinds.
func sourceObjectName(kind, namespace, name string) string {
	isSynthetic := diagnosis.IsSynthetic(failures.Object{Name: name})
	switch {
	case kind == "virtual-service" && isSynthetic:
		return "an HTTPRoute or GRPCRoute in namespace " + namespace
	case kind == "destination-rule" && isSynthetic:
		return "a policy of the Gateway API in namespace " + namespace
	case kind == "virtual-service":
		kind = "VirtualService"
	case kind == "destination-rule":
		kind = "DestinationRule"
	}
	return kind + " " + namespace + "/" + name
}
