package generated

import (
	"net/http"
	"slices"
	"testing"
)

// TestSecurityGuide requires a JWT and prevents waypoint bypass as the guide says.
// No HTTP request or gRPC call without a token may then reach the application, nor
// may a stranger's TCP connection, but Prometheus must still reach the metrics port.
func TestSecurityGuide(t *testing.T) {
	t.Parallel()
	const ingress = "Gateway/web/ingress"
	g := readGuide(t, "security")
	policies := g.objects(t, "RequestAuthentication/shop/login", "AuthorizationPolicy/shop/require-jwt",
		"AuthorizationPolicy/shop/cart-through-waypoint")
	// The issuer has no server here.
	rule := policies[0].Get("spec.jwtRules").([]any)[0].(map[string]any)
	delete(rule, "jwksUri")
	rule["jwks"] = jwks()
	withToken := func(requests []Request) (all []Request) {
		for _, r := range requests {
			r.Header = http.Header{"Authorization": {"Bearer " + token(rule["issuer"].(string), "ann", "shop")}}
			all = append(all, r)
		}
		return all
	}
	withoutTCP := func(requests []Request) []Request {
		return slices.DeleteFunc(requests, func(r Request) bool { return r.TCP })
	}

	m := shop(join(ambient, useWaypoint), "web").With(newWaypoint("service"))
	everything := append(calls(strangers, waysIn...), get(ingress, cartService))
	expect(t, "without policies", m, everything, nil)
	expectOpen(t, "without policies", m)
	expectOpen(t, "with only the pods' policy", m.With(policies[2]), "Service shop/cart", "Service shop/cart-v1")

	m = kubectl(t, withAll(m, policies...), g.command(t, "kubectl label service"))
	expect(t, "without the policy for metrics", m, nil, []Request{scrapeOfCart()})
	m = withAll(m, g.objects(t, "AuthorizationPolicy/shop/cart-metrics")...)
	admitted := withToken(append(calls([]string{frontClient}, cartService, secondService), get(ingress, cartService)))
	// As the guide says, the Services' TCP ports stay open to clients in the mesh
	// until a second rule closes them.
	toServices := calls([]string{ambientStranger}, cartService, secondService)
	toTCPPorts := slices.DeleteFunc(toServices, func(r Request) bool { return !r.TCP })
	expect(t, "without a rule for TCP", m, toTCPPorts, nil)
	expectOpen(t, "without a rule for TCP", m, "Service shop/cart", "Service shop/cart-v1")
	policies[1].Map("spec")["rules"] = append(policies[1].Get("spec.rules").([]any), map[string]any{
		"from": []any{Object{"source": Object{"notPrincipals": []any{"cluster.local/ns/web/sa/front"}}}},
		"to":   []any{Object{"operation": Object{"ports": []any{"5432"}}}},
	})
	m = m.With(policies[1])
	expect(t, "at the end", m, append(admitted, scrapeOfCart()), everything)
	expectOpen(t, "at the end", m)
	g.expectCleanLint(t, "at the end", m)

	// The guide's last paragraph on bypass is about a waypoint for pod IPs.
	m = m.With(newWaypoint("all"))
	toPods := withoutTCP(calls([]string{ambientStranger}, cartPod))
	expect(t, "with a waypoint for pod IPs", m, toPods, nil)
	expectOpen(t, "with a waypoint for pod IPs", m, "Workload shop/cart")
	for _, o := range policies[:2] {
		o = o.Clone()
		o.Map("spec")["targetRefs"] = []any{Object{"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "waypoint"}}
		if rules, ok := o.Get("spec.rules").([]any); ok {
			to := Object(rules[0].(map[string]any)["to"].([]any)[0].(map[string]any))
			to.Map("operation")["ports"] = append(to.Get("operation.ports").([]any), "8080", "9091")
		}
		m = m.With(o)
	}
	expect(t, "with policies on the Gateway", m, admitted, everything)
	expectOpen(t, "with policies on the Gateway", m)
	g.expectCleanLint(t, "with policies on the Gateway", m)
}
