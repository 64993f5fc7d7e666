//go:build lab

package lab

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// moveFunctions add to accountFunctions. Unlike own, their moves watch the traffic.
const moveFunctions = `
start() { w apply --service-account $1 --image $IMAGE --canary $2 --yes; }
canary() { w canary $1 --service-account cart --yes; }
restarted() {
	k get deployment $1 -o jsonpath='{.spec.template.metadata.annotations.kubectl\.kubernetes\.io/restartedAt}'
}
`

// movingRequestsPerSecond is low enough for a new connection per request, and so
// for a new choice of waypoint. A tenth of it still shows in a sample of --verify.
const movingRequestsPerSecond = 40

// loadCart waits until the Service cart responds, and starts to send it requests.
func (a *accountTest) loadCart() *backgroundLoad {
	a.await("cart", unenforced)
	vip, err := a.VIP(a.ctx, a.namespace, "cart", 80)
	testutil.NoError(a.t, err)
	return startLoad(a.t, a.dialer(), vip, movingRequestsPerSecond)
}

// move runs a script with moveFunctions, which must restart a waypoint exactly if
// restarts is true.
func (a *accountTest) move(script string, restarts bool, texts ...string) {
	a.t.Helper()
	out := a.run(moveFunctions+script, 0, texts...)
	for _, text := range []string{"will restart", "-waypoint restarted"} {
		if got := strings.Contains(out, text); got != restarts {
			a.t.Errorf("%s: the output contains %q = %t, want %t", script, text, got, restarts)
		}
	}
}

// backendOfOtherAccount moves a Service in stages, while its route sends half of the
// requests to a Service that stays at the old waypoint.
func (a *accountTest) backendOfOtherAccount() {
	const verified = "verified: waypoint routed/cart-waypoint handled"
	a.run(`enroll; app next; expose next; app pay; expose pay
		object gateway.networking.k8s.io/v1 HTTPRoute cart "parentRefs: [{kind: Service, group: '', name: cart}],
			rules: [{backendRefs: [{name: cart, port: 80}, {name: next, port: 80}]}]"
		w status --wait 30s`, 0)
	a.move(`start pay 10%; [ -z "$(restarted pay-waypoint)" ]`, false)

	load := a.loadCart()
	a.move(`start cart 10%; [ -n "$(restarted cart-waypoint)" ]`, true, "Service routed/next, a backend of HTTPRoute cart", verified)
	for _, percent := range []string{"50%", "100%"} {
		a.move("canary "+percent, false, verified)
	}
	a.move(`canary 50%; canary 0%; [ -z "$(restarted waypoint)" ]`, false)
	load.stopAndCheck(a.t)
}

// backendInOtherNamespace runs the printed commands for a waypoint that is running
// already, and then moves the whole Service at once.
func (a *accountTest) backendInOtherNamespace() {
	a.newAccountTest(a.ctx, a.t, "routed-to")
	a.run(moveFunctions+`enroll; start cart 0%
		object networking.istio.io/v1 VirtualService cart "hosts: [cart],
			http: [{route: [{destination: {host: cart.routed-to.svc.cluster.local}}]}]"
		w status waypoint --wait 30s`, 0)
	load := a.loadCart()
	a.move(`steps=$(w canary 50% --service-account cart --dry-run); echo "$steps"; eval "$steps"`, true)
	a.move("canary 60%; canary 0%", false, "verified: ")
	a.move("canary 100%", true, "verified: ")
	load.stopAndCheck(a.t)
}
