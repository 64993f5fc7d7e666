package fake

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pkg/workloadapi/security"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"

	securityv1beta1 "istio.io/api/security/v1beta1"
)

// TestZtunnelDecisionsMatchIstiod verifies that the ztunnel decisions that
// package istio predicts agree with the policies that istiod sends to ztunnel.
// TestPolicyMatching in e2e/internal/ztunnel checks the evaluation of those.
func TestZtunnelDecisionsMatchIstiod(t *testing.T) {
	t.Parallel()
	for _, domains := range [][]string{{"cluster.local"}, {"cluster.local", "old"}, {"corp.example", "old"}} {
		t.Run(strings.Join(domains, ","), func(t *testing.T) { testZtunnelDecisions(t, domains) })
	}
}

// TestZtunnelTreatsHTTPAttributesAsDescribed verifies what istiod says about a part of ztunnel
// that the other tests take from a reference, so that a release that changes it is noticed.
func TestZtunnelTreatsHTTPAttributesAsDescribed(t *testing.T) {
	t.Parallel()
	m := &manifestSet{}
	for _, action := range []string{"ALLOW", "DENY"} {
		_, err := m.parse("{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: " + strings.ToLower(action) +
			"}, spec: {action: " + action + ", rules: [{to: [{operation: {paths: [/admin]}}]}]}}")
		testutil.NoError(t, err)
	}
	sent := awaitZtunnelPolicies(t, newIstiod(t, m, ""), 2)
	for name, want := range map[string]string{
		"allow": "rules matching HTTP attributes are omitted",
		"deny":  "a rule with only HTTP attributes denies all traffic in scope",
	} {
		if status := sent[name].Binding.Status; status == nil || !strings.Contains(status.Message, want) {
			t.Errorf("status of policy %s = %+v, want %q; compare ztunnel's src/rbac.rs with ztun.ConnInfoForAuthz", name, status, want)
		}
	}
}

// awaitZtunnelPolicies returns the n policies that i sends to ztunnel, by name.
func awaitZtunnelPolicies(t *testing.T, i *Istiod, n int) map[string]model.WorkloadAuthorization {
	sent := map[string]model.WorkloadAuthorization{}
	testutil.WaitFor(t, "istiod to convert the policies", func() bool {
		for _, p := range i.discoveryServer.Env().Policies(nil) {
			if p.Authorization.GetNamespace() != "istio-system" {
				sent[p.Authorization.GetName()] = p
			}
		}
		return len(sent) >= n
	})
	return sent
}

// ztunnelMatches reports whether ztunnel's policy a matches the connection of q.
func ztunnelMatches(a *security.Authorization, q *query.Query) bool {
	return ztun.ConnInfoForAuthz{
		Principal:   q.ClientIdentity,
		SourceIP:    q.SourceIP,
		Destination: netip.AddrPortFrom(q.DestinationIP, q.Port),
	}.MatchesPolicy(a)
}

func testZtunnelDecisions(t *testing.T, trustDomains []string) {
	const n = 600
	random := rand.New(rand.NewPCG(3, 4))
	var policies []istio.Policy
	var text strings.Builder
	for i := range n {
		spec := randomPolicySpec(random)
		p := istio.Policy{Namespace: "shop", Name: fmt.Sprintf("p%d", i), Spec: &securityv1beta1.AuthorizationPolicy{}}
		if err := yaml.Unmarshal([]byte(spec), p.Spec); err != nil {
			t.Fatalf("parse error: %v; input:\n%s", err, spec)
		}
		if p.Validate(istio.Newest) != nil { // an API server would reject it
			continue
		}
		policies = append(policies, p)
		fmt.Fprintf(&text,
			"---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: %s, namespace: "+
				"shop}\nspec:\n  %s\n", p.Name, strings.ReplaceAll(spec, "\n", "\n  "))
	}
	if len(policies) < n/2 {
		t.Fatalf("%d of %d policies are valid, want at least half", len(policies), n)
	}
	m := &manifestSet{}
	if _, err := m.parse(text.String()); err != nil {
		t.Fatal(err)
	}
	meshConfig := fmt.Sprintf("{trustDomain: %s, trustDomainAliases: [%s]}", trustDomains[0], strings.Join(trustDomains[1:], ", "))
	sent := awaitZtunnelPolicies(t, newIstiod(t, m, meshConfig), len(policies))
	matched := 0
	for k := range policies {
		p := &policies[k]
		a := sent[p.Name].Authorization
		if a == nil {
			t.Fatalf("istiod did not send policy %s: %v", p.Name, p.Spec)
		}
		target := istio.Target{
			Workload:     &istio.Workload{Namespace: "shop", Labels: map[string]string{"app": "cart"}, Mode: istio.Ambient},
			TrustDomains: trustDomains,
		}
		rules, err := istio.Compile(policies[k:k+1], target)
		testutil.NoError(t, err)
		chain, err := rules.Chain()
		testutil.NoError(t, err)
		for _, q := range buildSampleConnections() {
			r, err := q.ToAuthzRequest(pathnorm.None)
			testutil.NoError(t, err)
			want := ztunnelMatches(a, &q)
			if want {
				matched++
			}
			if got := chain.Decide(r).Allowed == (a.GetAction() == security.Action_ALLOW); got != want {
				t.Errorf("%v: match in package istio = %v, want ztunnel's %v\n%v\nsent: %v", &q, got, want, p.Spec, a)
			}
		}
	}
	if matched < len(policies) {
		t.Errorf("%d connections matched, want at least %v", matched, len(policies))
	}
}

