package preflight

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/waypoint/config"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// MaxSize is how large a dump may be, in bytes. With ten thousand services and their endpoints one has some 200 MB.
const MaxDumpBytes = 1 << 30

// Dump is what a config_dump holds of what istiod has sent.
type Dump struct {
	Node      *corev3.Node
	Resources config.Resources
	// asks are the users' objects that istiod names in a resource, or in one filter chain of it.
	sourceObjects map[resourcePart][]string
	// unknown tells of fields and types that are newer than this program.
	unknownFieldErrors []string
}

// part is a resource, or a filter chain of a listener.
type resourcePart struct{ typeURL, name, chain string }

// section is one element of configs, whatever its type.
type dumpSection struct {
	Type      string `json:"@type"`
	Bootstrap struct {
		Node json.RawMessage `json:"node"`
	} `json:"bootstrap"`
	Listeners []struct {
		Active  listenerState `json:"active_state"`
		Warming listenerState `json:"warming_state"`
	} `json:"dynamic_listeners"`
	Clusters  []clusterState `json:"dynamic_active_clusters"`
	Warming   []clusterState `json:"dynamic_warming_clusters"`
	Endpoints []struct {
		Config json.RawMessage `json:"endpoint_config"`
	} `json:"dynamic_endpoint_configs"`
	Routes []struct {
		Config json.RawMessage `json:"route_config"`
	} `json:"dynamic_route_configs"`
	Extensions []struct {
		Filter json.RawMessage `json:"ecds_filter"`
	} `json:"ecds_filters"`
}

type listenerState struct {
	Listener json.RawMessage `json:"listener"`
}

type clusterState struct {
	Cluster json.RawMessage `json:"cluster"`
}

// somebody is the node of a dump without its bootstrap part. What is compiled does not depend on its name.
const defaultNodeID = "waypoint~127.0.0.1~waypoint.default~default.svc.cluster.local"

// Read reads a config_dump, as Envoy's admin port and istioctl proxy-config all give it, in JSON or YAML.
func Read(r io.Reader) (*Dump, error) {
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
	if data = bytes.TrimSpace(data); len(data) > 0 && data[0] != '{' {
		if data, err = yaml.YAMLToJSON(data); err != nil {
			return nil, fmt.Errorf("is not valid JSON or YAML: %w", err)
		}
	}
	var all struct {
		Configs []dumpSection `json:"configs"`
	}
	if err := json.Unmarshal(data, &all); err != nil {
		return nil, fmt.Errorf("is not an Envoy config_dump: %w", err)
	}
	d := &Dump{Node: &corev3.Node{}, sourceObjects: map[resourcePart][]string{}}
	for i := range all.Configs {
		if err := d.readSection(&all.Configs[i]); err != nil {
			return nil, err
		}
	}
	if d.Node.GetId() == "" {
		d.Node.Id = defaultNodeID
	}
	if len(d.Resources.Listeners) == 0 {
		return nil, errors.New("contains no listeners from istiod; expected a waypoint's config_dump, as printed by " +
			"\"istioctl proxy-config all POD -o json\"")
	}
	return d, nil
}

func (d *Dump) readSection(s *dumpSection) error {
	var errs []error
	switch _, kind, _ := strings.Cut(s.Type, "envoy.admin.v3."); kind {
	case "BootstrapConfigDump":
		return d.decodeMessage(s.Bootstrap.Node, d.Node)
	case "ListenersConfigDump":
		for _, l := range s.Listeners {
			errs = append(errs, d.addResource(config.TypeListener, l.Active.Listener),
				d.addResource(config.TypeListener, l.Warming.Listener)) // the newer one counts
		}
	case "ClustersConfigDump":
		for _, c := range slices.Concat(s.Clusters, s.Warming) { // likewise
			errs = append(errs, d.addResource(config.TypeCluster, c.Cluster))
		}
	case "EndpointsConfigDump":
		for _, e := range s.Endpoints {
			errs = append(errs, d.addResource(config.TypeEndpoint, e.Config))
		}
	case "RoutesConfigDump":
		for _, r := range s.Routes {
			errs = append(errs, d.addResource(config.TypeRoute, r.Config))
		}
	case "EcdsConfigDump":
		for _, e := range s.Extensions {
			errs = append(errs, d.addResource(config.TypeExtension, e.Filter))
		}
	}
	return errors.Join(errs...)
}

