package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestRuleOnPodAddressHidesNoLockout(t *testing.T) {
	const (
		oldWaypoint = `["cluster.local/ns/shop/sa/waypoint"]`
		inBlock     = `"when":[{"key":"destination.ip","values":["10.1.0.0/16"]}]`
		onlyOld     = `"from":[{"source":{"principals":` + oldWaypoint + `}}],`
		allButOld   = `"from":[{"source":{"notPrincipals":` + oldWaypoint + `}}],`
	)
	for _, c := range []struct {
		name, app, action, rule string
		wantUnsafe              bool
	}{
		{"allows only the old waypoint", "cart", "ALLOW", onlyOld + inBlock, true},
		{"denies all but the old waypoint", "cart", "DENY", allButOld + inBlock, true},
		{"denies everybody at some addresses", "cart", "DENY", inBlock, false},
		{"allows everybody at some addresses", "cart", "ALLOW", inBlock, false},
		{"selects other pods", "other", "ALLOW", onlyOld + inBlock, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			policy := `{"kind":"AuthorizationPolicy","apiVersion":"security.istio.io/v1",` +
				`"metadata":{"name":"pods","namespace":"shop"},"spec":{"selector":{"matchLabels":{"app":"` + c.app +
				`"}},"action":"` + c.action + `","rules":[{` + c.rule + `}]}}`
			sn := shopNamespaceState(t, "waypoint", policy)
			steps, _, err := Apply(sn,
				DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100})
			testutil.NoError(t, err)
			unsafe := strings.Join(sn.Effects(nil, "cart-waypoint", steps).Unsafe, "\n")
			if (unsafe != "") != c.wantUnsafe {
				t.Errorf("got the unsafe changes %q, want some = %t", unsafe, c.wantUnsafe)
			}
		})
	}
}

func TestAdmissionUsesPodAddress(t *testing.T) {
	const mesh = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint, namespace: shop}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop}, spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: pods, namespace: shop}
spec: {selector: {matchLabels: {app: cart}}, action: %s, rules: [{when: [{key: destination.ip, values: [10.1.0.0/16]}]}]}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}}, spec: {}, status: {podIP: "%s"}}
`
	for _, c := range []struct {
		action, podIP string
		want          CheckResult
	}{
		{"ALLOW", "10.1.0.7", Passed},
		{"ALLOW", "10.2.0.7", Failed},
		{"DENY", "10.1.0.7", Failed},
		{"DENY", "10.2.0.7", Passed},
		{"DENY", "", Warning},
	} {
		set, err := manifest.Read([]manifest.SourceFile{{Name: "m.yaml", Data: fmt.Appendf(nil, mesh, c.action, c.podIP)}}, manifest.Options{})
		testutil.NoError(t, err)
		a, err := findAdmission(set, istio.Object{Kind: "Service", Namespace: "shop", Name: "cart"})
		testutil.NoError(t, err)
		if got := a.result(); got != c.want {
			t.Errorf("%s with the pod at %q: got %v, want %v", c.action, c.podIP, got, c.want)
		}
	}
}
