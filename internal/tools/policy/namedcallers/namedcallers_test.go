package namedcallers

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// parsePolicies parses one policy from each line of text, which has the form ACTION RULES.
func parsePolicies(t *testing.T, text string) []istio.Policy {
	t.Helper()
	var documents []string
	for line := range strings.Lines(text) {
		action, rules, _ := strings.Cut(strings.TrimSpace(line), " ")
		documents = append(documents, fmt.Sprintf(`{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy,
 metadata: {name: p%d, namespace: shop}, spec: {action: %s, rules: [%s]}}`, len(documents), action, rules))
	}
	set, err := manifest.Read([]manifest.SourceFile{{Name: "p.yaml", Data: []byte(strings.Join(documents, "\n---\n"))}}, manifest.Options{})
	testutil.NoError(t, err)
	return set.IstioPolicies()
}

func TestUntrusted(t *testing.T) {
	const (
		nginx   = "example.org/ns/edge/sa/nginx"
		gateway = "example.org/ns/edge/sa/public"
		office  = "remoteIpBlocks: [203.0.113.0/24]"
		others  = "notRemoteIpBlocks: [203.0.113.0/24]"
		private = "remoteIpBlocks: [10.0.0.0/8]"
		anyone  = "(unnamed)"
	)
	from := func(fields ...string) string { return "{from: [{source: {" + strings.Join(fields, ", ") + "}}]}" }
	is := func(ids ...string) string { return "principals: [" + strings.Join(ids, ", ") + "]" }
	workloads := map[string][]Workload{
		"edge": {{ServiceAccount: "nginx"}, {ServiceAccount: "public", IsGateway: true}},
		"shop": {{ServiceAccount: "batch", Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.5")}}},
	}
	for _, c := range []struct{ policies, list, want string }{
		{"ALLOW " + from(is(nginx), office), "", nginx},
		{"ALLOW " + from(is("cluster.local/ns/edge/sa/nginx", "old.org/ns/edge/sa/nginx"), office), "", nginx},
		{"ALLOW " + from(is(gateway, nginx), office), "", nginx},
		{"ALLOW " + from("serviceAccounts: [edge/nginx, web]", office), "", nginx + " example.org/ns/shop/sa/web"},
		{"ALLOW " + from("namespaces: [kong]", office), "", "example.org/ns/kong/sa/*"},
		{"ALLOW {from: [{source: {" + is(nginx) + "}}], when: [{key: remote.ip, values: [203.0.113.7]}]}", "", nginx},
		{"ALLOW " + from(is(nginx), "notRemoteIpBlocks: [10.244.2.0/24]"), "", nginx},
		{"DENY " + from(is(nginx), others), "", nginx},
		{"CUSTOM " + from(is(nginx), others), "", nginx},
		{"DENY " + from(is(nginx), private), "", nginx},
		{"CUSTOM " + from(is(nginx), private), "", nginx},
		{"DENY " + from(private) + "\nALLOW " + from(is(nginx)), "", nginx},
		{"CUSTOM " + from(private) + "\nALLOW " + from(is(nginx)), gateway, nginx},
		{"DENY " + from(others) + ", " + from("notPrincipals: ["+nginx+"]"), "", nginx},
		{"DENY " + from("notPrincipals: ["+nginx+"]") + "\nALLOW " + from(office), "", nginx},
		{"DENY " + from(others) + "\nALLOW " + from(is(nginx)), "", nginx},

		// A list replaces the default.
		{"ALLOW " + from(is(gateway, nginx), office), nginx, gateway},
		{"ALLOW " + from(is(nginx), office), "none", nginx},
		{"ALLOW " + from(is(gateway, nginx), office), "cluster.local/ns/edge/sa/*", ""},
		{"ALLOW " + from("namespaces: [edge]", office), nginx, ""},

		// These are gateways.
		{"ALLOW " + from(is(gateway), office), "", ""},
		{"ALLOW " + from(is("example.org/ns/a/sa/main-istio", "example.org/ns/a/sa/istio-ingressgateway"), office), "", ""},
		{"DENY " + from(private) + "\nALLOW " + from(is(gateway)), "", ""},
		{"DENY " + from(private) + "\nALLOW " + from(is(nginx)), nginx, ""},
		{"ALLOW " + from("namespaces: [edge, istio-ingress]", office), "", ""},
		{"DENY " + from("notPrincipals: ["+gateway+", "+nginx+"]") + "\nALLOW " + from(office), "", ""},

		// The caller's own address passes, or a list would not help.
		{"ALLOW " + from("serviceAccounts: [batch]", "remoteIpBlocks: [10.244.1.0/24]"), "", ""},
		{"ALLOW " + from(is(nginx), others), "", ""},
		{"ALLOW " + from(is(nginx), "remoteIpBlocks: [0.0.0.0/0]"), "", ""},
		{"DENY " + from(is(nginx), office), "", ""},
		{"AUDIT " + from(is(nginx), others), "", ""},

		{"ALLOW " + from(office) + ", " + from(is(nginx)), "", anyone},
		{"CUSTOM " + from(private), "", anyone},
		{"ALLOW " + from(is(`"*"`), office), "", anyone},
		{"DENY " + from("notPrincipals: ["+nginx+"]", others) + "\nALLOW " + from(is(nginx)), "", anyone},
		{"DENY {from: [{source: {" + others + "}}], to: [{operation: {paths: [/admin]}}]}\nALLOW " + from(is(nginx)), "", anyone},
	} {
		m := Mesh{
			TrustDomains: []string{"example.org", "old.org"},
			Workloads:    func(namespace string) []Workload { return workloads[namespace] },
		}
		m.Gateways = istio.ExpandAliases(strings.Fields(c.list), m.TrustDomains)
		callers, hasUnnamed := m.Untrusted(parsePolicies(t, c.policies))
		var got []string
		for _, caller := range callers {
			got = append(got, caller.Identity)
		}
		if hasUnnamed {
			got = append(got, anyone)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s\nwith the list %q: the callers are %q, want %q", c.policies, c.list, got, c.want)
		}
	}
}

func TestAdviceListsNoPattern(t *testing.T) {
	if got := (Caller{Identity: "cluster.local/ns/edge/sa/*"}).Advice(); strings.Contains(got, "*") {
		t.Errorf("Advice() = %q, want no entry that trusts a whole namespace", got)
	}
}
