package witness_test

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var cartTarget = istio.Target{Objects: []istio.Object{{Kind: "Service", Namespace: "shop", Name: "cart"}}}

// parsePolicies parses specs as policies in the namespace shop that target the
// Service cart. They are named p0, p1 and so on by position.
func parsePolicies(t testing.TB, specs ...string) []istio.Policy {
	t.Helper()
	var out []istio.Policy
	for i, text := range specs {
		spec := &securityv1beta1.AuthorizationPolicy{}
		raw, err := yaml.YAMLToJSON([]byte(text))
		if err == nil {
			err = protojson.Unmarshal(raw, spec)
		}
		if err != nil {
			t.Fatalf("YAMLToJSON(%q) failed: %v", text, err)
		}
		spec.TargetRefs = []*typev1beta1.PolicyTargetReference{{Kind: "Service", Name: "cart"}}
		out = append(out, istio.Policy{Namespace: "shop", Name: "p" + string(rune('0'+i)), Spec: spec})
	}
	return out
}

func compileChain(t testing.TB, p []istio.Policy) authz.Chain {
	t.Helper()
	rules, err := istio.Compile(p, cartTarget)
	testutil.NoError(t, err)
	c, err := rules.Chain()
	testutil.NoError(t, err)
	return c
}

func mustGenerate(t testing.TB, p []istio.Policy, o witness.Options) *witness.GeneratedRequests {
	t.Helper()
	o.Settings.Objects = cartTarget.Objects
	found, err := witness.Generate(p, o)
	testutil.NoError(t, err)
	return found
}

const policyYAMLUsingAllFields = `
rules:
- from:
  - source: {principals: [cluster.local/ns/shop/sa/web, "cluster.local/ns/ops/*", "*/sa/admin"], notNamespaces: [test]}
  - source: {namespaces: ["team-*"], ipBlocks: [10.0.0.0/8], notIpBlocks: [10.1.0.0/16], remoteIpBlocks: [2001:db8::/32]}
  - source: {serviceAccounts: [web, other/api], trustDomains: [td.example]}
  - source: {requestPrincipals: ["https://issuer/*"], notRequestPrincipals: ["https://issuer/bad"]}
  to:
  - operation: {methods: [GET, HEAD], paths: ["/api/*", "*.html", "/x/{*}/y", "/z/{**}"], notPaths: ["/api/secret*"]}
  - operation: {hosts: [cart, "cart:*", "*.example"], ports: ["80", "443"], notMethods: [DELETE]}
  when:
  - {key: "request.headers[X-Tier]", values: ["gold*"], notValues: [goldfish]}
  - {key: "request.auth.claims[realm][roles]", values: [reader, "*"]}
  - {key: destination.ip, values: [10.96.0.0/12]}
  - {key: connection.sni, notValues: [bad]}
  - {key: "experimental.envoy.filters.http.x[k]", values: ["[v]"]}
`

// TestGeneratedRequestsCoverEveryPolicyField generates test requests for a
// policy that uses every kind of AuthorizationPolicy field. Each combination of
// "from" and "to" entries must get a request that matches it. Each field, such
// as paths or notPaths, must get a request that violates only that field.
func TestGeneratedRequestsCoverEveryPolicyField(t *testing.T) {
	p := parsePolicies(t, policyYAMLUsingAllFields)
	found := mustGenerate(t, p, witness.Options{PathOptions: pathnorm.Base})
	c := found.Coverage
	if c.TotalRuleBranches != 8 {
		t.Errorf("TotalRuleBranches = %d, want 8", c.TotalRuleBranches)
	}
	if c.MatchedRuleBranches != 8 {
		t.Errorf("MatchedRuleBranches = %d, want 8", c.MatchedRuleBranches)
	}
	if c.ClausesTestedInIsolation != c.ClauseCount {
		t.Errorf("ClausesTestedInIsolation = %d, want %d", c.ClausesTestedInIsolation, c.ClauseCount)
	}
	if c.SearchLimitReached {
		t.Error("SearchLimitReached = true, want false")
	}
	if len(c.Unmatched) > 0 {
		t.Errorf("Unmatched = %+v, want none", c.Unmatched)
	}
	allowed := 0
	set := compileChain(t, p)
	for _, q := range found.Queries {
		r, err := q.ToAuthzRequest(pathnorm.Base)
		testutil.NoError(t, err)
		if set.Decide(r).Allowed {
			allowed++
		}
	}
	if allowed == 0 || allowed == len(found.Queries) {
		t.Errorf("%d of %d generated requests are allowed, want some but not all", allowed, len(found.Queries))
	}
	t.Log(c)
}

