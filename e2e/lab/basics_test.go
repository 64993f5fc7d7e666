//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	testNamespace       = "default"
	waypointName        = "waypoint" // istioctl's default name for the Gateway
	waypointPodSelector = "gateway.networking.k8s.io/gateway-name=" + waypointName
)

func (mt *meshTest) deployHelloworld(ctx context.Context, t *testing.T) {
	mt.applyManifests(ctx, t, `
apiVersion: v1
kind: Namespace
metadata: {name: default, labels: {istio.io/dataplane-mode: ambient}}
---
apiVersion: v1
kind: Service
metadata: {name: helloworld, namespace: default}
spec:
  selector: {app: helloworld, serves: hello}
  ports: [{name: http, port: 5000}, {name: tcp, port: 5001}, {name: grpc, port: 5002}]
`+deploymentYAML("helloworld-v1", "helloworld", "v1", HelloV1Image)+
		deploymentYAML("helloworld-v2", "helloworld", "v2", HelloV2Image)+
		deploymentYAML("client", "client", "v1", HelloV1Image, "pause")+
		deploymentYAML("other", "other", "v1", HelloV1Image, "pause"))
	mt.helloPods = mt.waitForReadyPods(ctx, t, "app=helloworld", 2)
	mt.clientPod = mt.waitForReadyPods(ctx, t, "app=client", 1)[0].Name
	mt.secondClientPod = mt.waitForReadyPods(ctx, t, "app=other", 1)[0].Name
	for port, vip := range map[uint16]*string{5000: &mt.httpVIP, 5001: &mt.tcpVIP, 5002: &mt.grpcVIP} {
		var err error
		if *vip, err = mt.VIP(ctx, testNamespace, "helloworld", port); err != nil {
			t.Fatal(err)
		}
	}
}

func (mt *meshTest) testDirectHBONE(ctx context.Context, t *testing.T) {
	for _, pod := range mt.helloPods {
		if pod.Annotations[redirectionAnnotation] != "enabled" {
			t.Errorf("pod %s is not marked as an HBONE endpoint", pod.Name)
		}
		pool, err := mt.DirectClient(ctx, testNamespace, mt.clientPod, pod.Status.PodIP)
		testutil.NoError(t, err)
		defer pool.Close()
		r := mustSendHello(t, pool.HTTPClient(pod.Status.PodIP+":5000", true), http.MethodGet)
		if r.status != http.StatusOK || r.backendVersion != pod.Labels["version"] {
			t.Errorf("response of pod %s = %s, want 200 from its version", pod.Name, r)
		}
		peers, err := mt.PeerIdentities(pod.Status.PodIP)
		if err != nil || !slices.Equal(peers, []string{FormatSPIFFEID(testNamespace, "client")}) {
			t.Errorf("peers of pod %s = %q, %v, want only the client", pod.Name, peers, err)
		}
	}
}

// testKubeletAPI verifies exec, logs and port forwarding. As with kubectl and
// istioctl, these calls go through the API server to the pod runner's kubelet
// API.
func (mt *meshTest) testKubeletAPI(ctx context.Context, t *testing.T) {
	pod := mt.helloPods[0]
	version := pod.Labels["version"]
	out, err := mt.Exec(ctx, testNamespace, pod.Name, "/helloworld", "version")
	if err != nil || strings.TrimSpace(out) != version {
		t.Errorf("Exec() = %q, %v, want %q", out, err, version)
	}
	if _, err := mt.Exec(ctx, testNamespace, pod.Name, "/helloworld", "nonsense"); err == nil ||
		!strings.Contains(err.Error(), "exit code 1") {
		t.Errorf("Exec() of a failing command = %v, want exit code 1", err)
	}
	if _, err := mt.Exec(ctx, testNamespace, pod.Name, "curl"); err == nil {
		t.Error("Exec() of a missing command succeeded, want an error")
	}
	logs, err := mt.KubeClient.CoreV1().Pods(testNamespace).GetLogs(pod.Name, &corev1.PodLogOptions{}).DoRaw(ctx)
	if err != nil || !strings.Contains(string(logs), "version "+version+" serves") {
		t.Errorf("GetLogs() = %q, %v, want a line about version %v", logs, err, version)
	}
	if mt.release != "" {
		return // istioctl is of another version
	}
	// istioctl reaches istiod through a port that is forwarded to istiod's
	// mirror pod.
	out, err = mt.Istioctl(ctx, "proxy-status")
	if err != nil {
		t.Errorf("istioctl proxy-status failed: %v", err)
	}
	t.Log(out)
	out, err = mt.Istioctl(ctx, "version")
	if err != nil || !strings.Contains(out, "control plane version: 1.") {
		t.Errorf("istioctl version = %q, %v, want the control plane's version", out, err)
	}
}

