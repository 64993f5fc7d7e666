// Package builder runs istiod's own code to generate a waypoint's filters from
// policies.
//
// No part of istiod is reimplemented. The objects pass through istiod's decoder
// and validation into its configuration store. A push context selects the
// applicable ones, and the builders that istiod's listeners use
// ([authz.NewBuilderForService], [authn.NewBuilderForService]) generate the
// filters. The surrounding system is omitted: the only services are those named
// in the request, and there is no API server and no proxy.
//
// This package and its command (builder/cmd) must compile with every Istio
// release that the comparison builds; see ../releases.go.
package builder

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	meshconfig "istio.io/api/mesh/v1alpha1"
	"istio.io/istio/pilot/pkg/config/kube/crd"
	"istio.io/istio/pilot/pkg/config/memory"
	"istio.io/istio/pilot/pkg/features"
	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pilot/pkg/networking"
	"istio.io/istio/pilot/pkg/networking/plugin/authn"
	"istio.io/istio/pilot/pkg/networking/plugin/authz"
	"istio.io/istio/pilot/pkg/serviceregistry/provider"
	"istio.io/istio/pkg/config"
	"istio.io/istio/pkg/config/host"
	"istio.io/istio/pkg/config/mesh"
	"istio.io/istio/pkg/config/schema/collections"
	"istio.io/istio/pkg/config/schema/kind"
	"istio.io/istio/pkg/config/schema/resource"
	"istio.io/istio/pkg/log"
	"istio.io/istio/pkg/util/protomarshal"
	"istio.io/istio/pkg/util/sets"
	"sigs.k8s.io/yaml"
)

// ExtensionProviderServices lists the Services that the MeshConfig extension
// providers of a test case may refer to. See [Case.Mesh].
var ExtensionProviderServices = []Service{
	{Namespace: "foo", Name: "ext-authz", Hostname: "ext-authz.foo.svc.cluster.local"},
	{Namespace: "bar", Name: "grpc-authz", Hostname: "grpc-authz.bar.svc.cluster.local"},
	{Namespace: "foo", Name: "twice", Hostname: "twice.example.com", External: true},
	{Namespace: "bar", Name: "twice", Hostname: "twice.example.com", External: true},
}

// BuildAll calls [Build] for each of requests and returns the responses in
// order.
func BuildAll(requests []*Request) ([]*Response, error) {
	var out []*Response
	for i, r := range requests {
		response, err := Build(r)
		if err != nil {
			return nil, fmt.Errorf("request %d: %w", i, err)
		}
		out = append(out, response)
	}
	return out, nil
}

// Build generates the filter chains for all cases in r. It returns an error
// only if the request itself is invalid, for example if a MeshConfig cannot be
// parsed.
func Build(r *Request) (*Response, error) {
	configureIstiod()
	// Keys that are not inline in a rule are fetched once. Retries for an
	// unreachable host have practically no delay.
	keys := model.NewJwksResolver(time.Hour, time.Hour, time.Hour, time.Millisecond)
	defer keys.Close()
	out := &Response{Refused: map[int]string{}, Chains: make([]Chain, len(r.Cases))}
	configs := make([]config.Config, len(r.Objects))
	for i, text := range r.Objects {
		c, err := parseAndValidate(text, r.Unvalidated)
		if err != nil {
			out.Refused[i] = err.Error()
			continue
		}
		c.CreationTimestamp = time.Unix(int64(i), 0)
		configs[i] = c
	}
	meshes := map[string]*meshconfig.MeshConfig{}
	for i, c := range r.Cases {
		if meshes[c.Mesh] == nil {
			m := mesh.DefaultMeshConfig()
			if err := protomarshal.ApplyYAML(c.Mesh, m); err != nil {
				return nil, fmt.Errorf("case %d: %w", i, err)
			}
			meshes[c.Mesh] = m
		}
		var objects []config.Config
		for _, o := range c.Objects {
			if out.Refused[o] == "" {
				objects = append(objects, configs[o])
			}
		}
		if len(objects) < len(c.Objects) {
			continue
		}
		chain, err := buildChain(c, meshes[c.Mesh], objects, keys)
		if err != nil {
			return nil, fmt.Errorf("case %d: %w", i, err)
		}
		out.Chains[i] = chain
	}
	return out, nil
}

// parseAndValidate parses and checks an object as the API server and istiod do
// together. The API server rejects unknown fields, and istiod validates the
// values. If unvalidated is true, validation errors are ignored.
func parseAndValidate(text string, unvalidated bool) (config.Config, error) {
	var object crd.IstioKind
	if err := yaml.Unmarshal([]byte(text), &object); err != nil {
		return config.Config{}, err
	}
	gvk := object.GroupVersionKind()
	schema, known := collections.Pilot.FindByGroupVersionAliasesKind(resource.FromKubernetesGVK(&gvk))
	if !known {
		return config.Config{}, fmt.Errorf("%s is not an Istio resource kind", gvk)
	}
	c, err := crd.ConvertObject(schema, &object, "cluster.local")
	if err != nil {
		return config.Config{}, err
	}
	if len(object.Spec) > 0 {
		spec := proto.Clone(c.Spec.(proto.Message))
		proto.Reset(spec)
		if err := config.ApplyJSONStrict(spec, string(object.Spec)); err != nil {
			return config.Config{}, fmt.Errorf("this Istio release does not support a field: %w", err)
		}
	}
	if _, err := schema.ValidateConfig(*c); err != nil && !unvalidated {
		return config.Config{}, err
	}
	return *c, nil
}

