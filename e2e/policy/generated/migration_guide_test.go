package generated

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestMigrationGuide migrates the guide's policy, and runs the steps that the
// command prints. After each, the same clients must be allowed and denied. At
// the end, Prometheus must reach the metrics port.
func TestMigrationGuide(t *testing.T) {
	const (
		ingress   = "Gateway/web/ingress"
		fromFront = "from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]"
	)
	g := readGuide(t, "migrate-sidecar-policies")
	metricsPolicy := readGuide(t, "security").objects(t, "AuthorizationPolicy/shop/cart-metrics")[0]
	m := withAll(shop(injection, "web"), g.objects(t, "AuthorizationPolicy/shop/read")...)
	m = m.With(NewObject("AuthorizationPolicy", "shop/other-ports", "", "selector: {matchLabels: {app: cart}}, rules: ["+
		`{`+fromFront+`, to: [{operation: {ports: ["9091"], paths: [/shop.Cart/Get]}}]}, `+
		`{`+fromFront+`, to: [{operation: {ports: ["5432"]}}]}]`))
	admitted := append(calls([]string{frontClient}, cartService, secondService), get(ingress, cartService))
	denied := calls(strangers, waysIn...)
	for _, r := range append(calls([]string{frontClient}, waysIn...), get(ingress, cartService)) {
		if !r.TCP {
			r.Method = http.MethodPost
			r.Path = "/shop.Cart/Empty"
			denied = append(denied, r)
		}
	}
	expect(t, "with sidecars", m, admitted, denied)

	t.Chdir(t.TempDir())
	testutil.NoError(t, os.Mkdir("mesh", 0o750))
	testutil.WriteFile(t, "mesh/cart.yaml", m.YAML())
	out, _ := g.run(t, "migrate")
	_, steps, ok := strings.Cut(out, "Run these steps in order:\n")
	if !ok {
		t.Fatalf("migrate printed no steps:\n%s", out)
	}
	for line := range strings.Lines(steps) {
		command := strings.TrimSpace(line)
		if !strings.HasPrefix(command, "kubectl ") {
			continue
		}
		before := m.YAML()
		m = kubectl(t, m, command)
		if strings.HasSuffix(command, "2-ztunnel.yaml") {
			m = m.With(metricsPolicy)
		}
		if m.YAML() != before {
			expect(t, "after "+command, m, admitted, denied)
		}
	}
	if m.Find("AuthorizationPolicy/shop/read") != nil || m.Find("Gateway/shop/waypoint") == nil {
		t.Errorf("the steps did not replace the policy with a waypoint:\n%s", out)
	}
	expect(t, "at the end", m, []Request{scrapeOfCart()}, nil)
	expect(t, "without the policy for metrics", m.Without(metricsPolicy.ID()), nil, []Request{scrapeOfCart()})
	expectOpen(t, "at the end", m)
	g.expectCleanLint(t, "at the end", m)
}
