package istiod

import (
	"fmt"
	"io"
	"net/http"
	"strings"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/e2e/policy/istiod/builder"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	meshv1alpha1 "istio.io/api/mesh/v1alpha1"
	"istio.io/istio/pkg/util/protomarshal"
	"sigs.k8s.io/yaml"
)

// A MeshSettings holds the mesh-wide settings under which policies are
// translated.
type MeshSettings struct {
	Name string
	// RootNamespace, TrustDomain and TrustDomainAliases have Istio's default
	// values if they are empty.
	RootNamespace, TrustDomain string
	TrustDomainAliases         []string

	configYAML         string // MeshConfig as istiod reads it
	extensionProviders []*meshv1alpha1.MeshConfig_ExtensionProvider
}

// newMeshSettings returns a copy of m with its MeshConfig filled in. providers
// holds the extension providers as YAML, and may be empty.
func newMeshSettings(m MeshSettings, providers string) (*MeshSettings, error) {
	fields := map[string]any{}
	if m.RootNamespace != "" {
		fields["rootNamespace"] = m.RootNamespace
	}
	if m.TrustDomain != "" {
		fields["trustDomain"] = m.TrustDomain
	}
	if len(m.TrustDomainAliases) > 0 {
		fields["trustDomainAliases"] = m.TrustDomainAliases
	}
	if len(fields) > 0 {
		out, err := yaml.Marshal(fields)
		if err != nil {
			return nil, err
		}
		m.configYAML = string(out)
	}
	m.configYAML += providers
	config := &meshv1alpha1.MeshConfig{}
	if err := protomarshal.ApplyYAML(m.configYAML, config); err != nil {
		return nil, err
	}
	m.extensionProviders = config.GetExtensionProviders()
	return &m, nil
}

// A WaypointFilterChainID identifies a filter chain of a waypoint.
type WaypointFilterChainID struct {
	Name    string
	Gateway builder.Gateway
	// Service is nil for the chain that handles workload traffic.
	Service *builder.Service
}

// A TestCase is a set of policies, mesh settings and a waypoint filter chain.
// Both istiod and package authz/istio translate it to Envoy filters.
type TestCase struct {
	// IndexesOfAppliedPolicies holds the corpus indexes of the objects in the
	// cluster, oldest first.
	IndexesOfAppliedPolicies []int
	Mesh                     *MeshSettings
	Chain                    *WaypointFilterChainID
	// MultipleAuthzProviders is the feature flag
	// PILOT_ENABLE_MULTIPLE_CUSTOM_AUTHZ_PROVIDERS.
	MultipleAuthzProviders bool
}

// A testCaseBatch is a list of test cases that are sent to istiod in one
// request.
type testCaseBatch struct {
	policyCorpus   []*SamplePolicy
	cases          []TestCase
	skipValidation bool
}

func (b *testCaseBatch) istiodRequest() *builder.Request {
	out := &builder.Request{Unvalidated: b.skipValidation}
	for _, p := range b.policyCorpus {
		out.Objects = append(out.Objects, p.YAML)
	}
	for _, c := range b.cases {
		out.Cases = append(out.Cases, builder.Case{
			Objects:           c.IndexesOfAppliedPolicies,
			Mesh:              c.Mesh.configYAML,
			MultipleProviders: c.MultipleAuthzProviders,
			Gateway:           c.Chain.Gateway,
			Service:           c.Chain.Service,
		})
	}
	return out
}

