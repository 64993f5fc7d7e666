package proxypath

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

const shopMesh = `
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: NAMESPACE}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: own, namespace: shop, labels: {istio.io/waypoint-for: FOR}}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop, labels: {istio.io/use-waypoint: CART}}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: cart, namespace: shop, labels: {app: cart}}
spec: {containers: [{name: cart}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: service, namespace: shop}
spec: {targetRefs: [{kind: Service, group: "", name: cart}], rules: [{}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: gateway, namespace: shop}
spec: {targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}], rules: [{}]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: tokens, namespace: shop}
spec: {targetRefs: [{kind: Service, group: "", name: cart}], jwtRules: [{issuer: a}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: pods, namespace: shop}
spec: {selector: {matchLabels: {app: cart}}, rules: [{from: [{source: {namespaces: [shop]}}]}]}
`

// TestPoliciesNoLongerEnforcedAfterChangeAreReported verifies that a change of
// labels or Gateways reports the policies that stop being enforced, but not
// those that were never enforced.
func TestPoliciesNoLongerEnforcedAfterChangeAreReported(t *testing.T) {
	read := func(namespace, cart, traffic string, without ...string) *manifest.Set {
		t.Helper()
		text := strings.NewReplacer("NAMESPACE", namespace, "CART", cart, "FOR", traffic).Replace(shopMesh)
		documents := slices.DeleteFunc(strings.Split(text, "---\n"), func(d string) bool {
			return slices.ContainsFunc(without, func(w string) bool { return strings.Contains(d, w) })
		})
		set, err := manifest.Read([]manifest.SourceFile{
			{Name: "mesh.yaml", Data: []byte(strings.Join(documents, "---\n"))},
		}, manifest.Options{})
		if err != nil {
			t.Fatal(err)
		}
		set.Mesh.Partial = false
		return set
	}
	const ofService = "AuthorizationPolicy shop/service for Service shop/cart, RequestAuthentication shop/tokens " +
		"for Service shop/cart"
	const all = "AuthorizationPolicy shop/gateway for Service shop/cart, " + ofService
	start := read("waypoint", "waypoint", "service")
	for name, c := range map[string]struct {
		before, after *manifest.Set
		want          string
	}{
		"nothing changes":                      {start, start, ""},
		"the Service opts out":                 {start, read("waypoint", "none", "service"), all},
		"it names a Gateway that is not there": {start, read("waypoint", "gone", "service"), all},
		"it goes to its own": {
			start, read("waypoint", "own", "service"), "AuthorizationPolicy shop/gateway for Service shop/cart",
		},
		"its own takes no services": {start, read("waypoint", "own", "workload"), all},
		"its Gateway is taken away": {
			start, read("waypoint", "waypoint", "service", "name: waypoint, namespace: shop}\nspec: {gatewayClassName"),
			all,
		},
		"nobody enforced them before": {read("none", "none", "service"), read("none", "none", "service"), ""},
	} {
		lost, err := FindPoliciesNoLongerEnforced(c.before, c.after)
		var got []string
		for _, l := range lost {
			got = append(got, fmt.Sprint(l))
		}
		slices.Sort(got)
		if text := strings.Join(got, ", "); err != nil || text != c.want {
			t.Errorf("%s: %v\n got %s\nwant %s", name, err, text, c.want)
		}
	}
}
