//go:build multicluster

package multicluster

import (
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	benchload "github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/lab"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func (m *mesh) testBasics(t *testing.T) {
	m.front.expect(t, m.get(80).showingHop(), "200 east X-Hop=east", "200 west X-Hop=east")
	m.front.expect(t, m.get(81), "200 east", "200 west")
	m.front.expect(t, m.get(82), "200 east", "200 west")
	m.front.expect(t, m.get(90), "east", "west")
	m.front.expect(t, m.get(80).withMethod(http.MethodPost), "403")
	m.other.expect(t, m.get(80), "403")
	waypointIn(m.East).expectSeries(t, "istio_requests_total", `source_cluster="east"`, `destination_cluster="west"`,
		`destination_workload="cart-west"`, `destination_principal="spiffe://cluster.local/ns/shop/sa/cart"`)
	expectOutput(t, m.East, "waypoint status -n shop", "is healthy")
	services := waypointIn(m.East).admin(t, "services?host=cart.shop.svc.cluster.local")
	if err := containsAll(strings.ReplaceAll(services, " ", ""), `"remote_cluster":"west"`, `"gateway":true`); err != nil {
		t.Error(err)
	}
}

func (m *mesh) testFailover(t *testing.T) {
	t.Run("to remote pods", func(t *testing.T) {
		traffic := m.startLoad(t)
		cartIn(m.East).remove(t)
		if lost, sent := traffic.finish(t); lost > 0 {
			t.Errorf("%d of %d requests failed, want none", lost, sent)
		}
		stream := m.get(80).showingHop() // the headers follow the pause
		stream.url += "?wait=10s"
		if got := m.front.once(stream); got != "200 west X-Hop=east" {
			t.Errorf("a response that takes 10 s = %q, want all of it from west", got)
		}
		const size = 5_000_000
		body, err := m.front.fetch(request{url: "http://" + m.cartIP + "/transfer", upload: size, timeout: time.Minute})
		if err != nil || len(body) != size {
			t.Errorf("transferred %d bytes (%v), want %d", len(body), err, size)
		}
	})
	t.Run("to the remote waypoint", func(t *testing.T) {
		traffic := m.startLoad(t)
		waypointIn(m.East).remove(t)
		traffic.finish(t)
		m.front.expect(t, m.get(80).showingHop(), "200 east X-Hop=west", "200 west X-Hop=west")
		m.other.expect(t, m.get(80), "403")
		waypointIn(m.West).expectSeries(t, "istio_requests_total", `source_cluster="east"`,
			`source_workload="front-east"`, `destination_cluster="west"`)
		expectOutput(t, m.West, "waypoint tap -n shop --last 1", "cart.shop.svc.cluster.local:80",
			"sa/other in cluster east")
	})
}

// testPorts covers clients of the remote waypoint, which name a host instead of
// an address.
func (m *mesh) testPorts(t *testing.T) {
	const policy = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: cart, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  action: %s
  rules: [{to: [{operation: {ports: ["%d"]}}]}]
`
	t.Cleanup(func() { m.apply(t, readManifest(t, "shop.yaml")) })
	waypointIn(m.East).remove(t)
	m.apply(t, fmt.Sprintf(policy, "ALLOW", 80))
	m.other.expect(t, m.get(80), "200 east", "200 west")
	m.other.expect(t, m.get(82), "403")
	m.apply(t, fmt.Sprintf(policy, "DENY", 81))
	m.other.expect(t, m.get(82), "200 east", "200 west")
	m.other.expect(t, m.get(81), "403")
}

// testStalls drops the packets of the waypoint's open upstream connections, like
// a NAT that has lost its state.
func (m *mesh) testStalls(t *testing.T) {
	cartIn(m.East).remove(t)
	m.front.expect(t, m.get(81), "200 west")
	network := podNetwork(t, m.East, "shop", waypointSelector)
	var sockets []byte
	if err := network.Do(func() (err error) {
		sockets, err = os.ReadFile("/proc/thread-self/net/tcp")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	var rules []string
	for line := range strings.Lines(string(sockets)) {
		// The addresses are in hexadecimal, and 3AA0 is port 15008.
		if f := strings.Fields(line); strings.HasSuffix(f[2], ":3AA0") {
			port, _ := strconv.ParseUint(f[1][len(f[1])-4:], 16, 16) // the kernel prints valid ports
			rules = append(rules, fmt.Sprintf("-A OUTPUT -p tcp --sport %d -j DROP", port),
				fmt.Sprintf("-A INPUT -p tcp --dport %d -j DROP", port))
		}
	}
	setRules(t, network, "filter", rules...)
	r, began := m.get(81), time.Now()
	r.timeout = 2 * time.Second
	if got := m.front.once(r); got != "error" {
		t.Fatalf("a request into the dead tunnel = %q, want a timeout", got)
	}
	for m.front.once(r) != "200 west" {
		if time.Since(began) > 30*time.Second {
			t.Fatal("the dead tunnel was not replaced within 30 s")
		}
	}
	t.Logf("requests succeed again after %v", time.Since(began).Round(time.Second))
}

// testDistance puts West a round trip of 250 ms away from a new waypoint.
func (m *mesh) testDistance(t *testing.T) {
	gateway := externalIP(t, m.West, "istio-system", gatewayName)
	link, err := benchload.NewDelayedLink("0.0.0.0:15008", gateway+":15008", 125*time.Millisecond, 1e8)
	testutil.NoError(t, err)
	defer link.Close()
	setRules(t, nil, "nat", "-A PREROUTING -p tcp -d "+gateway+" -j REDIRECT")
	waypoint := waypointIn(m.East)
	waypoint.restart(t)
	if lost, sent := m.startLoad(t).finish(t); lost > 0 {
		t.Errorf("%d of %d requests failed, want none", lost, sent)
	}
	m.front.expect(t, m.get(80), "200 east", "200 west")
	log, err := m.East.PodLog("shop", waypoint.pod(t).Name)
	testutil.NoError(t, err)
	for line := range strings.Lines(log) {
		if strings.Contains(line, "unresponsive") && strings.Contains(line, gateway) {
			t.Errorf("the waypoint skipped the healthy cluster: %s", line)
		}
	}
}

func (m *mesh) testDiagnosis(t *testing.T) {
	cartIn(m.East).remove(t)
	gateway := "east-west gateway " + externalIP(t, m.West, "istio-system", gatewayName) + ":15008"
	explains := func(t *testing.T, port int, parts ...string) {
		t.Helper()
		testutil.Within(t, applyTimeout, func() error {
			m.front.once(m.get(port))
			return containsAll(run(t, m.East, "waypoint tap -n shop --last 1"), parts...)
		})
	}
	waypointIn(m.East).restart(t) // close its tunnels
	t.Run("wrong targetPort", func(t *testing.T) {
		t.Cleanup(func() { m.apply(t, readManifest(t, "shop.yaml")) })
		err := m.West.Apply(t.Context(), strings.NewReplacer("CLUSTER", "west",
			"port: 82, targetPort: 5000", "port: 82, targetPort: 8099").Replace(readManifest(t, "shop.yaml")))
		testutil.NoError(t, err)
		testutil.Within(t, applyTimeout, func() error {
			if got := m.front.once(m.get(82)); got != "503" {
				waypointIn(m.East).restart(t)
				return fmt.Errorf("got %q, want 503", got)
			}
			return nil
		})
		explains(t, 82, "a pod in cluster west (behind "+gateway+") does not accept connections on the targetPort")
	})
	t.Run("unreachable pod", func(t *testing.T) {
		setRules(t, podNetwork(t, m.West, "shop", "app=cart"), "filter",
			"-A INPUT -p tcp --dport 15008 -j REJECT --reject-with tcp-reset")
		explains(t, 80, gateway+" in cluster west accepted the tunnel, but no connection to a pod")
	})
	t.Run("no gateway pod", func(t *testing.T) {
		gatewayIn(m.West).remove(t)
		explains(t, 80, "failed to connect to "+gateway+" in cluster west")
	})
}

// testCommands moves a global Service to another waypoint, while the pods of
// both clusters admit only the waypoint.
func (m *mesh) testCommands(t *testing.T) {
	const (
		policy = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: through-waypoint, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]
`
		apply = "waypoint apply --service-account cart -n shop --image " + lab.WaypointImage + " --yes"
		// After a failure, cart may still use the new waypoint, which may have no pods.
		cleanUp = `kubectl delete authorizationpolicy through-waypoint -n shop &&
kubectl label service cart -n shop --overwrite istio.io/use-waypoint=waypoint istio.io/use-waypoint-canary- &&
kubectl annotate service cart -n shop istio.io/use-waypoint-canary-weight- gowaypoint.io/waypoint-before- &&
kubectl delete gateway.gateway.networking.k8s.io cart-waypoint -n shop --ignore-not-found`
	)
	fixedPolicy := strings.Replace(policy, "sa/waypoint", "sa/waypoint, cluster.local/ns/shop/sa/cart-waypoint", 1)
	m.apply(t, policy)
	t.Cleanup(func() {
		for _, c := range m.Clusters() {
			run(t, c, cleanUp)
		}
		m.front.expect(t, m.get(80).showingHop(), "200 east X-Hop=east", "200 west X-Hop=east")
	})
	testutil.NoError(t, m.East.Apply(t.Context(), fixedPolicy))
	out, err := m.East.RunShellCommand(t.Context(), apply)
	if err == nil {
		t.Errorf("apply succeeded although West denies the new waypoint:\n%s", out)
	}
	if err := containsAll(out, "only this cluster was checked", "in every other cluster"); err != nil {
		t.Error(err)
	}
	m.front.expect(t, m.get(90), "east", "west")

	// Follow its advice.
	testutil.NoError(t, m.West.Apply(t.Context(), fixedPolicy))
	for _, c := range m.Clusters() {
		if err := containsAll(run(t, c, apply+" --other-clusters-prepared"), "were not verified"); err != nil {
			t.Error(err)
		}
	}
	m.front.expect(t, m.get(90), "east", "west")
	workload{m.East, "shop", "cart-waypoint", "gateway.networking.k8s.io/gateway-name=cart-waypoint"}.scale(t, 0)
	m.front.expect(t, m.get(80).showingHop(), "200 east X-Hop=west", "200 west X-Hop=west")
	for _, c := range m.Clusters() {
		run(t, c, "waypoint delete cart-waypoint -n shop --yes --other-clusters-prepared")
	}
	m.front.expect(t, m.get(80).showingHop(), "200 east X-Hop=east", "200 west X-Hop=east")
}