// istioTarget converts the filter chain and the mesh settings of the test case
// to an istio.Target for Istio version v.
func (c *TestCase) istioTarget(v istio.Version) istio.Target {
	t := istio.Target{
		Version:           v,
		RootNamespace:     c.Mesh.RootNamespace,
		Gateway:           istio.Object{Namespace: c.Chain.Gateway.Namespace, Name: c.Chain.Gateway.Name},
		Providers:         c.Mesh.extensionProviders,
		MultipleProviders: c.MultipleAuthzProviders,
		Hosts:             map[string][]string{},
		JWKS:              fetchJWKS,
	}
	if c.Mesh.TrustDomain != "" || len(c.Mesh.TrustDomainAliases) > 0 {
		t.TrustDomains = append([]string{c.Mesh.TrustDomain}, c.Mesh.TrustDomainAliases...)
		if c.Mesh.TrustDomain == "" {
			t.TrustDomains[0] = "cluster.local"
		}
	}
	for _, s := range builder.ExtensionProviderServices {
		t.Hosts[s.Hostname] = append(t.Hosts[s.Hostname], s.Namespace)
	}
	if s := c.Chain.Service; s != nil {
		o := istio.Object{Kind: "Service", Namespace: s.Namespace, Name: s.Name}
		if s.External {
			o = istio.Object{Group: "networking.istio.io", Kind: "ServiceEntry", Namespace: s.Namespace, Name: s.Name}
		}
		t.Objects = []istio.Object{o}
	}
	return t
}

// fetchJWKS fetches the key set at uri. Like istiod, it treats any status other
// than 200 as an error.
func fetchJWKS(uri string) (string, error) {
	response, err := http.Get(uri)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", uri, response.Status)
	}
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// generateFiltersWithoutIstiod returns the filters that package istio generates
// for the test case c and version v.
func (b *testCaseBatch) generateFiltersWithoutIstiod(c *TestCase, v istio.Version) (builder.Chain, error) {
	var policies []istio.Policy
	var tokens []istio.RequestAuthentication
	for _, i := range c.IndexesOfAppliedPolicies {
		p := b.policyCorpus[i]
		if p.SpecErr != nil {
			return builder.Chain{}, p.SpecErr
		}
		if p.Kind == "AuthorizationPolicy" {
			policies = append(policies, p.asPolicy())
		} else {
			tokens = append(tokens, p.asRequestAuthentication())
		}
	}
	t := c.istioTarget(v)
	t.Unvalidated = b.skipValidation
	rules, err := istio.Compile(policies, t)
	if err != nil {
		return builder.Chain{}, err
	}
	authn, err := istio.Authenticate(tokens, t)
	if err != nil {
		return builder.Chain{}, err
	}
	var between []*hcmv3.HttpFilter
	if f := authn.HTTPFilter(); f != nil {
		between = append(between, f)
	}
	var out builder.Chain
	for _, f := range rules.HTTPFilters(between...) {
		out.HTTP = append(out.HTTP, marshalFilter(f.GetName(), f.GetTypedConfig()))
	}
	t.TCP = true
	if rules, err = istio.Compile(policies, t); err != nil {
		return builder.Chain{}, err
	}
	for _, f := range rules.NetworkFilters() {
		out.TCP = append(out.TCP, marshalFilter(f.GetName(), f.GetTypedConfig()))
	}
	return out, nil
}

func marshalFilter(name string, config *anypb.Any) builder.Filter {
	raw, err := proto.Marshal(config)
	if err != nil {
		panic(err) // package istio just marshaled the value
	}
	return builder.Filter{Name: name, Config: raw}
}

// policyNames returns the names of the objects in the test case c.
func (b *testCaseBatch) policyNames(c *TestCase) []string {
	var out []string
	for _, i := range c.IndexesOfAppliedPolicies {
		out = append(out, b.policyCorpus[i].String())
	}
	return out
}

// describeCase formats the test case c for a failure message. The text includes
// the names of the case's mesh and filter chain, and the YAML of its policies.
func (b *testCaseBatch) describeCase(c *TestCase) string {
	var texts []string
	for _, i := range c.IndexesOfAppliedPolicies {
		texts = append(texts, b.policyCorpus[i].YAML)
	}
	return fmt.Sprintf("mesh %q, %s, several providers %v:\n%s", c.Mesh.Name, c.Chain.Name, c.MultipleAuthzProviders,
		strings.Join(texts, "\n---\n"))
}
