package controlplane

import (
	"fmt"
	"maps"
	"path"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// Options are what an Istio user sets elsewhere than in the manifests that the demo takes.
type Options struct {
	// AccessLog is the file for the access logs, one line of JSON a request; "" writes none, Istio's default.
	AccessLog string
	// Collector is the address (host:port) of an OTLP/gRPC collector that takes all requests' spans. "" : no provider.
	Collector string
	// JWKS are the keys of all issuers of tokens.
	JWKS string
	// Istio is the release whose policy filters are made; the zero value is the newest that is known.
	IstioVersion istio.Version
}

// Resources are by type URL and name.
type Resources map[string]map[string]proto.Message

func (r Resources) add(typeURL, name string, m proto.Message) {
	if r[typeURL] == nil {
		r[typeURL] = map[string]proto.Message{}
	}
	r[typeURL][name] = m
}

// Names returns the names of a type's resources, sorted.
func (r Resources) Names(typeURL string) []string { return slices.Sorted(maps.Keys(r[typeURL])) }

// builder keeps the first error, so that building reads as a description.
type builder struct {
	mesh *manifests.Mesh
	opts Options
	err  error
}

// Build makes the resources of a mesh. An error names the object in the manifests.
func Build(mesh *manifests.Mesh, o Options) (Resources, error) {
	b := &builder{mesh: mesh, opts: o}
	out := Resources{}
	for _, l := range []*listenerv3.Listener{
		b.connectTerminateListener(), b.mainInternalListener(), b.connectOriginateListener(),
		b.innerOriginateListener(), b.outerOriginateListener(),
	} {
		out.add(xdsclient.TypeListener, l.GetName(), l)
	}
	clusters := b.fixedClusters()
	if o.Collector != "" {
		clusters = append(clusters, b.collectorCluster())
	}
	add := func(s *manifests.Service, p *manifests.Port, kind, subset string, pods []*manifests.Pod) {
		c := b.inboundVIPCluster(s, p, path.Join(kind, subset))
		b.applyTrafficPolicy(c, mesh.TrafficPolicy(s, p.Number, subset))
		clusters = append(clusters, c)
		out.add(xdsclient.TypeEndpoint, c.GetName(), b.loadAssignment(c.GetName(), pods, p))
	}
	for _, s := range upstreamServices(mesh) {
		for i := range s.Ports {
			for _, kind := range chainKinds(&s.Ports[i]) {
				add(s, &s.Ports[i], kind, "", mesh.Endpoints(s))
				for _, subset := range mesh.Subsets(s) {
					add(s, &s.Ports[i], kind, subset.GetName(),
						manifests.SelectPods(mesh.Endpoints(s), subset.GetLabels()))
				}
			}
		}
	}
	for _, c := range clusters {
		out.add(xdsclient.TypeCluster, c.GetName(), c)
	}
	for _, p := range mesh.Pods {
		out.add(xdsclient.TypeWorkload, workloadUID(p), workloadResource(p))
	}
	return out, b.err
}

// upstreamServices returns the Services that need clusters: those that use the
// waypoint, and the backends of its routes.
func upstreamServices(mesh *manifests.Mesh) []*manifests.Service {
	services := slices.Clone(mesh.Services)
	for _, route := range mesh.Routes {
		for _, rule := range route.Rules {
			for _, backend := range rule.Backends {
				if s := mesh.RouteBackend(backend); s != nil && !slices.Contains(services, s) {
					services = append(services, s)
				}
			}
		}
	}
	return services
}

// kinds says whether a port is served as HTTP, as TCP, or as either.
func chainKinds(p *manifests.Port) []string {
	switch p.Protocol {
	case manifests.HTTP, manifests.HTTP2:
		return []string{"http"}
	case manifests.TCP, manifests.TLS:
		return []string{"tcp"}
	}
	return []string{"tcp", "http"}
}

// chainName is the name of a chain, its cluster, its endpoints and its route configuration alike.
func chainName(s *manifests.Service, port uint16, kind string) string {
	return fmt.Sprintf("inbound-vip|%d|%s|%s", port, kind, s.Host())
}

// target is what is protected: a service, or (nil) traffic to workloads.
func (b *builder) policyTarget(s *manifests.Service, tcp bool) istio.Target {
	t := istio.Target{
		Gateway: istio.Object{Namespace: b.mesh.Waypoint.Namespace, Name: b.mesh.Waypoint.Name}, TCP: tcp,
		Version: b.opts.IstioVersion,
	}
	if s != nil {
		t.Objects = []istio.Object{{Kind: "Service", Namespace: s.Namespace, Name: s.Name}}
	}
	return t
}

// authentication is the filter that looks at tokens; none if no RequestAuthentication is for the target.
func (b *builder) jwtFilters(s *manifests.Service) []*hcmv3.HttpFilter {
	var objects []istio.RequestAuthentication
	for _, a := range b.mesh.Authentications {
		a.Spec = proto.CloneOf(a.Spec)
		for _, r := range a.Spec.GetJwtRules() {
			r.Jwks, r.JwksUri = b.opts.JWKS, ""
		}
		objects = append(objects, a)
	}
	a, err := istio.Authenticate(objects, b.policyTarget(s, false))
	if err != nil {
		b.fail(err)
		return nil
	}
	if f := a.HTTPFilter(); f != nil {
		return []*hcmv3.HttpFilter{f}
	}
	return nil
}

// rules compiles the policies for a target.
func (b *builder) compilePolicies(s *manifests.Service, tcp bool) *istio.Rules {
	rules, err := istio.Compile(b.mesh.Policies, b.policyTarget(s, tcp))
	if err != nil {
		b.fail(err)
		return &istio.Rules{}
	}
	return rules
}

func (b *builder) fail(err error) {
	if b.err == nil {
		b.err = err
	}
}

// any packs a message, with its maps in one order, so that equal configuration is equal bytes.
func (b *builder) marshalAny(m proto.Message) *anypb.Any {
	a := &anypb.Any{}
	if err := anypb.MarshalFrom(a, m, proto.MarshalOptions{Deterministic: true}); err != nil {
		b.fail(err)
	}
	return a
}