func buildChain(
	c Case, m *meshconfig.MeshConfig, objects []config.Config, keys *model.JwksResolver,
) (out Chain, err error) {
	defer func() {
		if died := recover(); died != nil {
			out = Chain{Panic: fmt.Sprint(died)}
		}
	}()
	features.EnableMultipleCustomAuthzProviders = c.MultipleProviders
	store := memory.NewController(collections.Pilot, true) // without validation
	done := make(chan struct{})
	defer close(done)
	go store.Run(done)
	for _, o := range objects {
		if _, err := store.Create(o); err != nil {
			return Chain{}, err
		}
	}
	push, err := newPushContext(store, m, keys)
	if err != nil {
		return Chain{}, err
	}
	labels := map[string]string{
		"gateway.networking.k8s.io/gateway-name": c.Gateway.Name,
		"gateway.istio.io/managed":               "istio.io-mesh-controller",
	}
	proxy := &model.Proxy{
		ID:              c.Gateway.Name,
		Type:            model.Waypoint,
		ConfigNamespace: c.Gateway.Namespace,
		Labels:          labels,
		Metadata:        &model.NodeMetadata{Namespace: c.Gateway.Namespace, Labels: labels},
	}
	var service *model.Service
	if c.Service != nil {
		service = c.Service.toIstioService()
	}
	// Use the order of a waypoint's listeners: CUSTOM policies, then JWT
	// authentication, then the policies that the waypoint decides itself.
	custom := authz.NewBuilderForService(authz.Custom, push, proxy, true, service)
	tokens := authn.NewBuilderForService(push, proxy, service)
	local := authz.NewBuilderForService(authz.Local, push, proxy, true, service)
	const class = networking.ListenerClassSidecarInbound
	for _, f := range custom.BuildHTTP(class) {
		out.HTTP = append(out.HTTP, marshalFilter(f.GetName(), f.GetTypedConfig()))
	}
	for _, f := range tokens.BuildHTTP(class) {
		out.HTTP = append(out.HTTP, marshalFilter(f.GetName(), f.GetTypedConfig()))
	}
	for _, f := range local.BuildHTTP(class) {
		out.HTTP = append(out.HTTP, marshalFilter(f.GetName(), f.GetTypedConfig()))
	}
	for _, f := range custom.BuildTCP() {
		out.TCP = append(out.TCP, marshalFilter(f.GetName(), f.GetTypedConfig()))
	}
	for _, f := range local.BuildTCP() {
		out.TCP = append(out.TCP, marshalFilter(f.GetName(), f.GetTypedConfig()))
	}
	return out, nil
}

// newPushContext returns the push context for an incremental push in which only
// policies have changed. A full push would require controllers that are
// irrelevant here.
func newPushContext(
	store model.ConfigStore, m *meshconfig.MeshConfig, keys *model.JwksResolver,
) (*model.PushContext, error) {
	env := &model.Environment{ConfigStore: store, Watcher: staticMeshWatcher{mesh: m}}
	env.Init()
	before := model.NewPushContext()
	before.Mesh = m
	for _, s := range ExtensionProviderServices {
		byNamespace := before.ServiceIndex.HostnameAndNamespace[host.Name(s.Hostname)]
		if byNamespace == nil {
			byNamespace = map[string]*model.Service{}
			before.ServiceIndex.HostnameAndNamespace[host.Name(s.Hostname)] = byNamespace
		}
		byNamespace[s.Namespace] = s.toIstioService()
	}
	before.InitDone.Store(true)
	push := model.NewPushContext()
	push.JwtKeyResolver = keys
	push.InitContext(env, before, &model.PushRequest{ConfigsUpdated: sets.New(
		model.ConfigKey{Kind: kind.AuthorizationPolicy}, model.ConfigKey{Kind: kind.RequestAuthentication})})
	if !push.InitDone.Load() {
		return nil, errors.New("istiod has not initialized the push context")
	}
	return push, nil
}

func (s Service) toIstioService() *model.Service {
	registry := provider.Kubernetes
	if s.External {
		registry = provider.External
	}
	return &model.Service{
		Hostname:   host.Name(s.Hostname),
		Attributes: model.ServiceAttributes{Name: s.Name, Namespace: s.Namespace, ServiceRegistry: registry},
	}
}

// configureIstiod sets what istiod keeps in global variables. By default, it would log
// each of the thousands of policies that it translates only partially.
var configureIstiod = sync.OnceFunc(func() {
	features.BlockLoopbackInJWKSURIs = false // the tests serve their keys there
	for _, scope := range log.Scopes() {
		scope.SetOutputLevel(log.NoneLevel)
	}
})

func marshalFilter(name string, config *anypb.Any) Filter {
	raw, err := proto.Marshal(config)
	if err != nil {
		panic(err) // istiod just marshaled the value
	}
	return Filter{Name: name, Config: raw}
}

// staticMeshWatcher is a mesh watcher whose MeshConfig never changes.
type staticMeshWatcher struct {
	model.Watcher
	mesh *meshconfig.MeshConfig
}

func (w staticMeshWatcher) Mesh() *meshconfig.MeshConfig { return w.mesh }

func (w staticMeshWatcher) AddMeshHandler(func()) *mesh.WatcherHandlerRegistration { return nil }
