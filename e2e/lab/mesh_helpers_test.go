//go:build lab

package lab

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// testedHTTPMethods lists the methods that are sent against the GET-only
// policy: first GET, then methods that the policy denies.
var testedHTTPMethods = []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete, http.MethodHead}

// A meshTest holds the state that the steps of TestWaypoint share.
type meshTest struct {
	*Lab
	helloPods []corev1.Pod // helloworld v1 and v2
	// clientPod and secondClientPod name the pods that send requests. Their
	// service accounts are "client" and "other".
	clientPod, secondClientPod string
	httpVIP                    string        // helloworld's VIP and HTTP port
	tcpVIP, grpcVIP            string        // helloworld's VIP and other ports
	waypointClient             PodMeshDialer // from clientPod through the waypoint
	defaultProxyImage          string        // of a waypoint without an annotation
}

// deploymentYAML returns a Deployment with one replica and a dedicated service
// account.
func deploymentYAML(name, app, version, image string, args ...string) string {
	probe := "readinessProbe: {httpGet: {path: /hello, port: 5000}, periodSeconds: 1}"
	if len(args) > 0 {
		probe = ""
	}
	return fmt.Sprintf(`---
apiVersion: v1
kind: ServiceAccount
metadata: {name: %[1]s, namespace: default}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s, namespace: default}
spec:
  replicas: 1
  selector: {matchLabels: {app: %[2]s, version: %[3]s}}
  template:
    metadata: {labels: {app: %[2]s, version: %[3]s, serves: hello}}
    spec:
      serviceAccountName: %[1]s
      containers:
      - name: main
        image: %[4]s
        args: [%[5]s]
        securityContext: {runAsUser: 1000, runAsGroup: 1000, readOnlyRootFilesystem: true}
        %[6]s
`, name, app, version, image, strings.Join(args, ", "), probe)
}