// TestUnmatchableRulesAreListed verifies that the generator reports the rules
// for which no matching request exists, in PolicyRuleCoverage.Unmatched. It
// covers a rule that contradicts itself, and a rule that tests HTTP attributes
// on a TCP port.
func TestUnmatchableRulesAreListed(t *testing.T) {
	p := parsePolicies(t,
		`rules: [{to: [{operation: {methods: [GET], notMethods: ["*"]}}]}, {from: [{source: {namespaces: [a]}}]}]`)
	got := mustGenerate(t, p, witness.Options{}).Coverage.Unmatched
	if !slices.Equal(got, []string{"shop/p0 rules[0] to[0]"}) {
		t.Errorf("Unmatched = %q, want only shop/p0 rules[0] to[0]", got)
	}
	p = parsePolicies(t, `rules: [{to: [{operation: {methods: [GET]}}]}, {to: [{operation: {ports: ["90"]}}]}]`)
	found := mustGenerate(t, p, witness.Options{Settings: istio.Target{TCP: true}})
	if got := found.Coverage.Unmatched; !slices.Equal(got, []string{"shop/p0 rules[0] to[0]"}) {
		t.Errorf("Unmatched = %q, want only shop/p0 rules[0] to[0]", got)
	}
	for _, q := range found.Queries {
		if !q.IsTCPConnection || q.Method != "" {
			t.Errorf("generated query = %v, want a TCP connection without a method", q)
		}
	}
}

func TestGenerateIsDeterministicAndLimited(t *testing.T) {
	p := parsePolicies(t, policyYAMLUsingAllFields, "action: DENY\n"+strings.TrimPrefix(policyYAMLUsingAllFields, "\n"))
	a, b := mustGenerate(t, p, witness.Options{MaxRequests: 500}), mustGenerate(t, p, witness.Options{MaxRequests: 500})
	if len(a.Queries) != 500 || !a.Coverage.SearchLimitReached {
		t.Errorf("got %d queries with coverage %+v, want 500 and the search limit reached", len(a.Queries), a.Coverage)
	}
	for i := range a.Queries {
		if a.Queries[i].ShellArgs() != b.Queries[i].ShellArgs() {
			t.Fatalf("query %v differs between two runs:\n%v\n%v", i, a.Queries[i], b.Queries[i])
		}
	}
}

