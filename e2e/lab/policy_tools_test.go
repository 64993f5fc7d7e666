//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// toolsYAML is a namespace with a waypoint, and a user who may read only that
// namespace.
const toolsYAML = `
{apiVersion: v1, kind: Namespace, metadata: {name: tools, labels: {istio.io/dataplane-mode: ambient,
  istio.io/use-waypoint: waypoint}}}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: tools}
spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 5000}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: tools, annotations: {sidecar.istio.io/proxyImage: "` + WaypointImage + `"}}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: tools}
rules: [{apiGroups: ["*"], resources: ["*"], verbs: [get, list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader, namespace: tools}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects: [{kind: User, name: reader}]
`

// testPolicyToolsOnCluster applies a series of changes. Before each, "diff
// --cluster" must predict its effect. After each, "check --cluster" must agree
// with what a client gets.
func (mt *meshTest) testPolicyToolsOnCluster(ctx context.Context, t *testing.T) {
	mesh := toolsYAML + strings.NewReplacer("namespace: default", "namespace: tools",
		"serviceAccountName: cart", "serviceAccountName: default").Replace(
		deploymentYAML("cart", "cart", "v1", HelloV1Image)+deploymentYAML("client", "client", "v1", HelloV1Image, "pause"))
	unlabeled := strings.Replace(mesh, "istio.io/use-waypoint: waypoint", "", 1)
	mt.applyManifests(ctx, t, unlabeled)
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace tools --wait=false") })
	r := &waypointCLIRunner{meshTest: mt}
	r.run(ctx, t, "kubectl label namespace tools istio.io/use-waypoint=waypoint", "0")
	r.run(ctx, t, `for d in waypoint cart client; do kubectl wait -n tools --for=create deployment/$d &&
		kubectl rollout status -n tools deployment/$d; done`, "0")
	client := mt.toolsClient(ctx, t)

	policy := func(spec string) string {
		return "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: read, namespace: tools}, " +
			"spec: {targetRefs: [{kind: Service, group: '', name: cart}], " + spec + "}}"
	}
	const onlyGet = "rules: [{to: [{operation: {methods: [GET]}}]}]"
	const check = "waypoint authz check --cluster --for Service/tools/cart --source deploy/client --path /hello --method POST"
	file := filepath.Join(t.TempDir(), "change.yaml")
	for _, change := range []struct {
		manifest   string
		diff       string // part of the output, or "" if nothing changes
		postStatus int
	}{
		{policy("action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}]"), "ALLOWED -> DENIED", http.StatusForbidden},
		// kubectl removes the action, because it had set it.
		{policy(onlyGet), "ALLOWED -> DENIED", http.StatusForbidden},
		// The cluster has added defaults to these objects, and the label was set by hand.
		{unlabeled, "", http.StatusForbidden},
		{strings.Replace(mesh, "use-waypoint: waypoint", "use-waypoint: none", 1), "DENIED -> ALLOWED", http.StatusOK},
	} {
		testutil.NoError(t, os.WriteFile(file, []byte(change.manifest), 0o600))
		if change.diff == "" {
			r.run(ctx, t, "waypoint authz diff --cluster "+file, "0")
		} else {
			r.run(ctx, t, "waypoint authz diff --cluster "+file, "1", change.diff)
		}
		exitCode := map[int]string{http.StatusOK: "0", http.StatusForbidden: "1"}[change.postStatus]
		r.run(ctx, t, "kubectl apply -f "+file, "0")
		testutil.Within(t, 30*time.Second, func() error {
			if got := sendHello(client, http.MethodPost).status; got != change.postStatus {
				return fmt.Errorf("after applying %s: POST has status %d, want %d", change.manifest, got, change.postStatus)
			}
			return nil
		})
		r.run(ctx, t, check, exitCode)
	}
	r.run(ctx, t, "waypoint authz lint --cluster", "1", "tools/read")
	r.run(ctx, t, check+" --kubectl kubectl,--as,reader", "2", "DEPENDS", "could not be read")
}

// toolsClient returns a client that calls cart from the pod of "client".
func (mt *meshTest) toolsClient(ctx context.Context, t *testing.T) *http.Client {
	pods, err := mt.KubeClient.CoreV1().Pods("tools").List(ctx, metav1.ListOptions{LabelSelector: "app=client"})
	if err != nil || len(pods.Items) == 0 {
		t.Fatalf("found no client pod: %v", err)
	}
	address, err := mt.VIP(ctx, "tools", "cart", 80)
	testutil.NoError(t, err)
	dialer, err := mt.MeshRoutedClient(ctx, "tools", pods.Items[0].Name)
	testutil.NoError(t, err)
	t.Cleanup(dialer.Close)
	client := dialer.HTTPClient(address, false)
	client.Timeout = 2 * time.Second
	return client
}
