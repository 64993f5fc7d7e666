//go:build multicluster

package multicluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/lab"
	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) {
	_, err := envoy.Binary(context.Background()) // the lab has no network
	if err = errors.Join(err, netns.RequireIptables()); err != nil {
		fmt.Fprintln(os.Stderr, "lab:", err)
		os.Exit(1)
	}
	os.Exit(lab.Main(m, lab.EnvoyPrograms()...))
}

const (
	envoyImage       = "gowaypoint.lab/istio-proxy:test"
	waypointSelector = "gateway.networking.k8s.io/gateway-name=waypoint"
	gatewayName      = "istio-eastwestgateway"
	// applyTimeout is how long the mesh may take to apply a change on a busy machine.
	applyTimeout = 90 * time.Second
)

// A mesh is the two clusters with testdata/shop.yaml applied. Its clients are
// pods in East.
type mesh struct {
	*lab.Mesh
	front, other client
	cartIP       string // in East
	gateway      string // "envoy" or "gowaypoint"
	// lost holds "N of M" requests by disruption, and then by gateway.
	lost map[string]map[string]string
}

func TestTwoClusters(t *testing.T) {
	m := startMesh(t)
	for _, gateway := range []string{"envoy", "gowaypoint"} {
		t.Run(gateway, func(t *testing.T) {
			if gateway != m.gateway {
				m.switchGateways(t, gateway)
			}
			// Each scenario undoes its changes.
			t.Run("basics", m.testBasics)
			t.Run("failover", m.testFailover)
			t.Run("ports", m.testPorts)
			t.Run("stalls", m.testStalls)
			t.Run("distance", m.testDistance)
			t.Run("diagnosis", m.testDiagnosis)
			t.Run("commands", m.testCommands)
			t.Run("mixed", m.testIngressAndSidecars)
			t.Run("dispatch", m.testGatewayDispatch)
			t.Run("strangers", m.testUnauthenticatedClients)
			t.Run("disruptions", m.testDisruptions)
			if gateway == "gowaypoint" {
				t.Run("operations", m.testGatewayOperations)
				t.Run("passthrough", m.testPassthroughPortIsReported)
			}
		})
	}
	t.Run("switch", func(t *testing.T) {
		if m.gateway == "envoy" { // the run above was filtered out
			m.switchGateways(t, "gowaypoint")
		}
		m.switchGateways(t, "envoy")
	})
	t.Run("chart", m.testChart) // last, because it replaces the waypoints
	for _, name := range slices.Sorted(maps.Keys(m.lost)) {
		t.Logf("lost requests, %s: %v", name, m.lost[name])
	}
}

func startMesh(t *testing.T) *mesh {
	image, err := lab.EnvoyImage(t.Context())
	testutil.NoError(t, err)
	clusters, err := lab.StartMesh(t.Context(), lab.Options{
		ExtraImages:        map[string]runner.Image{envoyImage: image},
		IstioInstallValues: []string{"values.global.proxy.image=" + envoyImage},
	}, t.Logf)
	testutil.NoError(t, err)
	t.Cleanup(clusters.Stop)
	m := &mesh{Mesh: clusters, gateway: "envoy", lost: map[string]map[string]string{}}
	m.apply(t, readManifest(t, "shop.yaml"))
	for _, c := range m.Clusters() {
		readyPod(t, c, "shop", "app=cart")
		readyPod(t, c, "shop", waypointSelector)
		run(t, c, "kubectl label service waypoint -n shop istio.io/global=true") // as in Istio's failover guide
	}
	m.front = podClient(t, m.East, "web", "app=front")
	m.other = podClient(t, m.East, "web", "app=other")
	m.cartIP = run(t, m.East, "kubectl get service cart -n shop -o jsonpath={.spec.clusterIP}")
	m.front.expect(t, m.get(80), "200 east", "200 west")
	return m
}

func readManifest(t *testing.T, name string) string {
	t.Helper()
	return testutil.ReadFile(t, "testdata/"+name)
}

// apply applies manifests to both clusters, with CLUSTER replaced.
func (m *mesh) apply(t *testing.T, manifests string) {
	t.Helper()
	for _, c := range m.Clusters() {
		testutil.NoError(t, c.Apply(context.Background(), strings.ReplaceAll(manifests, "CLUSTER", c.Name)))
	}
}

// run runs a shell command that must succeed, and returns its output. It also
// works in a cleanup function.
func run(t *testing.T, c *lab.Cluster, line string) string {
	t.Helper()
	out, err := c.RunShellCommand(context.Background(), line)
	if err != nil {
		t.Fatalf("%s: %s: %v\n%s", c.Name, line, err, out)
	}
	return out
}

// containsAll returns an error unless text contains each of the parts.
func containsAll(text string, parts ...string) error {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			return fmt.Errorf("%q is missing from:\n%s", part, text)
		}
	}
	return nil
}

