package rollout

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// routeOfCart returns a Gateway API route for the Service cart, with one rule.
func routeOfCart(kind, rule string) string {
	return objectJSON(gatewayAPI, kind, "r", `"parentRefs":[{"group":"","kind":"Service","name":"cart"}],"rules":[{`+rule+`}]`)
}

const toNext = `"backendRefs":[{"name":"cart"},{"name":"next"}]`

func TestRestartForBackendOfRoute(t *testing.T) {
	const (
		mirror = `"filters":[{"type":"RequestMirror","requestMirror":{"backendRef":{"name":"next"}}}]`
		route  = `[{"route":[{"destination":{"host":"next"}}]}]`
		next   = "Service shop/next"
	)
	virtualService := func(rules string) string {
		return objectJSON(networking, "VirtualService", "r", `"hosts":["cart"],`+rules)
	}
	services := []string{
		objectJSON("v1", "Service", "next", `"selector":{"app":"next"}`),
		objectJSON("v1", "Service", "cart-v1", `"selector":{"app":"cart"}`),
	}
	pay := objectJSON("v1", "Service", "pay", `"selector":{"app":"pay"}`)
	services = append(services, applyEdits(t, pay, []edit{withWaypoint("Service/pay", "second")})...)
	matching := func(gateway string) string {
		return strings.Replace(route, `"route"`, `"match":[{"gateways":["`+gateway+`"]}],"route"`, 1)
	}
	toHost := func(host string) string {
		return virtualService(`"http":` + strings.Replace(route, "next", host, 1))
	}
	for _, c := range []struct {
		name, route string
		backend     string // empty if nothing restarts
	}{
		{name: "HTTPRoute", route: routeOfCart("HTTPRoute", toNext), backend: next},
		{name: "GRPCRoute", route: routeOfCart("GRPCRoute", toNext), backend: next},
		{name: "TCPRoute", route: routeOfCart("TCPRoute", toNext), backend: next},
		{name: "TLSRoute", route: routeOfCart("TLSRoute", toNext), backend: next},
		{name: "mirror of a rule", route: routeOfCart("HTTPRoute", mirror), backend: next},
		{name: "mirror of a backend", route: routeOfCart("HTTPRoute", `"backendRefs":[{"name":"cart",`+mirror+`}]`), backend: next},
		{
			name:    "same name in another namespace",
			route:   routeOfCart("HTTPRoute", `"backendRefs":[{"name":"cart","namespace":"web"}]`),
			backend: "Service web/cart",
		},
		{
			name:    "backend of another kind",
			route:   routeOfCart("HTTPRoute", `"backendRefs":[{"group":"networking.istio.io","kind":"Hostname","name":"api.example"}]`),
			backend: "Hostname shop/api.example",
		},
		{name: "VirtualService for HTTP", route: toHost("next"), backend: next},
		{name: "VirtualService for TCP", route: virtualService(`"tcp":` + route), backend: next},
		{name: "VirtualService for TLS", route: virtualService(`"tls":` + route), backend: next},
		{name: "VirtualService with mirror", route: virtualService(`"http":[{"mirror":{"host":"next"}}]`), backend: next},
		{name: "VirtualService with mirrors", route: virtualService(`"http":[{"mirrors":[{"destination":{"host":"next"}}]}]`), backend: next},
		{name: "VirtualService to another namespace", route: toHost("cart.web.svc.cluster.local"), backend: "Service web/cart"},
		{name: "VirtualService to an external host", route: toHost("api.example"), backend: "Hostname shop/api.example"},
		{name: "rule for the mesh", route: virtualService(`"http":` + matching("mesh")), backend: next},
		{name: "delegate", route: virtualService(`"http":[{"delegate":{"name":"d","namespace":"web"}}]`), backend: "VirtualService web/d"},

		{name: "only a DestinationRule", route: objectJSON(networking, "DestinationRule", "r", `"host":"cart"`)},
		{name: "route to the Service itself", route: routeOfCart("HTTPRoute", `"backendRefs":[{"name":"cart"}]`)},
		{name: "route without backends", route: routeOfCart("HTTPRoute", `"filters":[{"type":"RequestRedirect"}]`)},
		{name: "VirtualService to the Service itself", route: toHost("cart.shop.svc.cluster.local")},
		{name: "VirtualService of a gateway", route: virtualService(`"gateways":["edge"],"http":` + route)},
		{name: "rule for a gateway", route: virtualService(`"http":` + matching("edge"))},
		{name: "route of another Service", route: strings.Replace(routeOfCart("HTTPRoute", toNext), `"name":"cart"`, `"name":"next"`, 1)},
		{name: "backend moves too", route: routeOfCart("HTTPRoute", `"backendRefs":[{"name":"cart-v1"}]`)},
		{name: "backend has moved", route: routeOfCart("HTTPRoute", `"backendRefs":[{"name":"pay"}]`)},
	} {
		sn := twoWaypoints(t, append([]string{c.route}, services...))
		steps, _, err := PlanCanaryTrafficShift(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 10})
		testutil.NoError(t, err)
		want := ""
		if c.backend != "" {
			want = "waypoint shop/second will restart because istiod would otherwise not send it " + c.backend + ","
		}
		expectLine(t, c.name, RestartNotes(steps), want)
	}
}

