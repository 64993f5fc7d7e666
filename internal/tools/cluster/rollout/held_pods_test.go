package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// withProblems returns a cluster whose replica reports the given problems.
func withProblems(problems ...string) fakeCluster {
	return fakeCluster{top: `,"problems":[` + strings.Join(problems, ",") + `]`}
}

const heldRoute = `{"kind":"config_behind","reason":"invalid header value","affects":"cart:80"}`

func TestCommandsKeepHeldPods(t *testing.T) {
	t.Parallel()
	const (
		failsClosed = `{"kind":"config_refused"}`
		noClients   = `{"kind":"clients_refused","all_clients":true}`
		mistake     = "invalid header value (cart:80)"
	)
	edited := func(c fakeCluster, edits ...string) fakeCluster {
		c.edits = edits
		return c
	}
	switchTo := func(image string) func(*Snapshot) Effects {
		return func(sn *Snapshot) Effects { return sn.PlanSwitch("waypoint", image, false).Effects }
	}
	revert := func(sn *Snapshot) Effects { return sn.PlanRevert("waypoint", false).Effects }
	apply := func(image string) func(*Snapshot) Effects {
		return func(sn *Snapshot) Effects {
			steps, _, err := Apply(sn, DedicatedWaypointOptions{
				ServiceAccount: "cart",
				WaypointName:   "waypoint",
				TrafficType:    "service",
				TrafficPercent: 100,
				Image:          image,
			})
			if err != nil {
				return Effects{Unsafe: []string{err.Error()}}
			}
			return sn.Effects(sn.kubectl, "waypoint", steps)
		}
	}
	held := withProblems(heldRoute)
	applied := edited(held,
		`"annotations":{`+requestsOurs+`}},"spec":{"gatewayClassName"`,
		`"labels":{"istio.io/waypoint-for":"service"},"annotations":{"gowaypoint.io/service-accounts":"cart",`+requestsOurs+`}},"spec":{"gatewayClassName"`)
	for _, c := range []struct {
		name                     string
		cluster                  fakeCluster
		plan                     func(*Snapshot) Effects
		unsafe, lost, notChecked string
	}{
		{name: "upgrade", cluster: held, plan: switchTo("a/next"), unsafe: mistake},
		{name: "revert", cluster: held, plan: revert, unsafe: mistake},
		{name: "apply with another image", cluster: applied, plan: apply("a/next"), unsafe: mistake},
		{name: "apply that records the account", cluster: held, plan: apply("a/ours"), unsafe: mistake},
		{name: "upgrade beside a failing Service", cluster: withProblems(heldRoute, failsClosed), plan: switchTo("a/next"), unsafe: mistake},

		{name: "nothing is held", cluster: withProblems(failsClosed), plan: switchTo("a/next")},
		{name: "switch to the same image", cluster: held, plan: switchTo("a/ours")},
		{name: "apply without a restart", cluster: applied, plan: apply("a/ours")},
		{name: "rollback of a stuck rollout", cluster: edited(held, requestsOurs, requestsMirror), plan: switchTo("a/ours")},
		{name: "pod is not ready", cluster: edited(held, `"Ready","status":"True"`, `"Ready","status":"False"`), plan: switchTo("a/next")},
		{name: "rollback of a failing waypoint", cluster: withProblems(heldRoute, failsClosed), plan: revert, lost: mistake},
		{name: "no client can connect", cluster: withProblems(heldRoute, noClients), plan: switchTo("a/next"), lost: mistake},
		{
			name:       "pod cannot be queried",
			cluster:    fakeCluster{forbidden: []string{"server_info"}},
			plan:       switchTo("a/next"),
			notChecked: "whether pod w-0 holds an earlier configuration",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			k, _ := c.cluster.kubectl(t)
			sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
			testutil.NoError(t, err)
			e := c.plan(sn)
			expectLine(t, "unsafe", e.Unsafe[:min(len(e.Unsafe), 1)], c.unsafe)
			expectLine(t, "lost", e.Lost, c.lost)
			expectLine(t, "not checked", e.NotChecked, c.notChecked)
		})
	}
}

func TestRepairOfHeldWaypointNeedsForce(t *testing.T) {
	t.Parallel()
	c := withProblems(heldRoute)
	c.edits = []string{requestsOurs, requestsOurs + `,"gowaypoint.io/service-accounts":"cart"`}
	c.objects = []string{objectJSON("v1", "Service", "peers", `"clusterIP":"None","selector":{"app":"cart"}`)}
	k, _ := c.kubectl(t)
	r, err := Status(t.Context(), k, "shop", "waypoint")
	testutil.NoError(t, err)
	const want = "The repair needs --force: a configuration update was not applied: invalid header value"
	if got := fmt.Sprint(r.Checks); !strings.Contains(got, want) || strings.Contains(got, "--yes") {
		t.Errorf("got %s, want the hint %q and no command with --yes", got, want)
	}
}

