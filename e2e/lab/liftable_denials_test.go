//go:build lab

package lab

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// denialAfterEnvoy moves cart away from Envoy while a client sends an escaped slash, and
// follows each remedy that the commands print.
func (a *accountTest) denialAfterEnvoy() {
	const denial = "which GOWAYPOINT_KEEP_ESCAPED_SLASHES would allow"
	image, err := EnvoyImage(a.ctx)
	testutil.NoError(a.t, err)
	defer a.PodRunner.AddImage(a.defaultProxyImage, image)()
	a.run("IMAGE="+a.defaultProxyImage+` enroll
		policy read "$(on Service cart), rules: [{to: [{operation: {methods: [GET], paths: ['/{*}']}}]}]"`, 0)
	a.await("cart", enforced)

	client := a.client("cart", false)
	send := func() error {
		// The application does not have this path.
		if r := sendRequestToPath(client, http.MethodGet, "/team%2Fshop"); r.status != http.StatusNotFound {
			return fmt.Errorf("got %s, want the application's 404", r)
		}
		return nil
	}
	expectServed := func() {
		a.t.Helper()
		testutil.Within(a.t, 30*time.Second, send)
		a.await("cart", enforced)
	}
	expectServed()
	defer repeat(a.t, 100*time.Millisecond, func() { _ = send() })() // the commands judge it

	a.run("w apply --service-account cart --image $IMAGE --yes", 255, denial, "The labels were restored")
	expectServed()
	a.run("w status cart-waypoint", 0, denial, "If the request is legitimate")

	a.run("own cart --canary 50%", 0)
	out := a.run("w canary 100% --service-account cart --yes", 255, denial, "The canary keeps its previous share")
	_, rollback, _ := strings.Cut(out, "To move that back too, run: ")
	rollback, _, _ = strings.Cut(rollback, "\n")
	a.run(rollback+`; k get service cart -o 'jsonpath=[{.metadata.labels.istio\.io/use-waypoint-canary}]'`, 0, "[]")
	expectServed()

	a.run(`old=$(k get pod -l gateway.networking.k8s.io/gateway-name=cart-waypoint -o name)
		k annotate gateway.gateway.networking.k8s.io cart-waypoint \
			"proxy.istio.io/config={proxyMetadata: {GOWAYPOINT_KEEP_ESCAPED_SLASHES: $NS/cart}}"
		k wait --for=delete --timeout 2m $old`, 0)
	a.run("w canary 100% --service-account cart --verify 1s --yes", 0, "verified: waypoint "+a.namespace+"/cart-waypoint handled")
	expectServed()
}
