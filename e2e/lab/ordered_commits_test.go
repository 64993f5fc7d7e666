//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// gatewayFile is where a commitTest keeps the standard output of "-o yaml".
const gatewayFile = "templates/Gateway-cart-waypoint.yaml"

// moveByCommits moves cart to its own waypoint and deletes that, with no other change to
// the cluster than the deployments of tool. target is a shell word for the policy's targetRefs.
func (c *commitTest) moveByCommits(tool, target string) {
	c.run(`enroll; write_policy "`+target+`"; admit cluster.local/ns/$NS/sa/waypoint; `+tool, 0)
	c.await("cart", enforced)
	stop := c.watchEnforcement()

	c.followCommits(tool, "apply --service-account cart", " --image $IMAGE")
	c.expectLabels("cart-waypoint", "", "")
	c.run("w status cart-waypoint --wait 1m", 0, "Service cart uses the waypoint")

	c.followCommits(tool, "delete cart-waypoint", "")
	c.expectLabels("waypoint", "", "")
	c.run("k get gateway.gateway.networking.k8s.io cart-waypoint", 1, "NotFound")
	c.run("grep -r cart-waypoint templates", 1)
	stop()
}

// followCommits deploys what a command prints, until nothing is left. Only its first run
// gets firstFlags. The command itself must wait until the next commit is safe.
func (c *commitTest) followCommits(tool, command, firstFlags string) {
	c.t.Helper()
	const maxCommits = 4
	flags := firstFlags
	for range maxCommits + 1 {
		c.run("w "+command+flags+" -o yaml >"+gatewayFile+" 2>edits.yaml || { cat edits.yaml; exit 1; }", 0)
		flags = ""
		edits := testutil.ReadFile(c.t, c.dir+"/edits.yaml")
		c.t.Log(edits)
		if strings.Contains(edits, "Nothing is left") {
			return
		}

		c.run("test -s "+gatewayFile, 0)
		for _, patch := range strings.Split(edits, "---\n")[1:] {
			var object struct {
				Kind     string
				Metadata struct{ Name string }
			}
			testutil.NoError(c.t, yaml.Unmarshal([]byte(patch), &object))
			testutil.NoError(c.t, os.WriteFile(c.dir+"/patch.yaml", []byte(patch), 0o600))
			c.mergePatchInto("templates/" + object.Kind + "-" + object.Metadata.Name + ".yaml")
		}

		if strings.Contains(edits, "Remove the Gateway's manifest") {
			c.run("rm "+gatewayFile, 0)
		}
		c.run(tool, 0)
		if _, rest, mayNotPrune := strings.Cut(edits, "run this after the deployment: "); mayNotPrune && tool == "client_side" {
			deletion, _, _ := strings.Cut(rest, "\n")
			c.run(deletion, 0)
		}
	}
	c.t.Fatalf("%s needs more than %d commits", command, maxCommits)
}

// watchEnforcement sends requests to cart until the returned function is called. No POST
// may pass, and each GET on a new connection must.
func (c *commitTest) watchEnforcement() (stop func()) {
	ctx, cancel := context.WithCancel(c.ctx)
	var lanes sync.WaitGroup
	stop = func() {
		cancel()
		lanes.Wait()
	}
	c.t.Cleanup(stop)

	for _, lane := range []struct {
		method string
		keep   bool
	}{{http.MethodGet, false}, {http.MethodPost, false}, {http.MethodPost, true}} {
		client := c.client("cart", lane.keep)
		name := fmt.Sprintf("%s with keep-alive = %v", lane.method, lane.keep)
		lanes.Go(func() {
			defer client.CloseIdleConnections()
			sent := 0
			for tick := time.Tick(100 * time.Millisecond); ctx.Err() == nil; <-tick {
				response := sendHello(client, lane.method)
				sent++
				if passed := response.status == http.StatusOK; passed != (lane.method == http.MethodGet) {
					c.t.Errorf("%s: request %d got status %d and error %v", name, sent, response.status, response.err)
				}
			}
			c.t.Logf("%s: sent %d requests", name, sent)
		})
	}
	return stop
}

// undoneByReconciler runs apply and switch while the manifests are deployed again and again.
func (c *commitTest) undoneByReconciler() {
	const reconcile = `(while sleep 1; do server_side; done) >/dev/null 2>&1 & trap "kill $!" EXIT; `
	c.run(`pin; write gateway.networking.k8s.io/v1 Gateway waypoint \
		"gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]"
		sed -i "s|name: waypoint}|name: waypoint, annotations: {sidecar.istio.io/proxyImage: '$IMAGE'}}|" templates/Gateway-waypoint.yaml
		server_side; k wait --for=create deployment/waypoint; k rollout status deployment/waypoint`, 0)
	c.await("cart", enforced)

	c.run(reconcile+"w apply --service-account cart --image $IMAGE --yes", 255,
		"the change to Service "+c.namespace+"/cart was undone", `With "-o yaml"`)
	c.run(reconcile+"w switch waypoint --image $NEXT --verify 0", 255,
		"the change to Gateway "+c.namespace+"/waypoint was undone", "proxyImage: "+SlowWaypointImage)
	c.await("cart", enforced)
}
