package authzcmd

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

const namedTargetsYAML = `---
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint, namespace: shop}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop},
  spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart-1, namespace: shop, labels: {app: cart}}, spec: {containers: [{name: app}]}}
---
{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: pay, namespace: shop},
  spec: {hosts: [api.pay.example], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: none, namespace: shop},
  spec: {targetRefs: [{kind: Service, name: cart}, {group: networking.istio.io, kind: ServiceEntry, name: pay}]}}
`

func TestAllNamesOfATargetGiveOneResult(t *testing.T) {
	prometheus := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"status":"success","data":{"resultType":"matrix","result":[]}}`)
	}))
	defer prometheus.Close()
	const ztunnel = `{"scope":"access","message":"connection complete","direction":"inbound","src.addr":"10.0.0.1:1",` +
		`"src.identity":"spiffe://cluster.local/ns/web/sa/front","dst.hbone_addr":"10.0.0.2:8080",`
	log := tempFile(t, "access.log", ztunnel+`"dst.service":"cart.shop.svc.cluster.local"}
`+ztunnel+`"dst.workload":"cart-1","dst.namespace":"shop"}
{"method":"GET","path":"/","upstream_cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"}
{"method":"GET","path":"/","upstream_cluster":"inbound-vip|80|http|api.pay.example"}
`)
	files := " -n shop -f " + tempFile(t, "mesh.yaml", namedTargetsYAML)
	for _, command := range []string{
		"ready --stable-for 1h --prometheus " + prometheus.URL + files,
		"replay " + log + files,
		"check --source web/front" + fakeKubectl(t, namedTargetsYAML),
	} {
		for target, names := range map[string][]string{
			"Service/shop/cart":     {"cart", "svc/cart", "shop/cart", "cart.shop", "cart.shop.svc.cluster.local:80"},
			"ServiceEntry/shop/pay": {"se/pay", "api.pay.example", "api.pay.example:80"},
		} {
			want, code := runAuthz(t, strings.Fields(command+" --for "+target)...)
			if strings.Contains(want, "Error:") {
				t.Fatalf("%s --for %s: %s", command, target, want)
			}
			for _, name := range names {
				// A note may repeat the name as it was given.
				got, gotCode := runAuthz(t, strings.Fields(command+" --for "+name)...)
				if gotCode != code || strings.ReplaceAll(got, "sent to "+name, "sent to "+target) != want {
					t.Errorf("%s --for %s: exit code %d and\n%s\nwant %d and\n%s", command, name, gotCode, got, code, want)
				}
			}
		}
	}
}

func TestDiffFindsItsTargetInTheGivenNamespace(t *testing.T) {
	before := tempFile(t, "before.yaml", namedTargetsYAML)
	after := tempFile(t, "after.yaml", strings.Replace(namedTargetsYAML, "{targetRefs:", "{rules: [{}], targetRefs:", 1))
	for name, want := range map[string]string{
		"svc/cart":        `"svc/cart"`,
		"svc/cart:80":     `"Service/shop/cart"`,
		"cart":            `"Service/shop/cart"`,
		"api.pay.example": `"ServiceEntry/shop/pay"`,
	} {
		expectAuthzOutput(t, exitDenied, want, "diff", before, after, "-n", "shop", "--for", name, "-o", "json")
	}
}
