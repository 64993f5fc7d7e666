//go:build lab

package lab

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// This file has the steps in which something changes or fails while requests
// are in flight.

// testConfigChangesUnderLoad makes 100 policy and endpoint changes through the
// API server. Meanwhile it sends requests that are allowed both before and
// after each change, and none of them may fail.
func (mt *meshTest) testConfigChangesUnderLoad(ctx context.Context, t *testing.T) {
	load := startLoad(t, mt.waypointClient, mt.httpVIP, 2000)
	keepAliveClients := make([]*http.Client, 4) // one connection each, open throughout
	for i := range keepAliveClients {
		keepAliveClients[i] = mt.waypointClient.HTTPClient(mt.httpVIP, true)
		mustSendHello(t, keepAliveClients[i], http.MethodGet)
	}
	t.Cleanup(func() {
		mt.deleteManifests(ctx, t, getOnlyPolicy)
		mt.addOrRemovePodFromService(ctx, t, mt.helloPods[1].Name, true)
	})
	began := time.Now()
	for range 25 {
		mt.applyManifests(ctx, t, getOnlyPolicy)
		mt.waitForPolicyChange(t, keepAliveClients, http.StatusForbidden)
		mt.addOrRemovePodFromService(ctx, t, mt.helloPods[1].Name, false)
		mt.waitForBackendVersions(t, mt.helloPods[0].Labels["version"])
		mt.deleteManifests(ctx, t, getOnlyPolicy)
		mt.waitForPolicyChange(t, keepAliveClients, http.StatusOK)
		mt.addOrRemovePodFromService(ctx, t, mt.helloPods[1].Name, true)
		mt.waitForBackendVersions(t, "v1", "v2")
	}
	t.Logf("100 changes took %v to take effect", time.Since(began).Round(time.Millisecond))
	load.stopAndCheck(t)
}

// waitForPolicyChange waits until a POST on a new tunnel gets the given status,
// which shows that a policy change is active. It then verifies that the next
// request of each of keepAliveClients gets the same status.
func (mt *meshTest) waitForPolicyChange(t *testing.T, keepAliveClients []*http.Client, status int) {
	t.Helper()
	mt.retryRequestUntilStatus(t, mt.waypointClient.HTTPClient(mt.httpVIP, false), http.MethodPost, status)
	for _, client := range keepAliveClients {
		if r := mustSendHello(t, client, http.MethodPost); r.status != status || !r.connReused {
			t.Errorf("next request on a keep-alive connection (reused: %v) = %s, want %d", r.connReused, r, status)
		}
	}
}

// addOrRemovePodFromService adds pod to the helloworld Service or removes it,
// by changing a label. The pod keeps running.
func (mt *meshTest) addOrRemovePodFromService(ctx context.Context, t *testing.T, pod string, in bool) {
	t.Helper()
	patch := fmt.Appendf(nil, `{"metadata":{"labels":{"serves":%q}}}`,
		map[bool]string{true: "hello", false: "nothing"}[in])
	_, err := mt.KubeClient.CoreV1().Pods(testNamespace).Patch(ctx, pod, types.MergePatchType, patch,
		metav1.PatchOptions{})
	if err != nil {
		t.Error(err)
	}
}

// waitForBackendVersions waits until responses arrive from exactly the versions
// in want.
func (mt *meshTest) waitForBackendVersions(t *testing.T, want ...string) {
	t.Helper()
	client := mt.waypointClient.HTTPClient(mt.httpVIP, true)
	defer client.CloseIdleConnections()
	testutil.Within(t, 30*time.Second, func() error {
		seen := map[string]bool{}
		// With random balancing over two versions, 20 requests miss one of them
		// only once in 500,000 tries.
		for range 20 {
			r := sendHello(client, http.MethodGet)
			if r.err != nil || r.status != http.StatusOK {
				return fmt.Errorf("GET response = %s, want 200", r)
			}
			seen[r.backendVersion] = true
		}
		if got := slices.Sorted(maps.Keys(seen)); !slices.Equal(got, want) {
			return fmt.Errorf("responses came from %q, want %q", got, want)
		}
		return nil
	})
}