// add takes a resource in. One that is not active yet has no text.
func (d *Dump) addResource(typeURL string, raw json.RawMessage) error {
	if len(raw) == 0 {
		return nil
	}
	m := config.NewMessage(typeURL)
	if err := d.decodeMessage(raw, m); err != nil {
		return err
	}
	wire, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	name := resourceName(m)
	d.Resources.ByType(typeURL, true)[name] = config.Resource{Raw: wire}
	d.recordSourceObjects(typeURL, name, raw)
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

// ownType is the type of a resource, which stands beside its fields.
var leadingTypeField = regexp.MustCompile(`^\s*\{\s*"@type"\s*:\s*"[^"]*"\s*,?`)

// read decodes a message. An extension of a type that nobody here knows is one without fields: what it comes to is for the compiler to say. Where
// Envoy's messages are newer than this program, what is unknown is noted, and the rest is read.
func (d *Dump) decodeMessage(raw json.RawMessage, into proto.Message) error {
	if len(raw) == 0 {
		return nil
	}
	raw = leadingTypeField.ReplaceAll(raw, []byte("{"))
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

// hollow leaves nothing but their type of messages whose type is unknown.
func stripUnknownTypes(raw []byte) ([]byte, error) {
	var tree any
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	if err := decoder.Decode(&tree); err != nil {
		return nil, err
	}
	var walk func(any)
	walk = func(v any) {
		switch v := v.(type) {
		case []any:
			for _, e := range v {
				walk(e)
			}
		case map[string]any:
			url, typed := v["@type"].(string)
			if _, err := protoregistry.GlobalTypes.FindMessageByURL(url); typed && err != nil {
				clear(v)
				v["@type"] = url
				return
			}
			for _, e := range v {
				walk(e)
			}
		}
	}
	walk(tree)
	return json.Marshal(tree)
}

// anyType knows every type, those that it has never heard of as messages without fields.
type lenientResolver struct{ *protoregistry.Types }

// FindMessageByURL never fails for want of a type.
func (a lenientResolver) FindMessageByURL(url string) (protoreflect.MessageType, error) {
	t, err := a.Types.FindMessageByURL(url)
	if errors.Is(err, protoregistry.NotFound) {
		return dynamicpb.NewMessageType((&emptypb.Empty{}).ProtoReflect().Descriptor()), nil
	}
	return t, err
}

// askers notes which objects a resource was made of, and each filter chain of a listener.
func (d *Dump) recordSourceObjects(typeURL, name string, raw json.RawMessage) {
	var l struct {
		Chains []json.RawMessage `json:"filter_chains"`
	}
	if typeURL != config.TypeListener || json.Unmarshal(raw, &l) != nil {
		d.sourceObjects[resourcePart{typeURL, name, ""}] = findSourceObjects(raw)
		return
	}
	for _, c := range l.Chains {
		var named struct {
			Name string `json:"name"`
		}
		if json.Unmarshal(c, &named) == nil {
			d.sourceObjects[resourcePart{typeURL, name, named.Name}] = findSourceObjects(c)
		}
	}
}

// madeOf finds the objects of which istiod has made something: in metadata their path in the API, and policies in the names of their rules.
var sourceObjectPattern = regexp.MustCompile(
	`"/apis/[^/"]+/[^/"]+/namespaces/([^/"]+)/([^/"]+)/([^/"]+)"|"(?:istio-ext-authz-)?ns\[([^\]"]+)\]-policy\[([^\]"]+)\]-rule`)

func findSourceObjects(raw []byte) (out []string) {
	for _, m := range sourceObjectPattern.FindAllSubmatch(raw, -1) {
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

// object is what people call what istiod calls /namespaces/NAMESPACE/KIND/NAME. Of a route of the Gateway API istiod makes a VirtualService with
// the route's name in its own.
func sourceObjectName(kind, namespace, name string) string {
	kinds := map[string]string{"virtual-service": "VirtualService", "destination-rule": "DestinationRule"}
	if rest, made := strings.CutSuffix(name, "~istio-autogenerated-k8s-gateway"); made {
		kinds = map[string]string{"virtual-service": "HTTPRoute", "destination-rule": "Gateway API policy for"}
		name, _, _ = strings.Cut(rest, "~")
	}
	if k := kinds[kind]; k != "" {
		kind = k
	}
	return kind + " " + namespace + "/" + name
}
