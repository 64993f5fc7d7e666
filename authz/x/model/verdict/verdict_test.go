package verdict

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// In shopMesh, cart uses the waypoint, and nothing uses Gateway second.
const shopMesh = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: second}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart}, spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, labels: {app: cart}}, spec: {}}
---
{apiVersion: v1, kind: Pod, metadata: {name: job, labels: {app: job}}, spec: {}}
`

// readPolicies returns mesh with a policy for each of the specs. In those, GATEWAY and
// SERVICE stand for the start of a targetRef.
func readPolicies(mesh string, specs ...string) *manifest.Set {
	abbreviations := strings.NewReplacer(
		"GATEWAY", "group: gateway.networking.k8s.io, kind: Gateway, name",
		"SERVICE", `group: "", kind: Service, name`,
	)
	for i, spec := range specs {
		mesh += fmt.Sprintf("\n---\n{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p%d}, spec: {%s}}",
			i, abbreviations.Replace(spec))
	}
	file := manifest.SourceFile{Name: "mesh.yaml", Data: []byte(mesh)}
	return testutil.Must(manifest.Read([]manifest.SourceFile{file}, manifest.Options{Namespace: "shop"}))
}

func TestJudge(t *testing.T) {
	const (
		cart     = "selector: {matchLabels: {app: cart}}, "
		job      = "selector: {matchLabels: {app: job}}, "
		fromWeb  = "rules: [{from: [{source: {namespaces: [web]}}]}]"
		waypoint = "cluster.local/ns/shop/sa/waypoint"
		hidden   = findingid.SeesWaypointIdentity
	)
	deny := func(rule string) string { return cart + "action: DENY, rules: [{" + rule + "}]" }
	source := func(fields string) string { return deny("from: [{source: {" + fields + "}}]") }
	const sharedListener = "listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {from: All}}}], "
	forPods := []string{"{name: waypoint}", "{name: waypoint, labels: {istio.io/waypoint-for: all}}"}
	shared := []string{
		"use-waypoint: waypoint", "use-waypoint: waypoint, istio.io/use-waypoint-namespace: infra",
		"{name: waypoint}, spec: {", "{name: waypoint, namespace: infra}, spec: {" + sharedListener,
	}
	type list = []string
	for _, c := range []struct {
		name             string
		replace          list // in shopMesh
		policies         list // the first is judged
		failure, warning string
	}{
		{name: "Service", policies: list{"targetRefs: [{SERVICE: cart}], " + fromWeb}},
		{name: "missing Service", policies: list{"targetRefs: [{SERVICE: crat}]"}, failure: findingid.TargetMissing},
		{name: "unused Gateway", policies: list{"targetRefs: [{GATEWAY: second}]"}, failure: findingid.WaypointUnused},
		{name: "no pods", policies: list{"selector: {matchLabels: {app: report}}"}, warning: findingid.SelectsNothing},
		{name: "unused Gateway beside a used one", policies: list{"targetRefs: [{GATEWAY: second}, {GATEWAY: waypoint}]"}},
		{name: "pods deny the waypoint", policies: list{cart + fromWeb}, failure: findingid.WaypointDenied},
		{name: "another policy admits the waypoint", policies: list{cart + fromWeb, cart + "rules: [{from: [{source: {principals: [" + waypoint + "]}}]}]"}},
		{name: "pods without a waypoint", policies: list{job + fromWeb, cart + fromWeb}},
		{name: "hidden namespace", policies: list{source("namespaces: [web]")}, failure: hidden},
		{name: "another waypoint", policies: list{source("principals: [cluster.local/ns/shop/sa/second]")}},
		{name: "hidden account", policies: list{source("serviceAccounts: [web/a]")}, failure: hidden},
		{name: "hidden in a condition", policies: list{deny("when: [{key: source.namespace, values: [web]}]")}, failure: hidden},
		{name: "hidden from a pod", replace: forPods, policies: list{job + "action: DENY, " + fromWeb}, failure: hidden},
		{name: "pod without a waypoint", policies: list{job + "action: DENY, " + fromWeb}},
		{name: "copy at the waypoint", policies: list{source("namespaces: [web]"), "targetRefs: [{SERVICE: cart}], action: DENY, " + fromWeb}},
		{name: "another port", policies: list{deny(`from: [{source: {namespaces: [web]}}], to: [{operation: {ports: ["9"]}}]`)}},
		{name: "exception for the waypoint", policies: list{source("notPrincipals: [" + waypoint + "]")}},
		{name: "exception for its account", policies: list{source("notServiceAccounts: [shop/waypoint]")}},
		{name: "exception in a condition", policies: list{deny("when: [{key: source.principal, notValues: [" + waypoint + "]}]")}},
		{
			name:     "exception within the mesh's trust domain",
			policies: list{source("trustDomains: [cluster.local], notPrincipals: [" + waypoint + "]")},
			warning:  findingid.TrustDomainsAtZtunnel,
		},
		{
			name:     "hidden trust domain",
			policies: list{source("trustDomains: [other.example], notPrincipals: [" + waypoint + "]")},
			failure:  hidden,
			warning:  findingid.TrustDomainsAtZtunnel,
		},
		{
			name:     "hidden by an excluded trust domain",
			policies: list{source("notTrustDomains: [cluster.local], notPrincipals: [" + waypoint + "]")},
			failure:  hidden,
			warning:  findingid.TrustDomainsAtZtunnel,
		},
		{name: "exception for the neighbors", policies: list{source("notNamespaces: [shop]")}, failure: hidden},
		{name: "exception for a shared waypoint", replace: shared, policies: list{source("notNamespaces: [infra]")}},
		{name: "hidden by a shared waypoint", replace: shared, policies: list{source("namespaces: [web]")}, failure: hidden},
	} {
		set := readPolicies(strings.NewReplacer(c.replace...).Replace(shopMesh), c.policies...)
		p := &set.Policy("shop", "p0").Policy
		set.Mesh.Policies = set.IstioPolicies()
		v, err := Judge(set, p, set.Mesh.WhoEnforces(p))
		testutil.NoError(t, err)
		ids := func(pitfalls []istio.Pitfall) (all string) {
			for _, pitfall := range pitfalls {
				all += pitfall.ID
			}
			return all
		}
		if ids(v.Failures) != c.failure || ids(v.Warnings) != c.warning {
			t.Errorf("%s: got %+v, want the failure %q and the warning %q", c.name, v, c.failure, c.warning)
		}
	}
}
