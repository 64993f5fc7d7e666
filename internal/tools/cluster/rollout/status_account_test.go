package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestDestinationIsUnreachable(t *testing.T) {
	const withWaypoint = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart}, spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, labels: {app: cart}}, spec: {}}
`
	const lock = "rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]"
	direct := strings.Replace(withWaypoint, "use-waypoint: waypoint", "use-waypoint: none", 1)
	twoPorts := strings.Replace(direct, "port: 80}", "port: 80}, {name: tcp, port: 90}", 1)
	for _, c := range []struct {
		name, mesh string
		policies   []string
		want       bool
	}{
		{name: "no policy", mesh: direct},
		{name: "pods require a waypoint that is not used", mesh: direct, policies: []string{lock}, want: true},
		{name: "pods require their waypoint", mesh: withWaypoint, policies: []string{lock}},
		{name: "the waypoint denies", mesh: withWaypoint, policies: []string{"targetRefs: [{SERVICE: cart}]"}},
		{name: "one port is open", mesh: twoPorts, policies: []string{lock, `rules: [{to: [{operation: {ports: ["90"]}}]}]`}},
	} {
		input := c.mesh
		for i, spec := range c.policies {
			input += fmt.Sprintf("\n---\n{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p%d}, spec: {%s}}",
				i, abbreviations.Replace(spec))
		}
		file := manifest.SourceFile{Name: "mesh.yaml", Data: []byte(input)}
		set, err := manifest.Read([]manifest.SourceFile{file}, manifest.Options{Namespace: "shop"})
		testutil.NoError(t, err)

		cart := istio.Object{Kind: "Service", Namespace: "shop", Name: "cart"}
		if got := isUnreachable(set, cart); got != c.want {
			t.Errorf("%s: isUnreachable() = %t, want %t", c.name, got, c.want)
		}
	}
}