// expectOutput runs a shell command until its output contains each of the parts.
func expectOutput(t *testing.T, c *lab.Cluster, line string, parts ...string) {
	t.Helper()
	testutil.Within(t, applyTimeout, func() error {
		out, _ := c.RunShellCommand(t.Context(), line) // the output shows a failure
		return containsAll(out, parts...)
	})
}

func waitForPods(t *testing.T, c *lab.Cluster, namespace, selector string, n int) []corev1.Pod {
	t.Helper()
	pods, err := c.WaitForReadyPods(context.Background(), namespace, selector, n, 2*applyTimeout)
	if err != nil {
		t.Fatalf("%s: %v", c.Name, err)
	}
	return pods
}

// readyPod waits until selector matches exactly one pod, which is ready.
func readyPod(t *testing.T, c *lab.Cluster, namespace, selector string) *corev1.Pod {
	t.Helper()
	return &waitForPods(t, c, namespace, selector, 1)[0]
}

// podNetwork returns the network of the only pod that selector matches.
func podNetwork(t *testing.T, c *lab.Cluster, namespace, selector string) *netns.Namespace {
	t.Helper()
	network, err := c.PodNetwork(namespace, readyPod(t, c, namespace, selector).Name)
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = network.Close() }) // nothing was written
	return network
}

// A workload is a Deployment with one pod.
type workload struct {
	cluster                   *lab.Cluster
	namespace, name, selector string
}

func cartIn(c *lab.Cluster) workload     { return workload{c, "shop", "cart-" + c.Name, "app=cart"} }
func waypointIn(c *lab.Cluster) workload { return workload{c, "shop", "waypoint", waypointSelector} }
func gatewayIn(c *lab.Cluster) workload {
	return workload{c, "istio-system", gatewayName, lab.EastWestGatewaySelector}
}

func (w workload) scale(t *testing.T, n int) {
	t.Helper()
	run(t, w.cluster, fmt.Sprintf("kubectl scale deployment %s -n %s --replicas %d", w.name, w.namespace, n))
	waitForPods(t, w.cluster, w.namespace, w.selector, n)
}

// remove scales w to 0 until the end of the test.
func (w workload) remove(t *testing.T) {
	t.Helper()
	t.Cleanup(func() { w.scale(t, 1) })
	w.scale(t, 0)
}

// replace runs a command that replaces the pod of w, and waits until only the
// new pod is left.
func (w workload) replace(t *testing.T, line string) {
	t.Helper()
	old := w.pod(t).Name
	run(t, w.cluster, line)
	testutil.Within(t, applyTimeout, func() error {
		_, err := w.cluster.KubeClient.CoreV1().Pods(w.namespace).Get(context.Background(), old, metav1.GetOptions{})
		if err == nil {
			return fmt.Errorf("pod %s still exists", old)
		}
		return nil
	})
	w.pod(t)
}

func (w workload) restart(t *testing.T) {
	t.Helper()
	w.replace(t, "kubectl rollout restart deployment "+w.name+" -n "+w.namespace)
}

func (w workload) pod(t *testing.T) *corev1.Pod {
	t.Helper()
	return readyPod(t, w.cluster, w.namespace, w.selector)
}

// admin returns the response of the admin port of w.
func (w workload) admin(t *testing.T, path string) string {
	t.Helper()
	body, err := podClient(t, w.cluster, w.namespace, w.selector).fetch(request{url: "http://127.0.0.1:15000/" + path})
	testutil.NoError(t, err)
	return body
}

// expectSeries waits until w has a series of the metric with all of the labels,
// each written as NAME="VALUE".
func (w workload) expectSeries(t *testing.T, metric string, labels ...string) {
	t.Helper()
	testutil.Within(t, applyTimeout, func() error {
		var all []string
		for line := range strings.Lines(w.admin(t, "stats/prometheus")) {
			if !strings.HasPrefix(line, metric+"{") {
				continue
			}
			if containsAll(line, labels...) == nil {
				return nil
			}
			all = append(all, line)
		}
		return fmt.Errorf("no series of %s has %v:\n%s", metric, labels, strings.Join(all, ""))
	})
}

// externalIP returns the address of a Service's load balancer.
func externalIP(t *testing.T, c *lab.Cluster, namespace, service string) string {
	t.Helper()
	return run(t, c, fmt.Sprintf("kubectl get service %s -n %s -o jsonpath={.status.loadBalancer.ingress[0].ip}",
		service, namespace))
}

// setRules replaces one iptables table of network until the end of the test, or
// until the returned function is called. A nil network is the router's.
func setRules(t *testing.T, network *netns.Namespace, table string, rules ...string) (undo func()) {
	t.Helper()
	set := func(rules []string) {
		restore := func() error {
			return netns.RestoreIptables(strings.Join(slices.Concat([]string{"*" + table}, rules, []string{"COMMIT\n"}), "\n"))
		}
		var err error
		if network == nil {
			err = restore()
		} else {
			err = network.Do(restore)
		}
		testutil.NoError(t, err)
	}
	set(rules)
	undo = func() { set(nil) }
	t.Cleanup(undo)
	return undo
}