func (mt *meshTest) testIstiodOutage(ctx context.Context, t *testing.T) {
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0]
	load := startLoad(t, mt.waypointClient, mt.httpVIP, lightLoadRequestsPerSecond)
	mt.KillIstiod()
	restarted := false
	defer func() {
		if !restarted { // later steps need istiod
			if err := mt.StartIstiod(ctx); err != nil {
				t.Error(err)
			}
		}
	}()
	time.Sleep(5 * time.Second) // allows several reconnection attempts
	if _, err := mt.FetchIdentity(ctx, testNamespace, "client"); err == nil {
		t.Error("FetchIdentity() succeeded while istiod is down, want an error")
	}
	if now := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0]; now.Name != pod.Name {
		t.Errorf("the waypoint pod is %s, want %s still running", now.Name, pod.Name)
	}
	restarted = true
	testutil.NoError(t, mt.StartIstiod(ctx))
	// Verify that configuration reaches the waypoint again.
	client := mt.waypointClient.HTTPClient(mt.httpVIP, true)
	mt.applyManifestsWithCleanup(ctx, t, getOnlyPolicy)
	mt.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusForbidden)
	mt.deleteManifests(ctx, t, getOnlyPolicy)
	mt.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusOK)
	load.stopAndCheck(t)
	// A real ztunnel backs off for up to 15 s between reconnection attempts.
	// Until it reconnects, it does not learn of pod changes, so replacing a
	// waypoint in that time would lose requests.
	testutil.Within(t, time.Minute, func() error {
		return mt.checkZtunnelsConnected(ctx, mt.clientPod, mt.secondClientPod)
	})
}

func (mt *meshTest) testWaypointCrash(ctx context.Context, t *testing.T) {
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0]
	testutil.NoError(t, mt.PodRunner.CrashPodContainer(testNamespace, pod.Name))
	testutil.Within(t, time.Minute, func() error {
		pods, err := mt.WaitForReadyPods(ctx, testNamespace, waypointPodSelector, 1, 0)
		if err == nil && restartCount(&pods[0]) != restartCount(&pod)+1 {
			err = fmt.Errorf("%d restarts, want one more than %d", restartCount(&pods[0]), restartCount(&pod))
		}
		return err
	})
	mt.retryRequestUntilStatus(t, mt.waypointClient.HTTPClient(mt.httpVIP, false), http.MethodGet, http.StatusOK)
}

func (mt *meshTest) testRollingRestart(ctx context.Context, t *testing.T) {
	old := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0]
	observer := mt.newWaypointTunnelPool(ctx, t)
	load := startLoad(t, mt.waypointClient, mt.httpVIP, lightLoadRequestsPerSecond)
	// These slow requests ensure that a response is in progress when SIGTERM
	// arrives.
	slow := startLoadOnPath(t, mt.waypointClient, mt.httpVIP, "/hello?wait=3s", 4)
	goneAway := make(chan time.Time, 1)
	watching, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for watching.Err() == nil {
			if gone, _ := observer.ConnCounts(); gone > 0 {
				goneAway <- time.Now()
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
	time.Sleep(time.Second)
	patch := fmt.Sprintf(`{"spec":{"template":{"metadata":{"annotations":{"kubectl.kubernetes.io/restartedAt":%q}}}}}`,
		time.Now().Format(time.RFC3339)) // as kubectl rollout restart does
	_, err := mt.KubeClient.AppsV1().Deployments(testNamespace).Patch(ctx, waypointName,
		types.StrategicMergePatchType,
		[]byte(patch), metav1.PatchOptions{})
	testutil.NoError(t, err)
	mt.waitForWaypointReplacement(ctx, t, old.Name)
	time.Sleep(time.Second)
	load.stopAndCheck(t)
	slow.stopAndCheck(t)
	exit, ok := mt.PodRunner.LastContainerExit(testNamespace, old.Name)
	if !ok {
		t.Fatalf("no exit is recorded for the old waypoint %s", old.Name)
	}
	if exit.Code != 0 {
		t.Fatalf("exit code of the old waypoint = %d, want 0", exit.Code)
	}
	if exit.SignaledAt.IsZero() {
		t.Fatal("the old waypoint exited without a signal, want an exit after SIGTERM")
	}
	t.Logf("the old waypoint took %v to exit", exit.ShutdownDuration)
	select {
	case at := <-goneAway:
		// Only a GOAWAY makes ztunnels stop using their pooled connections. Two
		// seconds allow for a slow machine but are well short of the
		// five-second drain.
		if after := at.Sub(exit.SignaledAt); after < 0 || after > 2*time.Second {
			t.Errorf("GOAWAY arrived %v after SIGTERM, want within 2s", after)
		}
	default:
		t.Error("received no GOAWAY during the restart, want one")
	}
}

// newWaypointTunnelPool returns a pool that connects to the waypoint
// independently of the clients' ztunnels. The pool has one connection, which
// has already served a request.
func (mt *meshTest) newWaypointTunnelPool(ctx context.Context, t *testing.T) *ztun.Pool {
	t.Helper()
	o, err := mt.NewWaypointTunnelPool(ctx, testNamespace, "client", waypointName)
	testutil.NoError(t, err)
	t.Cleanup(o.Close)
	if r := mustSendHello(t, o.HTTPClient(mt.httpVIP, false), http.MethodGet); r.status != http.StatusOK {
		t.Fatalf("GET response = %s, want 200", r)
	}
	return o
}

func (mt *meshTest) testCertificateRotation(ctx context.Context, t *testing.T) {
	const ttl = 30 * time.Second
	old := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0]
	load := startLoad(t, mt.waypointClient, mt.httpVIP, lightLoadRequestsPerSecond)
	mt.applyManifests(ctx, t, fmt.Sprintf(`
apiVersion: networking.istio.io/v1beta1
kind: ProxyConfig
metadata: {name: short-lived, namespace: default}
spec:
  selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: waypoint}}
  environmentVariables: {SECRET_TTL: %s}
`, ttl))
	// istiod reads ProxyConfig only when it renders the Gateway, so change the
	// Gateway.
	mt.annotateGateway(ctx, t, "gowaypoint.lab/changed", time.Now().Format(time.RFC3339))
	mt.waitForWaypointReplacement(ctx, t, old.Name)
	observer := mt.newWaypointTunnelPool(ctx, t)
	seen := map[string]bool{}
	began := time.Now()
	for time.Since(began) < 2*ttl {
		observer.StopReusingConns() // force a new handshake
		if r := mustSendHello(t, observer.HTTPClient(mt.httpVIP, false), http.MethodGet); r.status != http.StatusOK {
			t.Fatalf("GET response = %s, want 200", r)
		}
		leaf := observer.PeerCertificate()
		// istiod backdates to allow for clock skew.
		if life := leaf.NotAfter.Sub(leaf.NotBefore); life > ttl+5*time.Minute {
			t.Fatalf("the certificate is valid for %v, want about %v", life, ttl)
		}
		if key, ok := leaf.PublicKey.(*ecdsa.PublicKey); !ok || key.Curve != elliptic.P256() {
			t.Fatalf("the certificate has an %v key, want ECDSA P-256 by default", leaf.PublicKeyAlgorithm)
		}
		if left := time.Until(leaf.NotAfter); left <= 0 {
			t.Errorf("the certificate expired %v ago, want a valid one", -left)
		}
		seen[leaf.SerialNumber.String()] = true
		time.Sleep(time.Second)
	}
	if len(seen) < 3 {
		t.Errorf("%d certificates in %v with a life of %v each, want at least 3", len(seen), 2*ttl, ttl)
	}
	load.stopAndCheck(t)
}