func TestOrderOfStepsWithRestart(t *testing.T) {
	const (
		ready    = "all pods of second; second is programmed; "
		restart  = "weight=0; canary=second; sleep; rollout; all pods of second; sleep; "
		accepted = "until waypoint.; while Canary waypoint not attached"
	)
	type list = []edit
	for _, c := range []struct {
		name    string
		edits   list
		istio   string
		percent int
		want    string // empty if nothing restarts
	}{
		{name: "start a canary", percent: 10, want: ready + restart + "weight=10; " + accepted},
		{name: "move at once", percent: 100, want: ready + restart + "weight=100; sleep; moved=true; waypoint=second canary-; until second.; weight-"},
		{name: "continue after an interruption", edits: list{withCanary(cartService, "second", "0")}, percent: 10, want: ready + restart + "weight=10; " + accepted},
		{name: "ignored weight", edits: list{withCanary(cartService, "second", "-1")}, percent: 10, want: ready + restart + "weight=10; " + accepted},
		{name: "unused canary of the namespace", edits: list{withCanary(shopNamespace, "second", "0")}, percent: 10, want: ready + restart + "weight=10; " + accepted},
		{
			name:    "old waypoint in another namespace",
			edits:   list{withLabels(shopNamespace, "istio.io/use-waypoint-namespace: infra")},
			percent: 10,
			want:    ready + restart + "weight=10; until attached to waypoint infra/waypoint.; while Canary waypoint not attached",
		},

		{name: "no traffic"},
		{name: "roll back after an interruption", edits: list{withCanary(cartService, "second", "0")}},
		{name: "grow a canary", edits: list{halfCanary}, percent: 60},
		{name: "shrink it", edits: list{halfCanary}, percent: 10},
		{name: "complete it", edits: list{halfCanary}, percent: 100},
		{name: "move half back", edits: list{withWaypoint(cartService, "second")}, percent: 50},
		{name: "first waypoint", edits: list{withWaypoint(shopNamespace, "null")}, percent: 100},
		{name: "Istio without canaries", istio: "1.30.2", percent: 100},
	} {
		sn := twoWaypoints(t, []string{routeOfCart("HTTPRoute", toNext)}, c.edits...)
		sn.istio.Version = c.istio
		steps, _, err := PlanCanaryTrafficShift(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: c.percent})
		testutil.NoError(t, err)
		got := outline(steps)
		if c.want == "" && strings.Contains(got, "rollout") {
			t.Errorf("%s: got %s, want no restart", c.name, got)
		} else if c.want != "" && got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

func TestRestartOfDeploymentWithAnotherName(t *testing.T) {
	sn := twoWaypoints(t, nil, withSpec("Gateway/second", "addresses: [{type: Hostname, value: proxy.shop.svc.cluster.local}]"))
	sn.readControllers = func() ([]kubeObject, map[string]error) {
		d := kubeObject{Kind: "Deployment"}
		d.Metadata.Name = "proxy"
		d.Metadata.Labels = map[string]string{gatewayNameLabel: "second"}
		return []kubeObject{d}, nil
	}
	for _, step := range sn.restartSteps(waypointRef{"shop", "second"}, "") {
		if !slices.Contains(step.Args, "deployment/proxy") {
			t.Errorf("step = %q, want it to name deployment/proxy", step.Args)
		}
	}
}

// TestRestartForBackendKeepsHolds moves cart to a waypoint that holds another Service.
func TestRestartForBackendKeepsHolds(t *testing.T) {
	t.Parallel()
	for rule, want := range map[string]bool{toNext: true, `"backendRefs":[{"name":"cart"}]`: false} {
		cluster := withProblems(`{"kind":"config_behind","affects":"inbound-vip|80|http|pay.shop.svc.cluster.local"}`)
		cluster.cartLabels = "istio.io/use-waypoint: old"
		cluster.objects = []string{routeOfCart("HTTPRoute", rule), objectJSON(gatewayAPI, "Gateway", "old", `"gatewayClassName":"istio-waypoint"`)}
		k, _ := cluster.kubectl(t)
		sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
		testutil.NoError(t, err)
		steps, _, err := PlanCanaryTrafficShift(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "waypoint", TrafficPercent: 100})
		testutil.NoError(t, err)
		unsafe := fmt.Sprint(sn.Effects(k, "waypoint", steps).Unsafe)
		if got := strings.Contains(unsafe, "would replace the pods of waypoint shop/waypoint"); got != want {
			t.Errorf("with %s: unsafe changes = %s, want the restart among them: %t", rule, unsafe, want)
		}
	}
}

func TestFailedRestartMovesNoTraffic(t *testing.T) {
	t.Parallel()
	sn := &Snapshot{PodWaitTimeout: 1}
	steps := append(sn.restartSteps(waypointRef{"shop", "second"}, ""), KubectlStep{Args: []string{"annotate"}})
	for name, restart := range map[string]string{"restart fails": "exit 1", "pods do not start": "echo restarted"} {
		k := kubectltest.Script(t, `case "$*" in *restart*) `+restart+` ;; *annotate*) echo moved ;; *) echo '{"items": []}' ;; esac`)
		var out bytes.Buffer
		err := RunKubectlSteps(t.Context(), k, steps, &out, &out)
		if got := fmt.Sprint(err); !strings.Contains(got, "the canary has weight 0") || strings.Contains(out.String(), "moved") {
			t.Errorf("%s: got error %q and output %q, want the canary to stay at weight 0", name, got, &out)
		}
	}
}
