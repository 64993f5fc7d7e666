package istio

import (
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestRulesAtZtunnel verifies which part of a rule ztunnel enforces in each release. An
// expected value of "" means that the rule matches nothing. The tests in e2e/fake compare
// the newest release with istiod.
func TestRulesAtZtunnel(t *testing.T) {
	const (
		// Each list has the first and the last releases of an era.
		withoutAliases = "1.30.2 1.30.8 1.31.4 1.32.0"
		withAliases    = "1.30.9 1.30.10 1.31.5 1.32.1"
		widening       = "1.31.6 1.32.2 1.32.3 1.33.0"
		before         = withoutAliases + " " + withAliases
		since          = withAliases + " " + widening
		all            = before + " " + widening

		port80  = `{to: [{operation: {ports: ["80"]}}]}`
		inA     = `{from: [{source: {namespaces: [a]}}]}`
		local   = `{from: [{source: {principals: [cluster.local/ns/a/sa/b]}}]}`
		aliased = `{from: [{source: {principals: [corp.test/ns/a/sa/b, old.test/ns/a/sa/b]}}]}`
	)
	source := func(fields string) string { return `{from: [{source: {` + fields + `}}]}` }
	for _, c := range []struct{ releases, action, rule, want string }{
		{all, "ALLOW", `{to: [{operation: {notPorts: ["80"]}}]}`, `{to: [{operation: {notPorts: ["80"]}}]}`},
		{all, "ALLOW", `{to: [{operation: {ports: ["80"], methods: [GET]}}]}`, ``},
		{all, "DENY", `{to: [{operation: {ports: ["80"], methods: [GET]}}]}`, port80},

		{before, "DENY", `{to: [{operation: {paths: ["/admin*"]}}]}`, ``},
		{widening, "DENY", `{to: [{operation: {paths: ["/admin*"]}}]}`, `{}`},
		{before, "DENY", `{to: [{operation: {ports: ["80"]}}, {operation: {methods: [GET]}}]}`, port80},
		{widening, "DENY", `{to: [{operation: {ports: ["80"]}}, {operation: {methods: [GET]}}]}`, `{}`},
		{before, "DENY", `{from: [{source: {namespaces: [a]}}], when: [{key: "request.headers[x]", values: [a]}]}`, ``},
		{widening, "DENY", `{from: [{source: {namespaces: [a]}}], when: [{key: "request.headers[x]", values: [a]}]}`, inA},
		{before, "DENY", source(`notRequestPrincipals: ["*"]`), ``},
		{widening, "DENY", source(`notRequestPrincipals: ["*"]`), `{}`},

		{withoutAliases, "ALLOW", local, local},
		{since, "ALLOW", local, aliased},
		{since, "DENY", source(`principals: [old.test/ns/a/sa/b]`), aliased},

		{withoutAliases, "DENY", source(`namespaces: [a], trustDomains: [b], notTrustDomains: [c]`), inA},
		{since, "DENY", source(`trustDomains: [b], notTrustDomains: [c]`), source(`principals: ["b/*"], notPrincipals: ["c/*"]`)},
		{since, "ALLOW", source(`trustDomains: [old.test]`), source(`principals: ["corp.test/*", "old.test/*"]`)},
		{since, "ALLOW", source(`trustDomains: [b], principals: [b/ns/a/sa/b, c/ns/a/sa/b]`), source(`principals: [b/ns/a/sa/b]`)},
		{since, "ALLOW", source(`trustDomains: ["*.test"]`), ``},
		{since, "DENY", source(`trustDomains: ["*.test"]`), source(`principals: ["*"]`)},
		{since, "DENY", source(`notTrustDomains: ["*.test"]`), `{}`},
	} {
		for release := range strings.FieldsSeq(c.releases) {
			version := testutil.Must(ParseVersion(release))
			ztunnel := Target{
				Version:      version,
				Workload:     &Workload{Namespace: "default", Mode: Ambient},
				TrustDomains: []string{"corp.test", "old.test"},
			}
			got := onlyRule(mustCompile(t, ztunnel, parsePolicy(t, "default", `action: `+c.action+`, rules: [`+c.rule+`]`)))

			var want *rbacv3.Policy
			if c.want != "" {
				literal := Target{Version: version, Workload: &Workload{Namespace: "default", Mode: HasSidecar}, TCP: true}
				want = onlyRule(mustCompile(t, literal, parsePolicy(t, "default", `action: `+c.action+`, rules: [`+c.want+`]`)))
			}
			if !proto.Equal(got, want) {
				t.Errorf("%s: %s %s: ztunnel rules = %v, want %v", release, c.action, c.rule, got, want)
			}
		}
	}
}

func onlyRule(r *Rules) *rbacv3.Policy {
	const key = "ns[default]-policy[p]-rule[0]"
	if r.Deny.Enforced != nil {
		return r.Deny.Enforced.GetPolicies()[key]
	}
	return r.Allow.Enforced.GetPolicies()[key]
}
