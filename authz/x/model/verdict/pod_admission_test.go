package verdict

import (
	"fmt"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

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
		want          Severity
	}{
		{"ALLOW", "10.1.0.7", None},
		{"ALLOW", "10.2.0.7", Failure},
		{"DENY", "10.1.0.7", Failure},
		{"DENY", "10.2.0.7", None},
		{"DENY", "", Warning},
	} {
		set, err := manifest.Read([]manifest.SourceFile{{Name: "m.yaml", Data: fmt.Appendf(nil, mesh, c.action, c.podIP)}}, manifest.Options{})
		testutil.NoError(t, err)
		a, err := FindAdmission(set, istio.Object{Kind: "Service", Namespace: "shop", Name: "cart"})
		testutil.NoError(t, err)
		if got := a.Severity(); got != c.want {
			t.Errorf("%s with the pod at %q: got %v, want %v", c.action, c.podIP, got, c.want)
		}
	}
}