func TestHeldServiceDoesNotMove(t *testing.T) {
	t.Parallel()
	held := func(services string) string {
		return `{"kind":"config_behind","services":[` + services + `],` +
			`"mistakes":[{"source":"VirtualService shop/cart","detail":"invalid header","effect":"Requests are held","action":"Correct it."}]}`
	}
	const other = "cart-v2.shop.svc.cluster.local"
	for _, c := range []struct {
		name, problem string
		isHeld        bool
	}{
		{"held Service", held(`"` + cartHost + `"`), true},
		{"unknown Services", held(""), true},
		{"longer name", held(`"` + other + `"`), false},
		{"longer namespace", held(`"cart.shop2.svc.cluster.local"`), false},
		{"pod IPs", held(`"pod IPs"`), false},
		{"failing Service", strings.Replace(held(`"`+cartHost+`"`), "config_behind", "config_refused", 1), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cluster := withProblems(c.problem)
			k, _ := cluster.kubectl(t)
			sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
			testutil.NoError(t, err)
			apply, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100, Image: "a/ours"})
			testutil.NoError(t, err)
			deletion, _, err := DeleteSteps(sn, "waypoint")
			testutil.NoError(t, err)
			for waypoint, steps := range map[string][]KubectlStep{"cart-waypoint": apply, "waypoint": deletion} {
				unsafe := fmt.Sprint(sn.Effects(k, waypoint, steps).Unsafe)
				if got := strings.Contains(unsafe, "would move Service shop/cart away"); got != c.isHeld {
					t.Errorf("plan for %s: unsafe changes = %s, want the move among them: %t", waypoint, unsafe, c.isHeld)
				}
			}
		})
	}
}

const (
	// rejection is Envoy's response to rejectionCall if it has rejected a listener.
	rejection        = `{"configs":[{},{"error_state":{"details":"Incorrect configuration: 50%"}}]}`
	envoyHasRejected = "waypoint shop/waypoint runs Envoy, which has rejected its latest configuration"
)

func TestEnvoyThatRejectedItsListenerKeepsItsServices(t *testing.T) {
	t.Parallel()
	const unread = "whether Envoy in pod w-0 has rejected its configuration"
	apply := func(waypoint, image string) func(*Snapshot) ([]KubectlStep, []string, error) {
		return func(sn *Snapshot) ([]KubectlStep, []string, error) {
			return Apply(sn, DedicatedWaypointOptions{
				ServiceAccount: "cart",
				WaypointName:   waypoint,
				TrafficType:    "service",
				TrafficPercent: 100,
				Image:          image,
			})
		}
	}
	plans := []struct {
		name, waypoint, cartLabels string
		steps                      func(*Snapshot) ([]KubectlStep, []string, error)
	}{
		{"move away", "cart-waypoint", "", apply("cart-waypoint", "a/ours")},
		{"restart", "waypoint", "", apply("waypoint", "a/next")},
		{"move back", "waypoint", "istio.io/use-waypoint: none", func(sn *Snapshot) ([]KubectlStep, []string, error) {
			return []KubectlStep{labelStep(&sn.Services[0], jsonObject{useWaypointLabel: nil})}, nil, nil
		}},
	}
	// The Gateway names an image, as it does for an Envoy that is pinned to a version.
	envoy := func(dump string) fakeCluster {
		return fakeCluster{edits: []string{"go1.27", "BoringSSL", noRejection, dump}}
	}
	forbidden := envoy(rejection)
	forbidden.forbidden = []string{rejectionCall}
	for _, c := range []struct {
		name               string
		cluster            fakeCluster
		unsafe, notChecked string
	}{
		{name: "rejected", cluster: envoy(rejection), unsafe: envoyHasRejected},
		{name: "accepted", cluster: envoy(noRejection)},
		{name: "gowaypoint", cluster: fakeCluster{edits: []string{noRejection, rejection}}},
		{name: "dump is forbidden", cluster: forbidden, notChecked: unread},
		{name: "dump is truncated", cluster: envoy(rejection[:30]), notChecked: unread},
	} {
		for _, plan := range plans {
			t.Run(c.name+"/"+plan.name, func(t *testing.T) {
				t.Parallel()
				cluster := c.cluster
				cluster.cartLabels = plan.cartLabels
				k, _ := cluster.kubectl(t)
				sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
				testutil.NoError(t, err)
				steps, _, err := plan.steps(sn)
				testutil.NoError(t, err)
				e := sn.Effects(k, plan.waypoint, steps)
				expectLine(t, "unsafe", e.Unsafe, c.unsafe)
				expectLine(t, "not checked", e.NotChecked, c.notChecked)
				if c.unsafe != "" {
					expectLine(t, "fixes", e.Fixes, "preflight waypoint -n shop")
				}
			})
		}
	}
}

func TestCanaryBesideEnvoyThatRejectedItsListener(t *testing.T) {
	t.Parallel()
	const (
		cart    = `"kind":"Service","apiVersion":"v1","metadata":{"name":"cart","namespace":"shop"`
		atTenth = cart + `,"labels":{"` + canaryLabel + `":"cart-waypoint"},"annotations":{"` + canaryWeightAnnotation + `":"10"}`
		moved   = cart + `,"labels":{"istio.io/use-waypoint":"cart-waypoint"}`
	)
	gateway := objectJSON(gatewayAPI, "Gateway", "cart-waypoint", `"gatewayClassName":"istio-waypoint"`)
	for _, c := range []struct {
		name, service string
		percent       int
		unsafe        string
	}{
		{"10% to 0%", atTenth, 0, ""},
		{"10% to 5%", atTenth, 5, ""},
		{"10% to 100%", atTenth, 100, envoyHasRejected},
		{"100% to 50%", moved, 50, envoyHasRejected},
		{"100% to 0%", moved, 0, envoyHasRejected},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cluster := fakeCluster{
				objects: []string{gateway},
				edits:   []string{"go1.27", "BoringSSL", noRejection, rejection, cart, c.service},
			}
			k, _ := cluster.kubectl(t)
			sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
			testutil.NoError(t, err)
			steps, _, err := PlanCanaryTrafficShift(sn, DedicatedWaypointOptions{
				ServiceAccount: "cart",
				WaypointName:   "cart-waypoint",
				TrafficType:    "service",
				TrafficPercent: c.percent,
			})
			testutil.NoError(t, err)
			expectLine(t, "unsafe", sn.Effects(k, "cart-waypoint", steps).Unsafe, c.unsafe)
		})
	}
}