func (mt *meshTest) applyWaypoint(ctx context.Context, t *testing.T) {
	args := []string{"waypoint", "apply", "-n", testNamespace, "--for", "all", "--enroll-namespace"}
	if mt.release != "" {
		args = append(args, "--revision", mt.revision)
	}
	out, err := mt.Istioctl(ctx, args...)
	testutil.NoError(t, err)
	t.Log(out)
	testutil.Within(t, time.Minute, func() error {
		d, err := mt.KubeClient.AppsV1().Deployments(testNamespace).Get(ctx, waypointName, metav1.GetOptions{})
		if err != nil {
			return fmt.Errorf("istiod's Deployment: %w", err)
		}
		mt.defaultProxyImage = d.Spec.Template.Spec.Containers[0].Image
		if mt.defaultProxyImage == WaypointImage {
			return fmt.Errorf("the image is already %s, want Istio's default", WaypointImage)
		}
		if _, err := mt.KubeClient.CoreV1().ServiceAccounts(testNamespace).Get(ctx, waypointName,
			metav1.GetOptions{}); err != nil {
			return fmt.Errorf("istiod's ServiceAccount: %w", err)
		}
		_, err = mt.KubeClient.CoreV1().Services(testNamespace).Get(ctx, waypointName, metav1.GetOptions{})
		return err
	})
}

func (mt *meshTest) switchGatewayToGowaypointImage(ctx context.Context, t *testing.T) {
	mt.annotateGateway(ctx, t, "sidecar.istio.io/proxyImage", WaypointImage)
	mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)
	testutil.Within(t, time.Minute, func() error {
		return mt.checkStatusCondition(ctx, "Gateway", waypointName, "Programmed")
	})
	testutil.Within(t, time.Minute, func() error {
		return mt.checkStatusCondition(ctx, "Service", "helloworld", "istio.io/WaypointBound")
	})
	mt.connectWaypointClient(ctx, t)
}

func (mt *meshTest) testAllowedWithoutPolicy(ctx context.Context, t *testing.T) {
	versions := map[string]int{}
	client := mt.waypointClient.HTTPClient(mt.httpVIP, false)
	for i := 0; i < 200 && len(versions) < 2; i++ {
		r := mustSendHello(t, client, http.MethodGet)
		if r.status != http.StatusOK {
			t.Fatalf("GET response = %s, want 200", r)
		}
		versions[r.backendVersion]++
	}
	if versions["v1"] == 0 || versions["v2"] == 0 {
		t.Errorf("responses by version = %v, want both versions", versions)
	}
	for _, method := range testedHTTPMethods {
		if a := mustSendHello(t, client, method); a.status != http.StatusOK {
			t.Errorf("%s response = %s, want 200", method, a)
		}
	}
	// The peer of each destination pod must be the waypoint, not the client.
	for _, pod := range mt.helloPods {
		peers, err := mt.PeerIdentities(pod.Status.PodIP)
		if err != nil || !slices.Contains(peers, FormatSPIFFEID(testNamespace, waypointName)) {
			t.Errorf("pod %s saw %q as its peers, want the waypoint (%v)", pod.Name, peers, err)
		}
	}
}

// testPodAddressViaWaypoint sends a CONNECT for a pod's own address to the
// waypoint, as ztunnel does for a workload that has a waypoint.
func (mt *meshTest) testPodAddressViaWaypoint(_ context.Context, t *testing.T) {
	for _, pod := range mt.helloPods {
		for range 3 { // repeat to rule out chance
			r := mustSendHello(t, mt.waypointClient.HTTPClient(pod.Status.PodIP+":5000", false), http.MethodGet)
			if r.status != http.StatusOK || r.backendVersion != pod.Labels["version"] {
				t.Errorf("response of pod %s = %s, want 200 from its version", pod.Name, r)
			}
		}
	}
}