func (m *mesh) testIngressAndSidecars(t *testing.T) {
	testutil.NoError(t, m.East.Apply(t.Context(), readManifest(t, "mixed.yaml")))
	t.Cleanup(func() {
		run(t, m.East, "kubectl delete -n shop httproute/edge service/stock deployment/stock && "+
			"kubectl delete -n edge gateway edge")
	})
	readyPod(t, m.East, "edge", "gateway.networking.k8s.io/gateway-name=edge")
	sidecar := podClient(t, m.East, "shop", "app=stock")
	edge := "http://" + externalIP(t, m.East, "edge", "edge-istio")
	stock := "http://" + run(t, m.East, "kubectl get service stock -n shop -o jsonpath={.spec.clusterIP}")
	receives := func(c client, r request, parts ...string) {
		t.Helper()
		testutil.Within(t, applyTimeout, func() error {
			body, err := c.fetch(r)
			if err != nil {
				return err
			}
			return containsAll(body, parts...)
		})
	}

	// The ingress gateway uses the waypoints of both clusters, one per request.
	outsider.expect(t, request{url: edge + "/hello", show: "X-Hop"},
		"200 east X-Hop=east", "200 west X-Hop=east", "200 east X-Hop=west", "200 west X-Hop=west")
	outsider.expect(t, request{url: edge + "/hello", method: http.MethodPost}, "403")
	receives(outsider, request{url: edge + "/anything"}, "GET /anything HTTP/2.0")
	const trace = "00-0123456789abcdef0123456789abcdef-"
	receives(outsider, request{
		url: edge + "/hello",
		header: http.Header{
			"X-Forwarded-For": {"198.51.100.9"}, "Traceparent": {trace + "0123456789abcdef-01"},
		},
	}, "Traceparent: "+trace, "X-Forwarded-For: 198.51.100.9,10.241.0.1\r\n")
	waypoint := waypointIn(m.East)
	waypoint.expectSeries(t, "istio_requests_total", `source_workload="edge-istio"`, `source_cluster="east"`)

	receives(m.front, request{url: stock + "/hello"}, "X-Forwarded-Client-Cert: ", "ns/shop/sa/waypoint\r\n")
	receives(m.front, request{url: stock + ":81/hello", h2: true}, "version: stock", "GET /hello HTTP/2.0")
	waypoint.expectSeries(t, "istio_requests_total", `destination_workload="stock"`)
	// As Istio documents, a sidecar does not use the destination's waypoint.
	receives(sidecar, request{url: m.get(80).url, host: "cart.shop", method: http.MethodPost}, "version: east")

	// Envoy also accepts the waypoint's default key as the server of ISTIO_MUTUAL.
	// Only the gateway leads from stock to cart, whose route adds the header.
	testutil.NoError(t, m.East.Apply(t.Context(), readManifest(t, "mutual.yaml")))
	t.Cleanup(func() { run(t, m.East, "kubectl delete -n shop virtualservice/mutual destinationrule/mutual") })
	receives(m.front, request{url: stock + "/hello"}, "X-Hop: ")
}
