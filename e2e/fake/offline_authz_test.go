package fake

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"istio.io/istio/pkg/util/sets"
	"istio.io/istio/pkg/workloadapi/security"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/meshgen"
)

// TestOfflineAuthzDecisionsAgreeWithRunningMesh verifies that the offline
// policy evaluator in package proxypath agrees with a running mesh. The
// prediction for the waypoint is compared with the responses of a waypoint that
// a real istiod has configured. The prediction for the destination's ztunnel is
// compared with the rules that istiod sends to ztunnel.
//
// Each Service gets generated policies that target either the Service or its
// pods. In addition, fixed policies target the waypoint, all waypoints, and all
// pods in the namespace.
func TestOfflineAuthzDecisionsAgreeWithRunningMesh(t *testing.T) {
	t.Parallel()
	const services = 24
	text := proxyPathTestManifests(services)
	m := Start(t, Options{Manifests: text})
	set, err := manifest.Read([]manifest.SourceFile{
		{Name: "mesh.yaml", Data: []byte(baseManifests + "\n---\n" + text)},
	},
		manifest.Options{})
	testutil.NoError(t, err)
	judge := proxypath.Evaluator{Manifests: set, Normalization: pathnorm.Base}
	decisionCounts := map[string]int{}
	for i := range services {
		attached := m.ztunnelPolicies(proxyPathTestPodIP(i))
		for _, client := range []string{"sleep", "curl", "sleep.other"} {
			pod := m.ClientPod(client)
			for _, request := range []string{"GET /a", "POST /a", "GET /b", "POST /b", "GET /secret", "GET /class"} {
				method, path, _ := strings.Cut(request, " ")
				q := query.Query{
					ClientIdentity: "cluster.local/ns/" + pod.Namespace + "/sa/" + pod.ServiceAccount,
					Method:         method,
					Path:           path,
					Host:           fmt.Sprintf("way-%d", i),
					Port:           80,
					SourceIP:       netip.MustParseAddr(pod.IP),
				}
				result, err := judge.Evaluate(proxypath.Options{
					TargetOptions: manifest.TargetOptions{TargetName: fmt.Sprintf("Service/default/way-%d", i)},
				}, &q)
				testutil.NoError(t, err)
				if len(result.Results) != 1 {
					t.Fatalf("Evaluate() found %d paths, want 1: %v",
						len(result.Results), result.DescribeOutcomes())
				}
				status, reached := 200, true // reached is ztunnel's decision
				for k := range result.Results[0] {
					r := &result.Results[0][k]
					word := fmt.Sprint(r.Enforcer, " ", r.Decision())
					decisionCounts[word]++
					switch {
					case r.Enforcer == istio.ByWaypoint && r.Decision() == proxypath.Deny:
						status = 403
					case r.Enforcer == istio.ByZtunnel:
						reached = r.Decision() != proxypath.Deny
					}
				}
				m.RunFixtureLine(t, fmt.Sprintf("await %s way-%d:80%s from=%s => %d", method, i, path, client, status))
				connection := query.Query{
					IsTCPConnection: true,
					ClientIdentity:  "cluster.local/ns/default/sa/waypoint",
					SourceIP:        netip.MustParseAddr(waypointIP),
					DestinationIP:   proxyPathTestPodIP(i),
					Port:            8080,
				}
				if got := ztunnelAllows(attached, &connection); got != reached {
					t.Errorf("way-%d: ztunnel allows the waypoint = %v, but the library predicts %v\npolicies: %v",
						i, got, reached, attached)
				}
			}
		}
	}
	for _, word := range []string{"waypoint ALLOW", "waypoint DENY", "ztunnel ALLOW", "ztunnel DENY"} {
		if decisionCounts[word] < 15 {
			t.Errorf("decision counts = %v, want at least 15 of each", decisionCounts)
		}
	}
}

func proxyPathTestPodIP(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 3, byte(i + 1)}) }

func proxyPathTestManifests(services int) string {
	r := rand.New(rand.NewPCG(5, 6))
	var b strings.Builder
	b.WriteString(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-secrets}
spec:
  action: DENY
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  rules: [{to: [{operation: {paths: ["/secret*"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-classes, namespace: istio-system}
spec:
  action: DENY
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]
  rules: [{to: [{operation: {paths: ["/class*"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: not-straight}
spec:
  action: DENY
  rules: [{from: [{source: {namespaces: [other]}}]}]
`)
	here := strings.NewReplacer("ns/web/sa/front", "ns/default/sa/curl", "[web]", "[other]", "web/front", "other/sleep",
		"ns/shop/", "ns/default/")
	for i := range services {
		fmt.Fprintf(&b, `---
apiVersion: v1
kind: Service
metadata: {name: way-%[1]d}
spec: {clusterIP: 10.97.0.%[2]d, selector: {app: way-%[1]d}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: way-%[1]d, labels: {app: way-%[1]d}, annotations: {ambient.istio.io/redirection: enabled}}
spec: {serviceAccountName: way, containers: [{name: app, image: echo, ports: [{containerPort: 8080}]}]}
status: {podIP: %[3]s}
`, i, i+1, proxyPathTestPodIP(i))
		for k := range 1 + r.IntN(3) {
			scope, rules := fmt.Sprintf(`targetRefs: [{kind: Service, group: "", name: way-%d}]`, i),
				meshgen.RandomRules(r)
			if r.IntN(5) < 2 {
				scope = fmt.Sprintf("selector: {matchLabels: {app: way-%d}}", i)
				for strings.Contains(rules, "ipBlocks") { // manifests lack the waypoint's address
					rules = meshgen.RandomRules(r)
				}
			}
			action := []string{"ALLOW", "ALLOW", "DENY"}[r.IntN(3)]
			if rules == "" {
				action = "ALLOW" // istiod rejects a DENY without rules
			}
			fmt.Fprintf(&b,
				"---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: "+
					"way-%d-%d}\nspec:\n  action: %s\n  %s\n  %s\n", i, k, action, scope, here.Replace(rules))
		}
	}
	return b.String()
}

// ztunnelPolicies returns the policies that istiod configures ztunnel to
// enforce for the pod with the given address.
func (m *Mesh) ztunnelPolicies(pod netip.Addr) []*security.Authorization {
	env := m.Istiod.discoveryServer.Env()
	found, _ := env.AddressInformation(sets.New("/" + pod.String()))
	if len(found) != 1 || found[0].GetWorkload() == nil {
		m.T.Fatalf("istiod has no workload %v: %v", pod, found)
	}
	names := found[0].GetWorkload().GetAuthorizationPolicies()
	var out []*security.Authorization
	for _, p := range env.Policies(nil) {
		a := p.Authorization
		if a.GetScope() != security.Scope_WORKLOAD_SELECTOR ||
			slices.Contains(names, a.GetNamespace()+"/"+a.GetName()) {
			out = append(out, a)
		}
	}
	return out
}

// ztunnelAllows reports whether ztunnel would allow q (see assert_rbac in its
// src/state.rs). A matching DENY policy denies the connection. If there are any
// ALLOW policies, one of them must match.
func ztunnelAllows(policies []*security.Authorization, q *query.Query) bool {
	allows, allowed := false, false
	for _, a := range policies {
		matches := ztunnelMatches(a, q)
		switch {
		case a.GetAction() == security.Action_DENY && matches:
			return false
		case a.GetAction() == security.Action_ALLOW:
			allows = true
			allowed = allowed || matches
		}
	}
	return !allows || allowed
}