func buildSampleConnections() []query.Query {
	var out []query.Query
	for _, source := range []string{
		"", "cluster.local/ns/web/sa/front", "cluster.local/ns/shop/sa/waypoint", "old/ns/web/sa/front",
		"corp.example/ns/web/sa/front", "partner.example/ns/web/sa/front",
	} {
		for _, port := range []uint16{80, 8080} {
			for _, ip := range []string{"10.1.2.3", "192.0.2.7"} {
				out = append(out, query.Query{
					IsTCPConnection: true,
					ClientIdentity:  source,
					Port:            port,
					SourceIP:        netip.MustParseAddr(ip),
					DestinationIP:   netip.MustParseAddr("10.9.9.9"),
				})
			}
		}
	}
	return out
}

// randomPolicySpec returns a random AuthorizationPolicy spec as YAML. It mixes
// fields that ztunnel supports with fields that it does not.
func randomPolicySpec(r *rand.Rand) string {
	pick := func(of ...string) string { return of[r.IntN(len(of))] }
	some := func(fields ...string) string {
		var out []string
		for range 1 + r.IntN(2) {
			if f := pick(fields...); !slices.ContainsFunc(out, func(o string) bool {
				return strings.SplitN(o, ":", 2)[0] == strings.SplitN(f, ":", 2)[0]
			}) {
				out = append(out, f)
			}
		}
		return "{" + strings.Join(out, ", ") + "}"
	}
	domains := func() string {
		return pick("[old]", "[cluster.local]", "[partner.example]", `["*"]`, `["corp*"]`, `["*.example"]`, `[old, "*.example"]`)
	}
	source := func() string {
		return "{source: " + some("principals: [cluster.local/ns/web/sa/front]", `principals: ["*"]`,
			`principals: ["cluster.local/ns/web/*"]`, `principals: ["*/sa/front"]`, `notPrincipals: ["*"]`,
			"notPrincipals: [cluster.local/ns/shop/sa/waypoint]", "namespaces: [web]", `namespaces: ["we*"]`,
			"notNamespaces: [web]", "serviceAccounts: [web/front]", "serviceAccounts: [waypoint]",
			"notServiceAccounts: [web/front]", "ipBlocks: [10.0.0.0/8]", "notIpBlocks: [10.1.2.3]",
			`requestPrincipals: ["*"]`, "remoteIpBlocks: [10.0.0.0/8]", `namespaces: ["w*b"]`, `notNamespaces: ["*e*"]`,
			"principals: [old/ns/web/sa/front, partner.example/ns/web/sa/front]", `principals: ["corp.example/ns/web/sa/*"]`,
			`principals: ["*.example/ns/web/sa/front"]`, `notPrincipals: ["cluster*/ns/web/sa/front"]`,
			"trustDomains: "+domains(), "trustDomains: "+domains(), "notTrustDomains: "+domains()) + "}"
	}
	operation := func() string {
		return "{operation: " +
			some(`ports: ["80"]`, `notPorts: ["80"]`, "methods: [GET]", `paths: ["/a"]`, "notHosts: [a.example]") + "}"
	}
	condition := func() string {
		return pick("{key: source.namespace, values: [web]}",
			"{key: source.principal, notValues: [cluster.local/ns/web/sa/front]}",
			"{key: source.ip, values: [10.0.0.0/8]}", `{key: destination.port, values: ["8080"]}`,
			"{key: destination.ip, values: [10.9.0.0/16]}", `{key: "request.headers[x]", values: [a]}`,
			"{key: source.trustDomain, values: "+domains()+"}", "{key: source.trustDomain, notValues: "+domains()+"}",
			"{key: connection.sni, values: [a]}", "{key: source.serviceAccount, values: [web/front]}")
	}
	var b strings.Builder
	action, rules := pick("ALLOW", "DENY"), r.IntN(3)
	if action == "DENY" { // istiod rejects a DENY without rules
		rules = max(rules, 1)
	}
	fmt.Fprintf(&b, "action: %s\nselector: {matchLabels: {app: cart}}", action)
	for i := range rules {
		if i == 0 {
			b.WriteString("\nrules:")
		}
		var parts []string
		list := func(name string, one func() string) {
			if n := r.IntN(3); n > 0 {
				var all []string
				for range n {
					all = append(all, one())
				}
				parts = append(parts, name+": ["+strings.Join(all, ", ")+"]")
			}
		}
		list("from", source)
		list("to", operation)
		if r.IntN(2) == 0 {
			list("when", condition)
		}
		fmt.Fprintf(&b, "\n- {%s}", strings.Join(parts, ", "))
	}
	return b.String()
}
