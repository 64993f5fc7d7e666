//go:build lab

package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// findHelm returns the directory with helm3 and helm4. It needs the network the
// first time.
func findHelm() (string, error) {
	script := exec.Command("./helm.sh")
	script.Stderr = os.Stderr
	out, err := script.Output()
	return strings.TrimSpace(string(out)), err
}

// disown removes the field managers of a policy, because "waypoint apply" does
// not edit one that the lab's server-side apply owns.
func (mt *meshTest) disown(ctx context.Context, t *testing.T, namespace, policy string) {
	t.Helper()
	out, err := mt.RunShellCommand(ctx, "kubectl patch authorizationpolicy "+policy+" -n "+namespace+
		` --type merge -p '{"metadata":{"managedFields":[{}]}}'`)
	if err != nil {
		t.Fatalf("removing the field managers of %s: %v\n%s", policy, err, out)
	}
}

// ownedYAML is the repository that a tool deploys. Its arguments are further
// metadata of the Gateway, and further targets of the policy.
const ownedYAML = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint%s}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-put}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}%s]
  action: DENY
  rules: [{to: [{operation: {methods: [PUT]}}]}]
`

// testOwnership checks that the tools that deploy a Gateway and a policy keep
// working after "waypoint switch", and that "waypoint apply" respects them.
func (mt *meshTest) testOwnership(ctx context.Context, t *testing.T) {
	helm, err := findHelm()
	testutil.NoError(t, err)
	// Which proxy the default image runs does not matter here.
	t.Cleanup(mt.PodRunner.AddImage(mt.defaultProxyImage, defaultImages()[WaypointImage]))
	for _, tool := range []struct{ namespace, command, owner string }{
		{"helm3", helm + "/helm3 upgrade --install app .", "Helm"},
		{"helm4", helm + "/helm4 upgrade --install app .", "Helm"},
		{"server-side", "kubectl apply --server-side --field-manager deployer -f templates", "the field manager deployer"},
		{"client-side", "kubectl apply -f templates", "kubectl apply"},
	} {
		t.Run(tool.namespace, func(t *testing.T) {
			t.Parallel()
			mt.testOwner(ctx, t, tool.namespace, tool.command, tool.owner)
		})
	}
}

func (mt *meshTest) testOwner(ctx context.Context, t *testing.T, namespace, command, owner string) {
	cli := &waypointCLIRunner{meshTest: mt}
	in := " -n " + namespace
	dir := filepath.Join(stateDir, "owner-"+namespace)
	mt.applyManifests(ctx, t, strings.NewReplacer("IMAGE", HelloV1Image, "orders", namespace).Replace(ordersNamespaceYAML))
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace "+namespace+" --wait=false") })
	mt.disown(ctx, t, namespace, "no-post")
	cli.run(ctx, t, "kubectl label namespace "+namespace+" istio.io/use-waypoint=waypoint && mkdir -p "+dir+"/templates && "+
		"echo '{apiVersion: v2, name: app, version: 0.1.0}' >"+dir+"/Chart.yaml", "0")
	// deploy commits an image and further targets, and checks the image that the Gateway then requests.
	deploy := func(image, targets, want string) {
		t.Helper()
		if image != "" {
			image = `, annotations: {sidecar.istio.io/proxyImage: "` + image + `"}`
		}
		testutil.NoError(t, os.WriteFile(dir+"/templates/all.yaml", fmt.Appendf(nil, ownedYAML, image, targets), 0o600))
		cli.run(ctx, t, "cd "+dir+" && "+command+in+" && kubectl get gateway.gateway.networking.k8s.io waypoint"+in+
			` -o 'jsonpath=image: "{.metadata.annotations.sidecar\.istio\.io/proxyImage}"'`, "0", `image: "`+want+`"`)
	}
	deploy("", "", "")
	if _, err := mt.WaitForReadyPods(ctx, namespace, waypointPodSelector, 1, 90*time.Second); err != nil {
		t.Fatal(err)
	}

	apply := "waypoint apply --service-account default --image " + WaypointImage + in
	cli.run(ctx, t, apply+" --yes", "2", "AuthorizationPolicy no-put is managed by "+owner, "Nothing was changed")
	deploy("", ", {kind: Gateway, group: gateway.networking.k8s.io, name: default-waypoint}", "")
	cli.run(ctx, t, apply, "0")

	switchTo := "waypoint switch --verify 0" + in + " --image "
	cli.run(ctx, t, switchTo+WaypointImage, "0", owner)
	deploy("", "", WaypointImage)            // an upgrade before the commit
	deploy(WaypointImage, "", WaypointImage) // the commit
	deploy(SlowWaypointImage, "", SlowWaypointImage)
	deploy("", "", "") // the revert of the commit

	// The owner keeps an annotation that it has deployed, even if a switch changes it.
	deploy(WaypointImage, "", WaypointImage)
	cli.run(ctx, t, switchTo+SlowWaypointImage, "0")
	deploy("", "", "")

	// The printed command leaves the same owners.
	cli.run(ctx, t, "waypoint switch --force --dry-run --image "+WaypointImage+in+" | sed -n 's/^# or run: //p' | bash", "0", "annotated")
	deploy(WaypointImage, "", WaypointImage)
	deploy(SlowWaypointImage, "", SlowWaypointImage)
	deploy("", "", "")
}
