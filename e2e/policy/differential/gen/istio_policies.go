package gen

import (
	"fmt"
	"strings"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	"google.golang.org/protobuf/types/known/anypb"
	meshv1alpha1 "istio.io/api/mesh/v1alpha1"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// RandomIstioPolicySet generates AuthorizationPolicy objects and returns the
// RBAC filters that istiod would build from them for a waypoint. If network is
// true, they are network filters. It retries with new objects if the
// translation fails, because some Istio releases reject some names.
func (g Generator) RandomIstioPolicySet(network bool) (*pair.ChainPolicies, error) {
	var err error
	for range 50 {
		target := istio.Target{
			Gateway: istio.Object{Namespace: "shop", Name: "waypoint"},
			TCP:     network,
			Providers: []*meshv1alpha1.MeshConfig_ExtensionProvider{
				{
					Name: "asker",
					Provider: &meshv1alpha1.MeshConfig_ExtensionProvider_EnvoyExtAuthzGrpc{
						EnvoyExtAuthzGrpc: &meshv1alpha1.MeshConfig_ExtensionProvider_EnvoyExternalAuthorizationGrpcProvider{
							Service: "asker.shop.svc.cluster.local",
							Port:    9000,
						},
					},
				},
			},
		}
		target.Version, err = istio.ParseVersion(pickRandom(g, []string{"1.24.0", "1.27.0", "1.32.0", "1.32.0"}))
		if err != nil {
			return nil, err
		}
		if g.chanceOneIn(3) {
			target.TrustDomains = []string{"cluster.local", "td.example"}
		}
		var policies []istio.Policy
		for i := range 1 + g.IntN(4) {
			policies = append(policies, g.randomPolicy(fmt.Sprint("p", i)))
		}
		var rules *istio.Rules
		if rules, err = istio.Compile(policies, target); err == nil {
			return policySetFromRules(rules, network)
		}
	}
	return nil, err
}

// policySetFromRules returns the RBAC filters of the HTTP chain of rules, or of
// the network chain if network is true.
func policySetFromRules(rules *istio.Rules, network bool) (*pair.ChainPolicies, error) {
	p := &pair.ChainPolicies{IsNetworkFilter: network}
	add := func(config *anypb.Any) error {
		if m := new(httpv3.RBAC); config.MessageIs(m) {
			err := config.UnmarshalTo(m)
			p.Filters = append(p.Filters, pair.RBACFilter{Rules: m.GetRules(), ShadowRules: m.GetShadowRules()})
			return err
		}
		if m := new(networkv3.RBAC); config.MessageIs(m) {
			err := config.UnmarshalTo(m)
			p.Filters = append(p.Filters, pair.RBACFilter{Rules: m.GetRules(), ShadowRules: m.GetShadowRules()})
			return err
		}
		return nil
	}
	if network {
		for _, f := range rules.NetworkFilters() {
			if err := add(f.GetTypedConfig()); err != nil {
				return nil, err
			}
		}
		return p, nil
	}
	for _, f := range rules.HTTPFilters() {
		if err := add(f.GetTypedConfig()); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func (g Generator) randomPolicy(name string) istio.Policy {
	p := istio.Policy{
		Namespace: "shop",
		Name:      name,
		Spec: &securityv1beta1.AuthorizationPolicy{
			TargetRefs: []*typev1beta1.PolicyTargetReference{
				{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: "waypoint"},
			},
			Action: pickRandom(g, []securityv1beta1.AuthorizationPolicy_Action{
				securityv1beta1.AuthorizationPolicy_ALLOW, securityv1beta1.AuthorizationPolicy_ALLOW,
				securityv1beta1.AuthorizationPolicy_DENY,
				securityv1beta1.AuthorizationPolicy_DENY, securityv1beta1.AuthorizationPolicy_AUDIT,
			}),
			Rules: randomSlice(g, 0, 3, g.randomRule),
		},
	}
	if g.chanceOneIn(12) { // rule[10] sorts before rule[2]
		p.Spec.Rules = randomSlice(g, 11, 12, g.randomRule)
	}
	if g.chanceOneIn(8) {
		p.Spec.Action = securityv1beta1.AuthorizationPolicy_CUSTOM
		p.Spec.ActionDetail = &securityv1beta1.AuthorizationPolicy_Provider{
			Provider: &securityv1beta1.AuthorizationPolicy_ExtensionProvider{Name: "asker"},
		}
	}
	if g.chanceOneIn(5) {
		p.Annotations = map[string]string{istio.DryRun: pickRandom(g, []string{"true", "true", "false"})}
	}
	return p
}

func (g Generator) randomRule() *securityv1beta1.Rule {
	r := &securityv1beta1.Rule{}
	if !g.chanceOneIn(3) {
		r.From = randomSlice(g, 1, 2, func() *securityv1beta1.Rule_From {
			return &securityv1beta1.Rule_From{Source: g.randomSource()}
		})
	}
	if !g.chanceOneIn(3) {
		r.To = randomSlice(g, 1, 2, func() *securityv1beta1.Rule_To {
			return &securityv1beta1.Rule_To{Operation: g.randomOperation()}
		})
	}
	if g.chanceOneIn(3) {
		r.When = randomSlice(g, 1, 2, g.randomCondition)
	}
	return r
}

// randomValuesOrNil usually returns nil, and otherwise up to three results of
// value. It favors nil because every field that is set makes a rule match fewer
// requests.
func (g Generator) randomValuesOrNil(value func() string) []string {
	if !g.chanceOneIn(5) {
		return nil
	}
	return randomSlice(g, 1, 3, value)
}

func (g Generator) randomSource() *securityv1beta1.Source {
	s := &securityv1beta1.Source{
		Principals:           g.randomValuesOrNil(g.randomPrincipalPattern),
		NotPrincipals:        g.randomValuesOrNil(g.randomPrincipalPattern),
		RequestPrincipals:    g.randomValuesOrNil(g.randomRequestPrincipalPattern),
		NotRequestPrincipals: g.randomValuesOrNil(g.randomRequestPrincipalPattern),
		Namespaces:           g.randomValuesOrNil(g.randomNamespacePattern),
		NotNamespaces:        g.randomValuesOrNil(g.randomNamespacePattern),
		IpBlocks:             g.randomValuesOrNil(g.randomIPBlock),
		NotIpBlocks:          g.randomValuesOrNil(g.randomIPBlock),
		RemoteIpBlocks:       g.randomValuesOrNil(g.randomIPBlock),
		NotRemoteIpBlocks:    g.randomValuesOrNil(g.randomIPBlock),
		TrustDomains:         g.randomValuesOrNil(g.randomTrustDomainPattern),
		NotTrustDomains:      g.randomValuesOrNil(g.randomTrustDomainPattern),
	}
	if g.chanceOneIn(4) { // excludes principals and namespaces
		return &securityv1beta1.Source{
			ServiceAccounts:    randomSlice(g, 1, 2, g.randomServiceAccount),
			NotServiceAccounts: g.randomValuesOrNil(g.randomServiceAccount),
		}
	}
	return s
}

func (g Generator) randomOperation() *securityv1beta1.Operation {
	return &securityv1beta1.Operation{
		Hosts:      g.randomValuesOrNil(g.valueFunc(kindHost)),
		NotHosts:   g.randomValuesOrNil(g.valueFunc(kindHost)),
		Ports:      g.randomValuesOrNil(g.randomPortString),
		NotPorts:   g.randomValuesOrNil(g.randomPortString),
		Methods:    g.randomValuesOrNil(g.valueFunc(kindMethod)),
		NotMethods: g.randomValuesOrNil(g.valueFunc(kindMethod)),
		Paths:      g.randomValuesOrNil(g.randomPathPattern),
		NotPaths:   g.randomValuesOrNil(g.randomPathPattern),
	}
}

func (g Generator) randomCondition() *securityv1beta1.Condition {
	type key struct {
		name  string
		value func() string
	}
	k := pickRandom(g, []key{
		{"request.headers[x-a]", g.valueFunc(kindHeaderValue)},
		{"request.headers[User-Agent]", g.valueFunc(kindHeaderValue)},
		{"request.headers[:method]", g.valueFunc(kindMethod)},
		{"request.headers[host]", g.valueFunc(kindHost)},
		{"source.ip", g.randomIPBlock}, {"remote.ip", g.randomIPBlock}, {"source.namespace", g.randomNamespacePattern},
		{"source.principal", g.randomPrincipalPattern},
		{"source.serviceAccount", g.randomServiceAccount}, {"source.trustDomain", g.randomTrustDomainPattern},
		{"request.auth.principal", g.randomRequestPrincipalPattern},
		{"request.auth.audiences", g.valueFunc(kindClaim)},
		{"request.auth.presenter", g.valueFunc(kindClaim)},
		{"request.auth.claims[groups]", g.valueFunc(kindClaim)},
		{"request.auth.claims[nested][sub]", g.valueFunc(kindClaim)},
		{"destination.ip", g.randomIPBlock}, {"destination.port", g.randomPortString},
		{"connection.sni", g.valueFunc(kindServerName)},
		{
			"experimental.envoy.filters." + pair.NonJWTMetadataNamespace + "[" + pair.NonJWTMetadataKey + "]",
			g.valueFunc(kindClaim),
		},
	})
	c := &securityv1beta1.Condition{Key: k.name}
	if !g.chanceOneIn(4) {
		c.Values = randomSlice(g, 1, 2, k.value)
	}
	if len(c.Values) == 0 || g.chanceOneIn(4) {
		c.NotValues = randomSlice(g, 1, 2, k.value)
	}
	return c
}

// valueFunc returns a function that generates values of kind k in the forms
// that Istio's API allows: x, x*, *x or *.
func (g Generator) valueFunc(k attributeKind) func() string {
	return func() string {
		s := strings.Trim(g.randomNonEmptyWord(k), "*")
		if s == "" {
			return "*"
		}
		switch g.IntN(6) {
		case 0:
			return s + "*"
		case 1:
			return "*" + s
		case 2:
			return pickRandom(g, []string{"*", s})
		}
		return s
	}
}

func (g Generator) randomPrincipalPattern() string {
	if s := strings.TrimPrefix(g.valueFunc(kindPrincipal)(), "spiffe://"); s != "" {
		return s
	}
	return "*"
}

func (g Generator) randomRequestPrincipalPattern() string {
	return pickRandom(g, []string{
		"*", "issuer/subject", "https://issuer.example/subject", "issuer/*", "*/subject", "*ssuer/subject",
		"issuer/sub*", "iss*", "*ject", "issuer",
	})
}

func (g Generator) randomNamespacePattern() string {
	return pickRandom(g, []string{"shop", "default", "sh*", "*op", "*", "shop-2", "s*p"})
}

func (g Generator) randomServiceAccount() string {
	return pickRandom(g, []string{"web", "api", "shop/web", "default/web", "shop-2/web.v2", "shop/x"})
}

func (g Generator) randomTrustDomainPattern() string {
	return pickRandom(g, []string{"cluster.local", "td.example", "*", "td.*", "*.local", "clusterXlocal"})
}

func (g Generator) randomPortString() string { return fmt.Sprint(g.randomPort()) }

func (g Generator) randomIPBlock() string {
	addr := pickRandom(g, sampleAddrs)
	if g.chanceOneIn(3) {
		return addr.String()
	}
	return fmt.Sprintf("%s/%d", addr, pickRandom(g, []int{0, 8, 16, 24, 31, 32, 64, 96, 128})%(addr.BitLen()+1))
}

func (g Generator) randomPathPattern() string {
	if g.chanceOneIn(4) {
		return pickRandom(g, []string{
			"/admin/{*}", "/admin/{**}", "/{*}/b/{*}", "/api/{**}", "/{**}/c", "/api/{*}/items/{**}",
		})
	}
	return g.valueFunc(kindPath)()
}