// policyYAML returns the manifest of an ALLOW AuthorizationPolicy with the
// given target reference and a single rule.
func policyYAML(name, target, rule string) string {
	return fmt.Sprintf(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: %s, namespace: default}
spec:
  targetRefs: [%s]
  action: ALLOW
  rules: [%s]
`, name, target, rule)
}

// getOnlyPolicy allows only GET requests to helloworld. Most steps use it.
var getOnlyPolicy = policyYAML("get-only", "{kind: Service, group: '', name: helloworld}", allowGETRule)

const allowGETRule = `{to: [{operation: {methods: [GET]}}]}`

func (mt *meshTest) applyManifests(ctx context.Context, t *testing.T, yaml string) {
	t.Helper()
	testutil.NoError(t, mt.Apply(ctx, yaml))
}

// applyManifestsWithCleanup applies yaml and deletes its objects when the step
// ends, if they still exist.
func (mt *meshTest) applyManifestsWithCleanup(ctx context.Context, t *testing.T, yaml string) {
	t.Helper()
	t.Cleanup(func() { mt.deleteManifests(ctx, t, yaml) })
	mt.applyManifests(ctx, t, yaml)
}

func (mt *meshTest) deleteManifests(ctx context.Context, t *testing.T, yaml string) {
	t.Helper()
	if err := mt.Delete(ctx, yaml); err != nil {
		t.Error(err)
	}
}

func (mt *meshTest) waitForReadyPods(ctx context.Context, t *testing.T, selector string, n int) []corev1.Pod {
	t.Helper()
	pods, err := mt.WaitForReadyPods(ctx, testNamespace, selector, n, 90*time.Second)
	testutil.NoError(t, err)
	return pods
}

// waitForWaypointReplacement waits until there is exactly one waypoint pod,
// which is ready and is not the pod named old.
func (mt *meshTest) waitForWaypointReplacement(ctx context.Context, t *testing.T, old string) {
	t.Helper()
	testutil.Within(t, 2*time.Minute, func() error {
		pods, err := mt.WaitForReadyPods(ctx, testNamespace, waypointPodSelector, 1, 0)
		if err == nil && pods[0].Name == old {
			err = fmt.Errorf("pod %s has not been replaced", old)
		}
		return err
	})
}

// connectWaypointClient creates mt.waypointClient and waits until a request
// through the waypoint succeeds.
func (mt *meshTest) connectWaypointClient(ctx context.Context, t *testing.T) {
	t.Helper()
	var err error
	if mt.waypointClient, err = mt.ClientViaWaypoint(ctx, testNamespace, mt.clientPod, waypointName); err != nil {
		t.Fatal(err)
	}
	mt.retryRequestUntilStatus(t, mt.waypointClient.HTTPClient(mt.httpVIP, false), http.MethodGet, http.StatusOK)
}

func (mt *meshTest) annotateGateway(ctx context.Context, t *testing.T, key, value string) {
	t.Helper()
	resource, err := mt.manifests.resourceClientFor(ctx, objectRef("Gateway", waypointName))
	testutil.NoError(t, err)
	patch := fmt.Appendf(nil, annotationPatchFormat, key, value)
	if _, err := resource.Patch(ctx, waypointName, types.MergePatchType, patch, metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
}

func objectRef(kind, name string) *unstructured.Unstructured {
	version := map[string]string{"Gateway": "gateway.networking.k8s.io/v1", "Service": "v1"}[kind]
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": version, "kind": kind, "metadata": map[string]any{"name": name, "namespace": testNamespace},
	}}
}

// checkStatusCondition returns an error unless the given status condition of
// the object is True.
func (mt *meshTest) checkStatusCondition(ctx context.Context, kind, name, condition string) error {
	resource, err := mt.manifests.resourceClientFor(ctx, objectRef(kind, name))
	if err != nil {
		return err
	}
	o, err := resource.Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	conditions, _, err := unstructured.NestedSlice(o.Object, "status", "conditions")
	if err != nil {
		return err
	}
	for _, c := range conditions {
		if c, ok := c.(map[string]any); ok && c["type"] == condition && c["status"] == "True" {
			return nil
		}
	}
	return fmt.Errorf("%s %s: want the condition %s to be True, got %v", kind, name, condition, conditions)
}

// A helloResponse is the result of one request to helloworld.
type helloResponse struct {
	status         int
	backendVersion string // helloworld's version, if it responded
	body           string
	connReused     bool // the connection had been used before
	err            error
}

func (r helloResponse) String() string {
	if r.err != nil {
		return r.err.Error()
	}
	return fmt.Sprintf("%d %q", r.status, r.body)
}

// sendHello sends one request for /hello. The URL names the helloworld Service
// as a client in the mesh would. The headers argument holds alternating names
// and values.
func sendHello(client *http.Client, method string, headers ...string) helloResponse {
	return sendRequestToPath(client, method, "/hello", headers...)
}

func sendRequestToPath(client *http.Client, method, path string, headers ...string) helloResponse {
	r, err := http.NewRequest(method, "http://helloworld.default.svc.cluster.local:5000"+path, nil)
	if err != nil {
		return helloResponse{err: err}
	}
	for i := 0; i+1 < len(headers); i += 2 {
		r.Header.Add(headers[i], headers[i+1])
	}
	kept := false
	r = r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{
		GotConn: func(c httptrace.GotConnInfo) { kept = c.Reused },
	}))
	response, err := client.Do(r)
	if err != nil {
		return helloResponse{err: err}
	}
	body, err := io.ReadAll(response.Body)
	_ = response.Body.Close() // the body was read or aborted
	a := helloResponse{status: response.StatusCode, body: string(body), connReused: kept, err: err}
	if rest, ok := strings.CutPrefix(a.body, "Hello version: "); ok {
		a.backendVersion, _, _ = strings.Cut(rest, ",")
	}
	return a
}

func mustSendHello(t *testing.T, client *http.Client, method string) helloResponse {
	t.Helper()
	r := sendHello(client, method)
	if r.err != nil {
		t.Fatalf("%s request failed: %v", method, r.err)
	}
	return r
}

// retryRequestUntilStatus repeats a request until the response has the given
// status. A change takes time to propagate from the API server through istiod
// to the waypoint.
func (mt *meshTest) retryRequestUntilStatus(t *testing.T, client *http.Client, method string, status int) {
	t.Helper()
	testutil.Within(t, 30*time.Second, func() error {
		if r := sendHello(client, method); r.err != nil || r.status != status {
			return fmt.Errorf("%s: %s, want %d", method, r, status)
		}
		return nil
	})
}

// logDiagnostics logs the pod states and the waypoint and istiod logs after a
// failure.
func (mt *meshTest) logDiagnostics(t *testing.T) {
	pods, err := mt.KubeClient.CoreV1().Pods(testNamespace).List(context.Background(), metav1.ListOptions{})
	if err != nil {
		t.Log(err)
		return
	}
	for _, p := range pods.Items {
		t.Logf("pod %s: %s, ready %v, restarts %d, %s", p.Name, p.Status.Phase, isPodReady(&p), restartCount(&p),
			p.Status.Message)
		if log, err := mt.PodLog(testNamespace, p.Name); err == nil && strings.HasPrefix(p.Name, waypointName) {
			t.Logf("its log:\n%s", lastBytes(log, 6000))
		}
	}
	t.Logf("istiod:\n%s", mt.IstiodLog())
}

func restartCount(p *corev1.Pod) (n int32) {
	for _, c := range p.Status.ContainerStatuses {
		n += c.RestartCount
	}
	return n
}

func lastBytes(s string, n int) string {
	if len(s) > n {
		return s[len(s)-n:]
	}
	return s
}
