//go:build envoy

package fake

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/internal/conformance"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const conformanceMeshConfig = `
pathNormalization: {normalization: DECODE_AND_MERGE_SLASHES}
extensionProviders:
- {name: grpc, envoyExtAuthzGrpc: {service: authz.default.svc.cluster.local, port: 9000, timeout: 2s, failOpen: true}}
- name: http
  envoyExtAuthzHttp:
    service: default/authz.default.svc.cluster.local
    port: 8000
    pathPrefix: /check
    statusOnError: "503"
    includeRequestHeadersInCheck: [cookie, "x-*"]
    includeAdditionalHeadersInCheck: {x-b: b, x-a: a}
    includeRequestBodyInCheck: {maxRequestBytes: 1024}
    headersToUpstreamOnAllow: [x-user]
    headersToDownstreamOnDeny: [location]
`

// oldSourceIPPolicy has a policy on the source IP, and an EnvoyFilter that gives it
// the translation of Istio before 1.30.8 and 1.31.4.
const oldSourceIPPolicy = `
apiVersion: v1
kind: Service
metadata: {name: old}
spec: {clusterIP: 10.96.1.4, ports: [{name: http, port: 80}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: old}
spec:
  targetRefs: [{group: "", kind: Service, name: old}]
  action: DENY
  rules: [{from: [{source: {ipBlocks: [10.244.1.1]}}]}]
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: old}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  configPatches:
  - applyTo: HTTP_FILTER
    match:
      listener:
        filterChain:
          name: inbound-vip|80|http|old.default.svc.cluster.local
          filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: envoy.filters.http.rbac}}
    patch:
      operation: REPLACE
      value:
        name: envoy.filters.http.rbac
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC
          rules:
            action: DENY
            policies:
              ns[default]-policy[old]-rule[0]:
                permissions: [{any: true}]
                principals: [{direct_remote_ip: {address_prefix: 10.244.1.1, prefix_len: 32}}]
`

// TestConformanceOfCorrectNamespace verifies that the settings from a real istiod
// raise no false alarm on either proxy.
func TestConformanceOfCorrectNamespace(t *testing.T) {
	checkCorrectNamespace(t)
	if isTestingRealEnvoy() {
		return
	}
	_, err := envoy.Binary(t.Context()) // download while the network is available
	testutil.NoError(t, err)
	if out, err := commandOnEnvoy(t, "-test.run=^"+t.Name()+"$").CombinedOutput(); err != nil {
		t.Errorf("on Envoy: %v\n%s", err, out)
	}
}

func checkCorrectNamespace(t *testing.T) {
	keys := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys":[{"kty":"oct","alg":"HS256","k":%q}]}`, strings.Repeat("Q", 43))
	}))
	defer keys.Close()
	objects := strings.ReplaceAll(testutil.ReadFile(t, "testdata/conformance-namespace.yaml"), "$JWKS_URI", keys.URL)
	objects += "---" + oldSourceIPPolicy
	m := Start(t, Options{Manifests: objects, MeshConfig: conformanceMeshConfig})
	set, err := manifest.Read([]manifest.SourceFile{
		{Name: "base.yaml", Data: []byte(baseManifests)},
		{Name: "namespace.yaml", Data: []byte(objects)},
		{Name: "mesh.yaml", Data: []byte(conformanceMeshConfig)},
	}, manifest.Options{Namespace: "default"})
	testutil.NoError(t, err)
	options := conformance.RuleOptions{Options: conformance.Options{Gateway: "default/waypoint"}}
	dumps := []conformance.DumpSource{conformance.AdminDump(adminAddress(t, m))}
	rules, err := conformance.CheckRules(t.Context(), set, options, dumps)
	testutil.NoError(t, err)

	want := map[string]conformance.PolicyStatus{
		"default/login":         conformance.PolicyAttached,
		"default/users":         conformance.PolicyAttached,
		"default/ask-grpc":      conformance.PolicyAttached,
		"default/ask-http":      conformance.PolicyAttached,
		"default/trial":         conformance.PolicyDryRun,
		"default/only-waypoint": conformance.PolicyElsewhere,
		"default/billing":       conformance.PolicyElsewhere,
		"default/old":           conformance.PolicyAttached,
	}
	if m.envoy != nil {
		want["default/old"] = conformance.PolicyNotEnforced
	}
	policies := conformance.CheckPolicies(set, options, rules)
	got := map[string]conformance.PolicyStatus{}
	for _, p := range policies {
		got[p.Name] = p.Status
	}
	if !maps.Equal(got, want) {
		t.Errorf("got the policies %+v, want %v", policies, want)
	}
	for _, r := range rules {
		ignoresSourceIP := m.envoy != nil && r.Service == "Service/default/old"
		if isProved := r.Status == conformance.RulesProved && r.OtherRules == nil; isProved == ignoresSourceIP {
			t.Errorf("got %+v, want a proof: %t", r, !ignoresSourceIP)
		}
	}
}
