package authzcmd

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestExpectedValueUsesPolicyNotation verifies that when a request does not
// match a rule, the expected value is reported in the notation that the policy
// uses.
func TestExpectedValueUsesPolicyNotation(t *testing.T) {
	for _, c := range []struct{ rule, attribute, wanted string }{
		{
			`{from: [{source: {principals: ["cluster.local/ns/a/sa/b"]}}]}`, "source principal",
			`"cluster.local/ns/a/sa/b"`,
		},
		{
			`{from: [{source: {principals: ["cluster.local/ns/a/*", "*/sa/b"]}}]}`, "source principal",
			`"cluster.local/ns/a/*" or "*/sa/b"`,
		},
		{`{from: [{source: {principals: ["*"]}}]}`, "source principal", `"*"`},
		{`{from: [{source: {namespaces: [a, "b-*"]}}]}`, "source principal", `namespace "a" or namespace "b-*"`},
		{
			`{from: [{source: {serviceAccounts: [x, y/z]}}]}`, "source principal",
			`service account "ns/x" or service account "y/z"`,
		},
		{
			`{from: [{source: {trustDomains: [a.example, "*.example"]}}]}`, "source principal",
			`trust domain "a.example" or trust domain "*.example"`,
		},
		{`{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}`, "source IP", "10.0.0.0/8"},
		{`{from: [{source: {remoteIpBlocks: [10.0.0.1]}}]}`, "remote IP", "10.0.0.1/32"},
		{`{to: [{operation: {methods: [PUT, "P*"]}}]}`, "method", `"PUT" or "P*"`},
		{
			`{to: [{operation: {paths: [/a, "/b*", "*/c", "/d/{*}/e", "/f/{**}"]}}]}`, "path",
			`"/a" or "/b*" or "*/c" or "/d/{*}/e" or "/f/{**}"`,
		},
		{
			`{to: [{operation: {hosts: [a.example, "*.b.example", "c.example:*"]}}]}`, "host",
			`"a.example" or "*.b.example" or "c.example:*"`,
		},
		{`{to: [{operation: {ports: ["80"]}}]}`, "port", "80"},
		{`{when: [{key: "request.headers[x-a]", values: [v, "w*"]}]}`, "header x-a", `"v" or "w*"`},
		{`{when: [{key: "request.auth.claims[a][b]", values: [v, "*w"]}]}`, "JWT claim a.b", `"v" or "*w"`},
		{`{when: [{key: request.auth.audiences, values: [v]}]}`, "JWT audience", `"v"`},
		{`{when: [{key: request.auth.presenter, values: [v]}]}`, "JWT presenter", `"v"`},
		{`{when: [{key: connection.sni, values: ["*.a"]}]}`, "SNI", `"*.a"`},
		{`{when: [{key: destination.ip, values: [10.0.0.1]}]}`, "destination IP", "10.0.0.1/32"},
		{
			`{when: [{key: "experimental.envoy.filters.a.b[c]", values: ["[v]"]}]}`,
			"metadata of envoy.filters.a.b c", `"v"`,
		},
	} {
		spec := policySpecWithRule(t, c.rule)
		rules, err := istio.Compile([]istio.Policy{{Namespace: "ns", Name: "p", Spec: spec}},
			istio.Target{Gateway: istio.Object{Namespace: "ns", Name: "w"}})
		if err != nil {
			t.Fatalf("Compile(%s) failed: %v", c.rule, err)
		}
		chain, err := rules.Chain()
		testutil.NoError(t, err)
		reasons := chain.Explain(&authz.Request{
			HTTP:      true,
			Method:    "GET",
			Path:      "/",
			Authority: "x",
		}).Stages[0].Enforced.Policies[0].Reasons
		if len(reasons) != 1 {
			t.Errorf("rule %s: Explain() reasons = %v, want one", c.rule, reasons)
			continue
		}
		name, wants := reasontext.AttributeName(reasons[0].Attribute),
			reasontext.FormatExpectedValue(reasons[0].Attribute, reasons[0].Wanted)
		if name != c.attribute || wants != c.wanted {
			t.Errorf("%s: attribute and expected value = %s, %s, want %s, %s (reason: %s)",
				c.rule, name, wants, c.attribute, c.wanted, reasons[0])
		}
		if fields := fieldPathsForAttribute(spec.GetRules()[0], name, wants); len(fields) != 1 {
			t.Errorf("%s: fieldPathsForAttribute() = %v, want one field", c.rule, fields)
		}
	}
}

func policySpecWithRule(t *testing.T, rule string) *securityv1beta1.AuthorizationPolicy {
	t.Helper()
	set := parseManifests(t,
		fmt.Sprintf("apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p, namespace: "+
			"ns}\nspec: {rules: [%s]}\n", rule))
	spec := proto.CloneOf(set.Policies[0].Spec)
	spec.TargetRefs = []*typev1beta1.PolicyTargetReference{
		{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: "w"},
	}
	return spec
}
