//go:build prometheus

package generated

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestLeastPrivilegeGuide follows the guide with the metrics of real requests. At
// the end, only the observed callers may get into any Service or pod.
func TestLeastPrivilegeGuide(t *testing.T) {
	const (
		ingress     = "Gateway/shop/ingress"
		idleService = "Service/shop/idle"
		idlePod     = "Deployment/shop/idle"
		blocked     = "Deployment/web/blocked"
	)
	g := readGuide(t, "least-privilege")
	prometheus := startPrometheus(t)
	m := withAll(shop(join(ambient, useWaypoint), "shop"), newWaypoint("service"),
		newDeployment("shop/idle", "app: idle"), newService("shop/idle", "app: idle"),
		newDeployment("web/blocked", "app: blocked"))
	// Someone outside the namespace calls the ingress gateway itself.
	visitor := get(plainStranger, ingress)
	admitted := append(calls([]string{frontClient}, cartService), get(ingress, cartService))
	unobserved := slices.Concat(
		calls(append(strangers, blocked), append(waysIn, idleService, idlePod)...),
		calls([]string{frontClient}, secondService, cartPod, idleService, idlePod))
	expect(t, "without policies", m, slices.Concat(admitted, unobserved, []Request{visitor}), nil)

	t.Chdir(t.TempDir())
	testutil.NoError(t, os.Mkdir("mesh", 0o750))
	testutil.NoError(t, os.Mkdir("policies", 0o750))
	testutil.WriteFile(t, "mesh/shop.yaml", m.YAML())
	run := func(name string, flags []string, wantCode int, texts ...string) string {
		t.Helper()
		out, code := g.run(t, name, flags...)
		if code != wantCode {
			t.Fatalf("%s exited with %d, want %d:\n%s", name, code, wantCode, out)
		}
		for _, text := range texts {
			if !strings.Contains(out, text) {
				t.Errorf("the output of %s lacks %q:\n%s", name, text, out)
			}
		}
		return out
	}
	metricsOf := func(m Mesh, requests ...Request) []string {
		_, metrics := measure(t, m, requests)
		return metrics.store(t, prometheus)
	}
	readyFlags := func(m Mesh, requests ...Request) []string {
		return append(metricsOf(m, requests...), "--stable-for", "10m")
	}

	// A policy that is not in the input denies all calls of one client.
	block := NewObject("AuthorizationPolicy", "shop/block", "", "targetRefs: [{kind: Service, name: cart}], action: DENY, "+
		"rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/blocked]}}]}]")
	run("observe", metricsOf(m.With(block), append(calls([]string{blocked}, cartService), admitted...)...), 0)
	suggestion := run("suggest", nil, 0, secondService+" gets no policy", idleService+" gets no policy")
	m = withAll(m, parseObjects(t, suggestion)...)
	expect(t, "in the first dry run", m, slices.Concat(admitted, unobserved, []Request{visitor}), nil)
	run("ready", readyFlags(m, admitted...), 0, cartService+" (callers seen: 2)", secondService+" (callers seen: 1; open to every client)",
		secondService+" stays open", idleService+" stays open")

	testutil.WriteFile(t, "policies/shop.yaml", enforce(parseObjects(t, suggestion)).YAML())
	m = enforce(m)
	stillOpen := calls([]string{ambientStranger}, secondService, idleService, idlePod)
	expect(t, "with only the generated policies", m, slices.Concat(admitted, stillOpen), calls(strangers, cartService, cartPod))

	rest := g.objects(t, "AuthorizationPolicy/shop/allow-nothing-at-waypoint", "AuthorizationPolicy/shop/allow-nothing-at-pods",
		"AuthorizationPolicy/shop/public-ingress")
	testutil.WriteFile(t, "policies/allow-nothing.yaml", rest.YAML())
	m = withAll(m, rest...)
	expect(t, "in the last dry run", m, slices.Concat(admitted, stillOpen, []Request{visitor}), nil)
	out := run("ready", readyFlags(m, admitted...), 2, "READY        "+cartService+" (",
		"CANNOT TELL  "+secondService, "CANNOT TELL  "+idleService, "CANNOT TELL  "+ingress)
	if strings.Count(out, "CANNOT TELL") != 3 || strings.Contains(out, "NOT YET") || strings.Contains(out, "open to every client") {
		t.Errorf("ready reports more than the unused Services and the gateway:\n%s", out)
	}
	// The dry run finds a caller that comes after the policies were generated.
	run("ready", readyFlags(m, append(admitted, get(frontClient, secondService))...), 2, "NOT YET      "+secondService)

	m = enforce(m)
	expect(t, "at the end", m, append(admitted, visitor), unobserved)
	expect(t, "without the gateway's policy", m.Without("AuthorizationPolicy/shop/public-ingress"), nil, []Request{visitor})
}