// TestGeneratedRequestsDetectPolicyChanges verifies that each change to a
// policy alters the decision for at least one generated test request, even if
// other ALLOW and DENY policies apply as well.
func TestGeneratedRequestsDetectPolicyChanges(t *testing.T) {
	around := []string{
		`{action: DENY, rules: [{to: [{operation: {paths: ["/admin*"]}}]}, {from: [{source: {namespaces: [evil]}}], to: [{operation: {methods: [POST]}}]}]}`,
		`{rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/web]}}], to: [{operation: {methods: [GET], paths: ["/cart/*"]}}]}]}`,
	}
	for _, c := range []struct{ name, before, after string }{
		{
			"a method more", `rules: [{to: [{operation: {methods: [PUT]}}]}]`,
			`rules: [{to: [{operation: {methods: [PUT, POST]}}]}]`,
		},
		{
			"a prefix wider", `rules: [{to: [{operation: {paths: ["/a/b*"]}}]}]`,
			`rules: [{to: [{operation: {paths: ["/a*"]}}]}]`,
		},
		{
			"exact to prefix", `rules: [{to: [{operation: {paths: ["/a"]}}]}]`,
			`rules: [{to: [{operation: {paths: ["/a*"]}}]}]`,
		},
		{
			"another account", `rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/a]}}]}]`,
			`rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/b]}}]}]`,
		},
		{
			"a namespace to an account", `rules: [{from: [{source: {namespaces: [x]}}]}]`,
			`rules: [{from: [{source: {principals: [cluster.local/ns/x/sa/a]}}]}]`,
		},
		{
			"a range halved", `rules: [{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]`,
			`rules: [{from: [{source: {ipBlocks: [10.0.0.0/9]}}]}]`,
		},
		{
			"a range of IPv6 narrowed", `rules: [{from: [{source: {remoteIpBlocks: ["2001:db8::/32"]}}]}]`,
			`rules: [{from: [{source: {remoteIpBlocks: ["2001:db8::/33"]}}]}]`,
		},
		{
			"a DENY wider", `{action: DENY, rules: [{to: [{operation: {paths: ["/cart/x"]}}]}]}`,
			`{action: DENY, rules: [{to: [{operation: {paths: ["/cart/x*"]}}]}]}`,
		},
		{
			"a DENY with one method less", `{action: DENY, rules: [{to: [{operation: {methods: [GET, PUT]}}]}]}`,
			`{action: DENY, rules: [{to: [{operation: {methods: [PUT]}}]}]}`,
		},
		{
			"an exception", `rules: [{to: [{operation: {paths: ["/a/*"]}}]}]`,
			`rules: [{to: [{operation: {paths: ["/a/*"], notPaths: ["/a/secret"]}}]}]`,
		},
		{
			"a port", `rules: [{to: [{operation: {ports: ["8080"]}}]}]`,
			`rules: [{to: [{operation: {ports: ["8081"]}}]}]`,
		},
		{
			"the host's port", `rules: [{to: [{operation: {hosts: [h]}}]}]`,
			`rules: [{to: [{operation: {hosts: [h, "h:*"]}}]}]`,
		},
		{
			"a condition on a header", `rules: [{to: [{operation: {methods: [PUT]}}]}]`,
			`rules: [{to: [{operation: {methods: [PUT]}}], when: [{key: "request.headers[x-a]", values: [b]}]}]`,
		},
		{
			"any token to one issuer's", `rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]`,
			`rules: [{from: [{source: {requestPrincipals: ["me/*"]}}]}]`,
		},
		{
			"a claim", `rules: [{when: [{key: "request.auth.claims[groups]", values: [a, b]}]}]`,
			`rules: [{when: [{key: "request.auth.claims[groups]", values: [a]}]}]`,
		},
		{
			"AND to OR", `rules: [{from: [{source: {namespaces: [x]}}], to: [{operation: {methods: [PUT]}}]}]`,
			`rules: [{from: [{source: {namespaces: [x]}}]}, {to: [{operation: {methods: [PUT]}}]}]`,
		},
		{
			"a DENY less",
			`{action: DENY, rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/web]}}], to: [{operation: {paths: ["*.html"]}}]}]}`, `{action: DENY}`,
		},
		{
			"ALLOW to DENY", `rules: [{to: [{operation: {paths: [/cart/open]}}]}]`,
			`{action: DENY, rules: [{to: [{operation: {paths: [/cart/open]}}]}]}`,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			before, after := parsePolicies(t, append(around, c.before)...), parsePolicies(t, append(around, c.after)...)
			found := mustGenerate(t, slices.Concat(before, after), witness.Options{PathOptions: pathnorm.Base})
			was, is := compileChain(t, before), compileChain(t, after)
			for _, q := range found.Queries {
				r, err := q.ToAuthzRequest(pathnorm.Base)
				testutil.NoError(t, err)
				if was.Decide(r).Allowed != is.Decide(r).Allowed {
					t.Logf("%v", &q)
					return
				}
			}
			t.Errorf("no generated request detects the change; coverage: %v", found.Coverage)
		})
	}
}