func (mt *meshTest) testHTTPRoute(ctx context.Context, t *testing.T) {
	rules := `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: by-header, namespace: default}
spec:
  parentRefs: [{kind: Service, group: '', name: helloworld, port: 5000}]
  rules:
  - matches: [{headers: [{name: x-want, value: v2}]}]
    backendRefs: [{name: helloworld-v2, port: 5000}]
  - backendRefs: [{name: helloworld-v1, port: 5000}]
`
	services := ""
	for _, version := range []string{"v1", "v2"} {
		services += fmt.Sprintf(`---
apiVersion: v1
kind: Service
metadata: {name: helloworld-%[1]s, namespace: default}
spec:
  selector: {app: helloworld, version: %[1]s}
  ports: [{name: http, port: 5000}]
`, version)
	}
	mt.applyManifestsWithCleanup(ctx, t, services)
	mt.applyManifestsWithCleanup(ctx, t, rules)
	client := mt.waypointClient.HTTPClient(mt.httpVIP, true)
	testutil.Within(t, 30*time.Second, func() error {
		for range 5 {
			for want, headers := range map[string][]string{"v1": nil, "v2": {"x-want", "v2"}} {
				r := sendHello(client, http.MethodGet, headers...)
				if r.status != http.StatusOK || r.backendVersion != want {
					return fmt.Errorf("with headers %q: %s, want version %s", headers, r, want)
				}
			}
		}
		return nil
	})
	if mt.release != "" {
		// This istiod is not the default revision, so it writes no status for the route.
		cli := &waypointCLIRunner{meshTest: mt}
		cli.run(ctx, t, "waypoint status -n default", "0", "not checked: whether HTTPRoute by-header", "default revision")
	}
	mt.deleteManifests(ctx, t, rules)
	mt.deleteManifests(ctx, t, services)
	testutil.Within(t, 30*time.Second, func() error {
		for range 20 {
			if sendHello(client, http.MethodGet).backendVersion == "v2" {
				return nil
			}
		}
		return errors.New("only v1 receives requests, want both versions")
	})
}

func (mt *meshTest) testServicePolicy(ctx context.Context, t *testing.T) {
	mt.checkGetOnlyPolicy(ctx, t, getOnlyPolicy)
}

func (mt *meshTest) testGatewayPolicy(ctx context.Context, t *testing.T) {
	mt.checkGetOnlyPolicy(ctx, t,
		policyYAML("get-only-gateway",
			"{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}", allowGETRule))
}

// checkGetOnlyPolicy applies policy, verifies that it allows only GET, and
// removes it.
func (mt *meshTest) checkGetOnlyPolicy(ctx context.Context, t *testing.T, policy string) {
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name
	old, err := mt.PodLog(testNamespace, pod)
	testutil.NoError(t, err)
	mt.applyManifestsWithCleanup(ctx, t, policy)
	client := mt.waypointClient.HTTPClient(mt.httpVIP, true)
	mt.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusForbidden)
	for _, method := range testedHTTPMethods {
		r := mustSendHello(t, client, method)
		switch {
		case method == http.MethodGet:
			if r.status != http.StatusOK {
				t.Errorf("GET response = %s, want 200", r)
			}
		case r.status != http.StatusForbidden:
			t.Errorf("%s response = %s, want 403", method, r)
		case method != http.MethodHead && r.body != "RBAC: access denied":
			t.Errorf(`%s body = %q, want "RBAC: access denied"`, method, r.body)
		}
	}
	mt.waitForBackendVersions(t, "v1", "v2")
	// The log entry of a denied request names the matched policy, which is
	// "none" if no ALLOW policy matched.
	testutil.Within(t, 15*time.Second, func() error { // log lines may be flushed late
		log, err := mt.PodLog(testNamespace, pod)
		if err != nil {
			return err
		}
		for _, method := range testedHTTPMethods[1:] {
			line := `"` + method +
				` /hello HTTP/1.1" 403 - rbac_access_denied_matched_policy[none] `
			if !strings.Contains(log[len(old):], line) {
				return fmt.Errorf("no %s in the access log:\n%s", line, lastBytes(log, 2000))
			}
		}
		return nil
	})
	mt.deleteManifests(ctx, t, policy)
	for _, method := range testedHTTPMethods {
		mt.retryRequestUntilStatus(t, client, method, http.StatusOK)
	}
}

func (mt *meshTest) testPrincipalPolicy(ctx context.Context, t *testing.T) {
	policy := policyYAML("client-only", "{kind: Service, group: '', name: helloworld}",
		`{from: [{source: {principals: [cluster.local/ns/default/sa/client]}}]}`)
	mt.applyManifestsWithCleanup(ctx, t, policy)
	other, err := mt.ClientViaWaypoint(ctx, testNamespace, mt.secondClientPod, waypointName)
	testutil.NoError(t, err)
	defer other.Close()
	mt.retryRequestUntilStatus(t, other.HTTPClient(mt.httpVIP, true), http.MethodGet, http.StatusForbidden)
	r := mustSendHello(t, mt.waypointClient.HTTPClient(mt.httpVIP, true), http.MethodGet)
	if r.status != http.StatusOK {
		t.Errorf("response to the allowed principal = %s, want 200", r)
	}
	mt.deleteManifests(ctx, t, policy)
	mt.retryRequestUntilStatus(t, other.HTTPClient(mt.httpVIP, true), http.MethodGet, http.StatusOK)
}