// testAccessLogsHaveNoErrors checks the access logs of all waypoint pods so
// far. It catches errors that a client did not notice because the request was
// retried.
func (mt *meshTest) testAccessLogsHaveNoErrors(_ context.Context, t *testing.T) {
	files, err := filepath.Glob(mt.PodRunner.LogPath(testNamespace, waypointName+"-*"))
	// There must be logs of the first pod, its replacement, and the pod with
	// short-lived certificates.
	if err != nil || len(files) < 3 {
		t.Fatalf("waypoint logs = %q, %v, want at least three", files, err)
	}
	requests, errors := 0, 0
	logLine := regexp.MustCompile(`^\[[^]]+\] "[^"]*" (\d+) (\S+) `)
	for _, file := range files {
		for line := range strings.Lines(testutil.ReadFile(t, file)) {
			found := logLine.FindStringSubmatch(line)
			if found == nil {
				continue
			}
			requests++
			if code, flags := found[1], found[2]; code >= "500" || !hasBenignResponseFlags(code, flags) {
				if errors++; errors <= 5 {
					t.Errorf("%s logs a failed request: %s", filepath.Base(file), line)
				}
			}
		}
	}
	t.Logf("%d lines in %d access logs, %d errors", requests, len(files), errors)
}

// hasBenignResponseFlags reports whether an access log entry's Envoy response
// flags are harmless in this test, given the entry's status code. In addition
// to "-" (no flags), it accepts the following:
//   - DC (downstream connection closed) and DR (downstream reset) occur when a
//     client leaves a WebSocket or a gRPC stream. For gRPC, the flag depends on
//     whether the client sends RST_STREAM before it closes the connection.
//   - UC (upstream connection closed) with status 101 occurs when a server
//     closes a WebSocket after the client did. Envoy logs the same.
func hasBenignResponseFlags(code, flags string) bool {
	return flags == "-" || flags == "DC" || flags == "DR" || (code == "101" && flags == "UC")
}
