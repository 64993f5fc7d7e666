package rollout

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

const (
	onlyGET  = `"rules":[{"to":[{"operation":{"methods":["GET"]}}]}]`
	denyPOST = `"action":"DENY","rules":[{"to":[{"operation":{"methods":["POST"]}}]}]`
)

// gatewayPolicy returns a policy that targets the given Gateways.
func gatewayPolicy(name, spec string, gateways ...string) string {
	const ref = `{"group":"gateway.networking.k8s.io","kind":"Gateway","name":"`
	return policyJSON(name, `"targetRefs":[`+ref+strings.Join(gateways, `"},`+ref)+`"}],`+spec)
}

// twoWaypoints returns a namespace that uses "waypoint" and also has "second".
// Its only Service is cart.
func twoWaypoints(t *testing.T, policies []string, edits ...edit) *Snapshot {
	t.Helper()
	text := `{"kind":"Namespace","apiVersion":"v1","metadata":{"name":"shop","labels":{"istio.io/dataplane-mode":"ambient","istio.io/use-waypoint":"waypoint"}}}
{"kind":"Service","apiVersion":"v1","metadata":{"name":"cart","namespace":"shop"},"spec":{"selector":{"app":"cart"},"ports":[{"name":"http","port":80}]}}
{"kind":"Pod","apiVersion":"v1","metadata":{"name":"cart-0","namespace":"shop","labels":{"app":"cart"}},"spec":{"serviceAccountName":"cart","containers":[{"name":"a"}]}}
`
	for _, name := range []string{"waypoint", "second"} {
		text += fmt.Sprintf(`{"kind":"Gateway","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":%q,"namespace":"shop"},"spec":{"gatewayClassName":"istio-waypoint"}}
{"kind":"Pod","apiVersion":"v1","metadata":{"name":"%[1]s-0","namespace":"shop","labels":{"gateway.networking.k8s.io/gateway-name":%[1]q,"istio.io/dataplane-mode":"none"}},"spec":{"serviceAccountName":%[1]q,"containers":[{"name":"a"}]},"status":{"conditions":[{"type":"Ready","status":"True"}]}}
`, name)
	}
	return parseState(t, strings.Join(append(applyEdits(t, text, edits), policies...), "\n"))
}

