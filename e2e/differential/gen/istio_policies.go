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
	"github.com/gowaypoint/gowaypoint/e2e/differential/pair"
)

// RandomIstioPolicySet generates AuthorizationPolicy objects and returns the
// RBAC filters that istiod would build from them for a waypoint. If network is
// true, they are network filters. It retries with new objects if the
// translation fails, because some Istio releases reject some names.
func (w Generator) RandomIstioPolicySet(network bool) (*pair.ChainPolicies, error) {
	var err error
	for range 50 {
		target := istio.Target{
			Gateway: istio.Object{Namespace: "shop", Name: "waypoint"}, TCP: network,
			Providers: []*meshv1alpha1.MeshConfig_ExtensionProvider{
				{Name: "asker", Provider: &meshv1alpha1.MeshConfig_ExtensionProvider_EnvoyExtAuthzGrpc{
					EnvoyExtAuthzGrpc: &meshv1alpha1.MeshConfig_ExtensionProvider_EnvoyExternalAuthorizationGrpcProvider{
						Service: "asker.shop.svc.cluster.local", Port: 9000,
					},
				}},
			},
		}
		if target.Version, err = istio.ParseVersion(pickRandom(w,
			[]string{"1.24.0", "1.27.0", "1.32.0", "1.32.0"})); err != nil {
			return nil, err
		}
		if w.chanceOneIn(3) {
			target.TrustDomains = []string{"cluster.local", "td.example"}
		}
		var policies []istio.Policy
		for i := range 1 + w.IntN(4) {
			policies = append(policies, w.randomPolicy(fmt.Sprint("p", i)))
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
	s := &pair.ChainPolicies{IsNetworkFilter: network}
	add := func(config *anypb.Any) error {
		if m := new(httpv3.RBAC); config.MessageIs(m) {
			err := config.UnmarshalTo(m)
			s.Filters = append(s.Filters, pair.RBACFilter{Rules: m.GetRules(), ShadowRules: m.GetShadowRules()})
			return err
		}
		if m := new(networkv3.RBAC); config.MessageIs(m) {
			err := config.UnmarshalTo(m)
			s.Filters = append(s.Filters, pair.RBACFilter{Rules: m.GetRules(), ShadowRules: m.GetShadowRules()})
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
		return s, nil
	}
	for _, f := range rules.HTTPFilters() {
		if err := add(f.GetTypedConfig()); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func (w Generator) randomPolicy(name string) istio.Policy {
	p := istio.Policy{Namespace: "shop", Name: name, Spec: &securityv1beta1.AuthorizationPolicy{
		TargetRefs: []*typev1beta1.PolicyTargetReference{
			{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: "waypoint"},
		},
		Action: pickRandom(w, []securityv1beta1.AuthorizationPolicy_Action{
			securityv1beta1.AuthorizationPolicy_ALLOW, securityv1beta1.AuthorizationPolicy_ALLOW,
			securityv1beta1.AuthorizationPolicy_DENY,
			securityv1beta1.AuthorizationPolicy_DENY, securityv1beta1.AuthorizationPolicy_AUDIT,
		}),
		Rules: randomSlice(w, 0, 3, w.randomRule),
	}}
	if w.chanceOneIn(12) { // rule[10] sorts before rule[2]
		p.Spec.Rules = randomSlice(w, 11, 12, w.randomRule)
	}
	if w.chanceOneIn(8) {
		p.Spec.Action = securityv1beta1.AuthorizationPolicy_CUSTOM
		p.Spec.ActionDetail = &securityv1beta1.AuthorizationPolicy_Provider{
			Provider: &securityv1beta1.AuthorizationPolicy_ExtensionProvider{Name: "asker"},
		}
	}
	if w.chanceOneIn(5) {
		p.Annotations = map[string]string{istio.DryRun: pickRandom(w, []string{"true", "true", "false"})}
	}
	return p
}

func (w Generator) randomRule() *securityv1beta1.Rule {
	r := &securityv1beta1.Rule{}
	if !w.chanceOneIn(3) {
		r.From = randomSlice(w, 1, 2, func() *securityv1beta1.Rule_From {
			return &securityv1beta1.Rule_From{Source: w.randomSource()}
		})
	}
	if !w.chanceOneIn(3) {
		r.To = randomSlice(w, 1, 2, func() *securityv1beta1.Rule_To {
			return &securityv1beta1.Rule_To{Operation: w.randomOperation()}
		})
	}
	if w.chanceOneIn(3) {
		r.When = randomSlice(w, 1, 2, w.randomCondition)
	}
	return r
}

// randomValuesOrNil usually returns nil, and otherwise up to three results of
// value. It favors nil because every field that is set makes a rule match fewer
// requests.
func (w Generator) randomValuesOrNil(value func() string) []string {
	if !w.chanceOneIn(5) {
		return nil
	}
	return randomSlice(w, 1, 3, value)
}

func (w Generator) randomSource() *securityv1beta1.Source {
	s := &securityv1beta1.Source{
		Principals:           w.randomValuesOrNil(w.randomPrincipalPattern),
		NotPrincipals:        w.randomValuesOrNil(w.randomPrincipalPattern),
		RequestPrincipals:    w.randomValuesOrNil(w.randomRequestPrincipalPattern),
		NotRequestPrincipals: w.randomValuesOrNil(w.randomRequestPrincipalPattern),
		Namespaces:           w.randomValuesOrNil(w.randomNamespacePattern),
		NotNamespaces:        w.randomValuesOrNil(w.randomNamespacePattern),
		IpBlocks:             w.randomValuesOrNil(w.randomIPBlock), NotIpBlocks: w.randomValuesOrNil(w.randomIPBlock),
		RemoteIpBlocks: w.randomValuesOrNil(w.randomIPBlock), NotRemoteIpBlocks: w.randomValuesOrNil(w.randomIPBlock),
		TrustDomains:    w.randomValuesOrNil(w.randomTrustDomainPattern),
		NotTrustDomains: w.randomValuesOrNil(w.randomTrustDomainPattern),
	}
	if w.chanceOneIn(4) { // excludes principals and namespaces
		return &securityv1beta1.Source{
			ServiceAccounts:    randomSlice(w, 1, 2, w.randomServiceAccount),
			NotServiceAccounts: w.randomValuesOrNil(w.randomServiceAccount),
		}
	}
	return s
}

func (w Generator) randomOperation() *securityv1beta1.Operation {
	return &securityv1beta1.Operation{
		Hosts:    w.randomValuesOrNil(w.valueFunc(kindHost)),
		NotHosts: w.randomValuesOrNil(w.valueFunc(kindHost)),
		Ports:    w.randomValuesOrNil(w.randomPortString), NotPorts: w.randomValuesOrNil(w.randomPortString),
		Methods:    w.randomValuesOrNil(w.valueFunc(kindMethod)),
		NotMethods: w.randomValuesOrNil(w.valueFunc(kindMethod)),
		Paths:      w.randomValuesOrNil(w.randomPathPattern), NotPaths: w.randomValuesOrNil(w.randomPathPattern),
	}
}

func (w Generator) randomCondition() *securityv1beta1.Condition {
	type key struct {
		name  string
		value func() string
	}
	k := pickRandom(w, []key{
		{"request.headers[x-a]", w.valueFunc(kindHeaderValue)},
		{"request.headers[User-Agent]", w.valueFunc(kindHeaderValue)},
		{"request.headers[:method]", w.valueFunc(kindMethod)},
		{"request.headers[host]", w.valueFunc(kindHost)},
		{"source.ip", w.randomIPBlock}, {"remote.ip", w.randomIPBlock}, {"source.namespace", w.randomNamespacePattern},
		{"source.principal", w.randomPrincipalPattern},
		{"source.serviceAccount", w.randomServiceAccount}, {"source.trustDomain", w.randomTrustDomainPattern},
		{"request.auth.principal", w.randomRequestPrincipalPattern},
		{"request.auth.audiences", w.valueFunc(kindClaim)},
		{"request.auth.presenter", w.valueFunc(kindClaim)},
		{"request.auth.claims[groups]", w.valueFunc(kindClaim)},
		{"request.auth.claims[nested][sub]", w.valueFunc(kindClaim)},
		{"destination.ip", w.randomIPBlock}, {"destination.port", w.randomPortString},
		{"connection.sni", w.valueFunc(kindServerName)},
		{
			"experimental.envoy.filters." + pair.NonJWTMetadataNamespace + "[" + pair.NonJWTMetadataKey + "]",
			w.valueFunc(kindClaim),
		},
	})
	c := &securityv1beta1.Condition{Key: k.name}
	if !w.chanceOneIn(4) {
		c.Values = randomSlice(w, 1, 2, k.value)
	}
	if len(c.Values) == 0 || w.chanceOneIn(4) {
		c.NotValues = randomSlice(w, 1, 2, k.value)
	}
	return c
}

// valueFunc returns a function that generates values of kind k in the forms
// that Istio's API allows: x, x*, *x or *.
func (w Generator) valueFunc(k attributeKind) func() string {
	return func() string {
		s := strings.Trim(w.randomNonEmptyWord(k), "*")
		if s == "" {
			return "*"
		}
		switch w.IntN(6) {
		case 0:
			return s + "*"
		case 1:
			return "*" + s
		case 2:
			return pickRandom(w, []string{"*", s})
		}
		return s
	}
}

func (w Generator) randomPrincipalPattern() string {
	if s := strings.TrimPrefix(w.valueFunc(kindPrincipal)(), "spiffe://"); s != "" {
		return s
	}
	return "*"
}

func (w Generator) randomRequestPrincipalPattern() string {
	return pickRandom(w, []string{
		"*", "issuer/subject", "https://issuer.example/subject", "issuer/*", "*/subject", "*ssuer/subject",
		"issuer/sub*", "iss*", "*ject", "issuer",
	})
}

func (w Generator) randomNamespacePattern() string {
	return pickRandom(w, []string{"shop", "default", "sh*", "*op", "*", "shop-2", "s*p"})
}

func (w Generator) randomServiceAccount() string {
	return pickRandom(w, []string{"web", "api", "shop/web", "default/web", "shop-2/web.v2", "shop/x"})
}

func (w Generator) randomTrustDomainPattern() string {
	return pickRandom(w, []string{"cluster.local", "td.example", "*", "td.*", "*.local", "clusterXlocal"})
}

func (w Generator) randomPortString() string { return fmt.Sprint(w.randomPort()) }

func (w Generator) randomIPBlock() string {
	addr := pickRandom(w, sampleAddrs)
	if w.chanceOneIn(3) {
		return addr.String()
	}
	return fmt.Sprintf("%s/%d", addr, pickRandom(w, []int{0, 8, 16, 24, 31, 32, 64, 96, 128})%(addr.BitLen()+1))
}

func (w Generator) randomPathPattern() string {
	if w.chanceOneIn(4) {
		return pickRandom(w, []string{
			"/admin/{*}", "/admin/{**}", "/{*}/b/{*}", "/api/{**}", "/{**}/c", "/api/{*}/items/{**}",
		})
	}
	return w.valueFunc(kindPath)()
}
