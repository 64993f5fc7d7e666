package lint_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

const shadowingTestMeshYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: other, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: direct, namespace: shop, labels: {istio.io/use-waypoint: none}}
spec: {selector: {app: direct}, ports: [{name: http, port: 80}]}
`

// TestRulesInIndependentDirectoriesAreNotRedundant verifies that, in a
// repository of examples, lint does not advise removing a rule because of a
// policy in another example.
func TestRulesInIndependentDirectoriesAreNotRedundant(t *testing.T) {
	get := to("methods: [GET]")
	for rule, other := range map[string]string{
		"shadowed-rule":     shopPolicy("q", onService+rules(get)),
		"deny-covers-allow": deny(get),
	} {
		for _, c := range []struct {
			otherFile string
			several   bool
			want      lint.Severity
		}{{"b/q.yaml", true, lint.Info}, {"b/q.yaml", false, lint.Warning}, {"a/q.yaml", true, lint.Warning}} {
			set, err := manifest.Read([]manifest.SourceFile{
				{Name: "a/p.yaml", Data: []byte(allow(get))}, {Name: c.otherFile, Data: []byte(other)},
			}, manifest.Options{})
			testutil.NoError(t, err)
			found := lint.Check(set, lint.Options{DirsAreDeployedSeparately: c.several})
			found = findingsOf(found, findingid.ShadowedRule, findingid.DenyCoversAllow)
			if len(found) != 1 || found[0].RuleID != rule || found[0].Severity != c.want || found[0].Fix != "" {
				t.Errorf("%+v: findings = %v, want only %s, without a fix", c, found, rule)
			}
		}
	}
}

// TestShadowingPolicyMustApplyToAllTargets verifies that a rule is shadowed by
// a rule of another policy only if that policy applies to all targets of the
// first.
func TestShadowingPolicyMustApplyToAllTargets(t *testing.T) {
	service := func(name string) string { return `targetRefs: [{kind: Service, group: "", name: ` + name + `}]` }
	gateway := func(name string) string {
		return `targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: ` + name + `}]`
	}
	const class = `targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}]`
	for _, c := range []struct {
		narrow, namespace, wide string
		shadowed                bool
	}{
		{service("cart"), "shop", service("cart"), true},
		{service("cart"), "shop", gateway("waypoint"), true},
		{service("cart"), "shop", gateway("other"), false},
		{service("direct"), "shop", gateway("waypoint"), false},
		{service("cart"), "istio-system", class, true},
		{gateway("waypoint"), "istio-system", class, true},
		{gateway("waypoint"), "shop", service("cart"), false},
		{service("cart"), "shop", "", false},
		{"selector: {matchLabels: {app: cart, tier: back}}", "shop", "selector: {matchLabels: {app: cart}}", true},
		{"selector: {matchLabels: {app: cart}}", "shop", "selector: {matchLabels: {app: cart, tier: back}}", false},
		{"selector: {matchLabels: {app: cart}}", "shop", "", true},
		{"selector: {matchLabels: {app: cart}}", "istio-system", "", true},
		{"selector: {matchLabels: {app: cart}}", "istio-system", "selector: {matchLabels: {app: cart}}", true},
		{"", "shop", "selector: {matchLabels: {app: cart}}", false},
		{"", "istio-system", "", true},
		{"", "elsewhere", "", false},
	} {
		policy := func(name, namespace, scope, rule string) string {
			return fmt.Sprintf("---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: "+
				"%s, namespace: %s}\nspec:\n  %s\n  rules:\n  - %s\n", name, namespace, scope, rule)
		}
		text := shadowingTestMeshYAML +
			policy("narrow", "shop", c.narrow, "from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]") +
			policy("wide", c.namespace, c.wide, "from: [{source: {namespaces: [web]}}]")
		set, err := manifest.Read([]manifest.SourceFile{{Name: "in.yaml", Data: []byte(text)}}, manifest.Options{})
		testutil.NoError(t, err)
		shadowed := slices.ContainsFunc(lint.Check(set, lint.Options{}), func(f lint.Finding) bool {
			return f.RuleID == "shadowed-rule" && f.Object == "AuthorizationPolicy shop/narrow"
		})
		if shadowed != c.shadowed {
			t.Errorf("%q beside %q of namespace %s: shadowed %v, want %v", c.narrow, c.wide, c.namespace,
				shadowed, c.shadowed)
		}
	}
}
