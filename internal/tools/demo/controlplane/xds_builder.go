package controlplane

import (
	"cmp"
	"encoding/json"
	"maps"
	"path"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// Options holds the settings that an Istio user would configure outside the
// manifests that the demo reads.
type Options struct {
	// AccessLogPath is the file for the access log, which has one line of JSON
	// per request. If empty, there is no access log, which is Istio's default.
	AccessLogPath string
	// TraceCollectorAddr is the host:port of an OTLP/gRPC collector that
	// receives the spans of all requests. If empty, no tracing provider is
	// configured.
	TraceCollectorAddr string
	// UseZipkin selects Zipkin's protocol for that collector instead.
	UseZipkin bool
	// JWKS is the JSON Web Key Set that every JWT issuer trusts, in addition
	// to the keys in its rule. A jwksUri is not fetched.
	JWKS string
	// IstioVersion is the Istio release whose policy filters are generated. The
	// zero value means the latest supported release.
	IstioVersion istio.Version
}

// Resources holds xDS resources, keyed by type URL and then by name.
type Resources map[string]map[string]proto.Message

func (r Resources) add(typeURL, name string, m proto.Message) {
	if r[typeURL] == nil {
		r[typeURL] = map[string]proto.Message{}
	}
	r[typeURL][name] = m
}

// Names returns the sorted names of the resources of the given type.
func (r Resources) Names(typeURL string) []string { return slices.Sorted(maps.Keys(r[typeURL])) }

// An xdsBuilder generates the xDS resources for a mesh. It records the first
// error in err, so that its methods need not return errors.
type xdsBuilder struct {
	mesh *manifests.Mesh
	opts Options
	out  Resources
	err  error
}

// Build returns the xDS resources for m. An error names the manifest object
// that caused it.
func Build(m *manifests.Mesh, o Options) (Resources, error) {
	out := Resources{}
	b := &xdsBuilder{mesh: m, opts: o, out: out}
	for _, l := range []*listenerv3.Listener{
		b.connectTerminateListener(), b.mainInternalListener(), b.connectOriginateListener(),
		b.doubleHBONEInnerListener(), b.doubleHBONEOuterListener(),
	} {
		out.add(xdsclient.TypeListener, l.GetName(), l)
	}
	clusters := b.buildCommonClusters()
	if o.TraceCollectorAddr != "" {
		clusters = append(clusters, b.collectorCluster())
	}
	add := func(s *manifests.Service, p *manifests.Port, kind, subset string, pods []*manifests.Pod) {
		c := b.inboundVIPCluster(s, p, path.Join(kind, subset))
		b.applyTrafficPolicy(c, s.TrafficPolicy(p.Number, subset))
		clusters = append(clusters, c)
		out.add(xdsclient.TypeEndpoint, c.GetName(), b.loadAssignment(c.GetName(), pods, p))
	}
	for _, s := range upstreamServices(m) {
		for i := range s.Ports {
			for _, kind := range filterChainProtocols(&s.Ports[i]) {
				add(s, &s.Ports[i], kind, "", m.Endpoints(s))
				for _, subset := range s.Subsets() {
					add(s, &s.Ports[i], kind, subset.GetName(),
						manifests.SelectPods(m.Endpoints(s), subset.GetLabels()))
				}
			}
		}
	}
	for _, c := range clusters {
		out.add(xdsclient.TypeCluster, c.GetName(), c)
	}
	for _, p := range m.Pods {
		out.add(xdsclient.TypeWorkload, workloadUID(p), workloadResource(p))
	}
	return out, b.err
}

// upstreamServices returns the Services that need clusters: those that use the
// waypoint, and the backends of its routes.
func upstreamServices(m *manifests.Mesh) []*manifests.Service {
	services := slices.Clone(m.Services)
	for _, s := range m.Backends() {
		if !slices.Contains(services, s) {
			services = append(services, s)
		}
	}
	return services
}

// filterChainProtocols returns the kinds of filter chain that serve p: "http",
// "tcp", or both if the port's protocol is detected at run time.
func filterChainProtocols(p *manifests.Port) []string {
	switch p.Protocol {
	case mesh.HTTP, mesh.HTTP2:
		return []string{"http"}
	case mesh.TCP:
		return []string{"tcp"}
	}
	return []string{"tcp", "http"}
}

// filterChainName returns the name that a Service port's filter chain, cluster,
// endpoints and route configuration all share.
func filterChainName(s *manifests.Service, port uint16, kind string) string {
	return clusterName(s.Host(), port, kind)
}

func clusterName(host string, port uint16, kind string) string {
	return istioname.Cluster{Direction: istioname.InboundVIP, Port: port, Protocol: kind, Host: host}.String()
}

// policyTarget returns the policy target for traffic to s. If s is nil, it
// returns the target for traffic addressed directly to workloads.
func (b *xdsBuilder) policyTarget(s *manifests.Service, tcp bool) istio.Target {
	t := b.mesh.Target()
	if s != nil {
		t = b.mesh.Target(s)
	}
	t.TCP = tcp
	t.Version = b.opts.IstioVersion
	return *t
}

// jwtFilters returns the JWT authentication filter for s. It returns nil if no
// RequestAuthentication applies.
func (b *xdsBuilder) jwtFilters(s *manifests.Service) []*hcmv3.HttpFilter {
	a, err := istio.Authenticate(WithKeys(b.mesh.RequestAuthentications, b.opts.JWKS), b.policyTarget(s, false))
	if err != nil {
		b.recordError(err)
		return nil
	}
	if f := a.HTTPFilter(); f != nil {
		return []*hcmv3.HttpFilter{f}
	}
	return nil
}

// WithKeys returns copies of objects in which each rule trusts the key set jwks in
// addition to its inline keys, and has no jwksUri.
func WithKeys(objects []istio.RequestAuthentication, jwks string) (all []istio.RequestAuthentication) {
	for _, a := range objects {
		a.Spec = proto.CloneOf(a.Spec)
		for _, r := range a.Spec.GetJwtRules() {
			r.Jwks = mergeKeys(jwks, r.GetJwks())
			r.JwksUri = ""
		}
		all = append(all, a)
	}
	return all
}

// mergeKeys returns a JSON Web Key Set with the keys of all the given ones.
func mergeKeys(sets ...string) string {
	type keySet struct {
		Keys []json.RawMessage `json:"keys"`
	}
	var all keySet
	for _, text := range sets {
		var one keySet
		if json.Unmarshal([]byte(text), &one) == nil {
			all.Keys = append(all.Keys, one.Keys...)
		}
	}
	text, _ := json.Marshal(all) // the keys are valid JSON
	return string(text)
}

// compilePolicies compiles the AuthorizationPolicies that apply to HTTP or TCP
// traffic to s.
func (b *xdsBuilder) compilePolicies(s *manifests.Service, tcp bool) *istio.Rules {
	rules, err := istio.Compile(b.mesh.Policies, b.policyTarget(s, tcp))
	if err != nil {
		b.recordError(err)
		return &istio.Rules{}
	}
	return rules
}

// recordError keeps err, which may be nil, if it is the first error.
func (b *xdsBuilder) recordError(err error) { b.err = cmp.Or(b.err, err) }

// marshalAny packs m into an Any. It marshals deterministically, so that equal
// configuration yields equal bytes.
func (b *xdsBuilder) marshalAny(m proto.Message) *anypb.Any {
	a := &anypb.Any{}
	b.recordError(anypb.MarshalFrom(a, m, proto.MarshalOptions{Deterministic: true}))
	return a
}