func TestStatusAgreesWithDecisions(t *testing.T) {
	canary := []edit{halfCanary}
	tcp := []edit{withSpec(cartService, "ports: [{name: tcp, port: 80}]")}
	both := []edit{withSpec(cartService, "ports: [{name: http, port: 80}, {name: tcp, port: 90}]")}
	old, second := gatewayPolicy("a", onlyGET, "waypoint"), gatewayPolicy("b", onlyGET, "second")
	deny := func(source string) string {
		return policyJSON("pods", `"action":"DENY","selector":{"matchLabels":{"app":"cart"}},"rules":[{"from":[{`+
			`"source":{`+source+`}}]}]`)
	}
	const web = `"principals":["cluster.local/ns/shop/sa/web"]`
	from := func(source string) string { return `"rules":[{"from":[{"source":{` + source + `}}]}]` }
	type list = []string
	outputs := golden.NewCases(t, "")
	for _, c := range []struct {
		name     string
		edits    []edit
		policies list
		failure  string // part of its message
		warns    bool
		clusters string // the replica's, if it lacks that of cart
	}{
		{
			name:     "canary, one policy for both",
			edits:    canary,
			policies: list{gatewayPolicy("a", onlyGET, "waypoint", "second")},
		},
		{name: "canary, a policy for each", edits: canary, policies: list{old, second}},
		{name: "canary, policy on the primary", edits: canary, policies: list{old}, failure: "decide differently"},
		{name: "canary, policy on the canary", edits: canary, policies: list{second}, failure: "decide differently"},
		{
			name:     "canary with an own primary",
			edits:    []edit{withLabels(cartService, "istio.io/use-waypoint: waypoint"), halfCanary},
			policies: list{second},
			failure:  "decide differently",
		},
		{name: "canary of the namespace", edits: []edit{withCanary(shopNamespace, "second", "50")}, policies: list{old}, failure: "decide differently"},
		{
			name:     "canary with the namespace's weight",
			policies: list{old},
			failure:  "decide differently",
			edits: []edit{withLabels(cartService, "istio.io/use-waypoint-canary: second"),
				withAnnotations(shopNamespace, "istio.io/use-waypoint-canary-weight: '5'")},
		},
		{
			name:     "canary that is not inherited",
			edits:    []edit{withCanary(shopNamespace, "second", "50"), withWaypoint(cartService, "waypoint")},
			policies: list{old},
		},
		{
			name:     "canary with an invalid weight",
			edits:    []edit{withCanary(cartService, "second", "150")},
			policies: list{old},
		},
		{
			name:     "canary that does not exist",
			edits:    []edit{withCanary(cartService, "gone", "50")},
			policies: list{old},
		},
		{
			name:     "canary that the pods deny",
			edits:    canary,
			policies: list{admit("ALLOW", "waypoint")},
			failure:  "decide differently",
		},
		{
			name:     "canary without configuration",
			edits:    canary,
			failure:  "is not in the configuration",
			clusters: `{"name":"outbound|80||cart.shop.svc.cluster.local"}`,
		},
		{
			name:    "canary without pods",
			edits:   []edit{halfCanary, {"Pod/second-0", "status: {conditions: [{type: Ready, status: 'False'}]}"}},
			failure: "has no ready pod",
		},

		{
			name:     "DENY left on the old waypoint",
			edits:    []edit{withWaypoint(cartService, "second")},
			policies: list{gatewayPolicy("a", denyPOST, "waypoint"), gatewayPolicy("b", from(web), "second")},
			failure:  "allows POST",
		},
		{
			name:     "copy left on the old waypoint",
			edits:    []edit{withWaypoint(cartService, "second")},
			policies: list{old, second},
			warns:    true,
		},

		{name: "ALLOW on methods, TCP port", edits: tcp, policies: list{old}, failure: "port 80 of"},
		{
			name:     "DENY on methods, TCP port",
			edits:    tcp,
			policies: list{gatewayPolicy("a", denyPOST, "waypoint")},
			failure:  "port 80 of",
		},
		{name: "ALLOW on methods, both kinds of port", edits: both, policies: list{old}, failure: "port 90 of"},
		{
			name:     "another rule opens the TCP port",
			edits:    both,
			policies: list{old, gatewayPolicy("b", from(web), "waypoint")},
		},
		{
			name:     "rule limited to the HTTP port",
			edits:    both,
			policies: list{strings.Replace(old, `"methods"`, `"ports":["80"],"methods"`, 1)},
		},
		{
			name:  "TCP port closed on purpose",
			edits: both,
			warns: true,
			policies: list{
				old, gatewayPolicy("b", `"action":"DENY","rules":[{"to":[{"operation":{"ports":["90"]}}]}]`, "waypoint"),
			},
		},

		{name: "pods deny a client", policies: list{old, deny(web)}, failure: "can still connect"},
		{
			name:     "pods deny other namespaces",
			policies: list{old, deny(`"notNamespaces":["shop"]`)},
			failure:  "can still connect",
		},
		{name: "the waypoint denies that client too",
			policies: list{deny(web), gatewayPolicy("a", `"action":"DENY",`+from(web), "waypoint")}},
		{name: "the waypoint allows only another client",
			policies: list{deny(web), gatewayPolicy("a", from(`"namespaces":["other"]`), "waypoint")}},
		{
			name:     "pods deny all but the waypoint",
			policies: list{deny(`"notPrincipals":["cluster.local/ns/shop/sa/waypoint"]`)},
			warns:    true,
		},
		{name: "the same by service account", policies: list{deny(`"notServiceAccounts":["waypoint"]`)}, warns: true},
		{name: "pods deny plaintext", policies: list{deny(`"notPrincipals":["*"]`)}},
	} {
		sn := twoWaypoints(t, c.policies, c.edits...)
		loaded := &loadedPolicies{enforced: map[string]bool{"shop/a": true, "shop/b": true}}
		r := &StatusReport{Namespace: "shop", Gateway: "waypoint", OK: true}
		clusters := cmp.Or(c.clusters, `{"name":"inbound-vip|80|http|cart.shop.svc.cluster.local"}`)
		r.checkPolicies(sn, []*proxyStatus{{ready: true, policies: loaded, clusters: []byte(clusters)}})
		outputs.Add(c.name, formatReport(r))
		var failures []string
		for _, check := range r.Checks {
			if check.Result == Failed {
				failures = append(failures, check.Message)
			}
		}
		if want := c.failure == ""; r.OK != want {
			t.Errorf("%s: OK = %t, want %t; checks: %+v", c.name, r.OK, want, r.Checks)
		}
		if !strings.Contains(fmt.Sprint(failures), c.failure) {
			t.Errorf("%s: failures = %q, want one with %q", c.name, failures, c.failure)
		}
		if r.OK {
			if warnings := formatFailuresAndWarnings(t, r); (warnings != "") != c.warns {
				t.Errorf("%s: warnings = %q, want warnings = %t", c.name, warnings, c.warns)
			}
		}
	}
}

func TestCanaryMayRestoreEnforcement(t *testing.T) {
	old, second := gatewayPolicy("a", onlyGET, "waypoint"), gatewayPolicy("b", onlyGET, "second")
	for _, c := range []struct {
		name, policy string
		percent      int
		unsafe       bool
	}{
		{"policy on the primary", old, 100, false}, {"policy on the primary", old, 50, false},
		{"policy on the primary", old, 10, false}, {"policy on the primary", old, 0, false},
		{"policy on the canary", second, 100, true}, {"policy on the canary", second, 0, true},
	} {
		sn := twoWaypoints(t, []string{c.policy}, halfCanary)
		steps, _, err := PlanCanaryTrafficShift(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: c.percent})
		if err != nil {
			t.Fatal(err)
		}
		if e := sn.Effects(nil, "second", steps); (len(e.Unsafe) > 0) != c.unsafe || (!c.unsafe && len(e.Intended) == 0) {
			t.Errorf("%s, from 50%% to %d%%: got %+v, want unsafe %v", c.name, c.percent, e, c.unsafe)
		}
	}
}

func TestRetargetingMustNotAffectOtherServices(t *testing.T) {
	const web = `{"kind":"Service","apiVersion":"v1","metadata":{"name":"web","namespace":"shop","labels":{` +
		`"istio.io/use-waypoint":"second"}},"spec":{"ports":[{"name":"http","port":80}]}}`
	sn := twoWaypoints(t, []string{web, gatewayPolicy("a", onlyGET, "waypoint")})
	steps, _, err := PlanCanaryTrafficShift(sn,
		DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 100})
	const want = "would also apply to Service shop/web"
	if e := sn.Effects(nil, "second", steps); err != nil || !strings.Contains(fmt.Sprint(e.Fixes), want) {
		t.Errorf("canary 100%%: got %+v and error %v, want the fix %q", e, err, want)
	}
}

func TestRollbackOfInheritedCanaryIsRejected(t *testing.T) {
	_, _, err := PlanCanaryTrafficShift(twoWaypoints(t, nil, withCanary(shopNamespace, "second", "50")),
		DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second"})
	if want := "inherits its canary"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("canary 0%%: got error %v, want %q", err, want)
	}
}
