//go:build multicluster

package multicluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/lab"
	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

const annotateGateway = "kubectl annotate gateway " + gatewayName + " -n istio-system "

// underLoad runs disrupt while requests flow, and records how many were lost
// with the given gateway.
func (m *mesh) underLoad(t *testing.T, name, gateway string, disrupt func(*load)) {
	t.Helper()
	traffic := m.startLoad(t)
	disrupt(traffic)
	lost, sent := traffic.finish(t)
	if m.lost[name] == nil {
		m.lost[name] = map[string]string{}
	}
	m.lost[name][gateway] = fmt.Sprintf("%d of %d", lost, sent)
}

// switchGateways changes the proxy of both gateways while all requests cross
// West's.
func (m *mesh) switchGateways(t *testing.T, to string) {
	t.Helper()
	annotation := "sidecar.istio.io/proxyImage-"
	if to == "gowaypoint" {
		annotation = "sidecar.istio.io/proxyImage=" + lab.WaypointImage
		expectOutput(t, m.West, "waypoint preflight "+gatewayName+" -n istio-system; echo status $?", "status 0")
	}
	cartIn(m.East).scale(t, 0)
	defer cartIn(m.East).scale(t, 1)
	m.underLoad(t, "the gateway is switched away from it", m.gateway, func(*load) {
		gatewayIn(m.West).replace(t, annotateGateway+annotation)
	})
	gatewayIn(m.East).replace(t, annotateGateway+annotation)
	m.gateway = to
}

func (m *mesh) testDisruptions(t *testing.T) {
	disrupt := func(name string, f func(*testing.T, *load)) {
		t.Run(name, func(t *testing.T) { m.underLoad(t, name, m.gateway, func(l *load) { f(t, l) }) })
	}
	t.Run("without local pods", func(t *testing.T) {
		cartIn(m.East).remove(t)
		m.underLoad(t, "the gateway restarts", m.gateway, func(*load) { gatewayIn(m.West).restart(t) })
	})
	m.front.expect(t, m.get(80), "200 east", "200 west")
	disrupt("the gateway is cut off", func(t *testing.T, l *load) {
		undo := setRules(t, nil, "filter",
			"-A FORWARD -d "+externalIP(t, m.West, "istio-system", gatewayName)+" -j DROP")
		time.Sleep(30 * time.Second) // longer than the timeout for a PING
		l.waitForSuccesses(t)
		undo()
		m.front.expect(t, m.get(80), "200 east", "200 west")
	})
	disrupt("the local pods and waypoint are removed", func(t *testing.T, _ *load) {
		cartIn(m.East).remove(t)
		waypointIn(m.East).remove(t)
	})
}

// gatewayPool returns a pool of connections to West's gateway with the identity
// of a client in East that may not call cart.
func (m *mesh) gatewayPool(t *testing.T) *ztun.Pool {
	t.Helper()
	identity, err := m.East.FetchIdentity(t.Context(), "web", "other")
	testutil.NoError(t, err)
	address := externalIP(t, m.West, "istio-system", gatewayName) + ":15008"
	pool := &ztun.Pool{
		Identity:       identity,
		Dial:           outsider.dial,
		ResolveNextHop: func(context.Context) (string, error) { return address, nil },
	}
	t.Cleanup(pool.Close)
	return pool
}

// farEnd opens a tunnel through the gateway, and returns the service account
// that it leads to, or "nothing".
func farEnd(ctx context.Context, pool *ztun.Pool, authority string, sources ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	var headers [][2]string
	for _, source := range sources {
		headers = append(headers, [2]string{"x-istio-source", source})
	}
	tunnel, err := pool.ConnectWithHeaders(ctx, authority, headers...)
	if err != nil {
		return "nothing", err
	}
	var c *hbonepeer.Conn
	var peer string
	if c, peer, err = pool.Identity.Handshake(ctx, tunnel); err != nil {
		return "nothing", err
	}
	c.Close()
	return peer[strings.LastIndexByte(peer, '/')+1:], nil
}

// testGatewayDispatch checks where the gateway sends a tunnel. Both gateways
// must give the same results, so gowaypoint skips no waypoint that Envoy uses.
func (m *mesh) testGatewayDispatch(t *testing.T) {
	const cart = "cart.shop.svc.cluster.local:80"
	pool := m.gatewayPool(t)
	vip := run(t, m.West, "kubectl get service cart -n shop -o jsonpath={.spec.clusterIP}")
	private := run(t, m.West, "kubectl get service private -n web -o jsonpath={.spec.clusterIP}")
	pod := cartIn(m.West).pod(t).Status.PodIP
	trusted := []string{"waypoint"}
	for _, tt := range []struct {
		authority string
		sources   []string
		want      string
	}{
		{cart, nil, "waypoint"},
		{cart, []string{""}, "waypoint"},
		{cart, []string{"sidecar"}, "waypoint"},
		{cart, []string{"gateway"}, "waypoint"}, // because of istio.io/ingress-use-waypoint
		{cart, []string{"Waypoint"}, "waypoint"},
		{cart, []string{"waypoint,waypoint"}, "waypoint"},
		{cart, []string{"sidecar", "waypoint"}, "waypoint"},
		{vip + ":80", nil, "waypoint"},
		// Istio does not authenticate the header. Only a policy on the pods can.
		{cart, trusted, "cart"},
		{vip + ":80", trusted, "cart"},
		{"CART.shop.svc.cluster.local:80", nil, "nothing"},
		{"cart.shop.svc.cluster.local.:80", nil, "nothing"},
		{"cart.shop.svc.cluster.local:080", nil, "nothing"},
		{"cart.shop.svc.cluster.local:5000", trusted, "nothing"},
		{"cart.shop.svc.cluster.local:15008", trusted, "nothing"},
		{"private.web.svc.cluster.local:80", trusted, "nothing"},
		{private + ":80", trusted, "nothing"},
		{pod + ":5000", trusted, "nothing"},
		{pod + ":15008", trusted, "nothing"},
	} {
		if got, err := farEnd(t.Context(), pool, tt.authority, tt.sources...); got != tt.want {
			t.Errorf("CONNECT %s from %q reached %s (%v), want %s", tt.authority, tt.sources, got, err, tt.want)
		}
	}
}

// testUnauthenticatedClients covers the clients of a port that faces the
// internet.
func (m *mesh) testUnauthenticatedClients(t *testing.T) {
	address := externalIP(t, m.West, "istio-system", gatewayName) + ":15008"
	dial := func() net.Conn {
		conn, err := outsider.dial(t.Context(), address)
		testutil.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })            // the gateway may have closed it
		_ = conn.SetDeadline(time.Now().Add(time.Minute)) // the connection is open
		return conn
	}
	// In TLS 1.3, the client learns of its rejection when it reads.
	anonymous := tls.Client(dial(), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	if n, err := anonymous.Read(make([]byte, 1)); n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a client without a certificate read %d bytes and %v, want a TLS alert", n, err)
	}
	var silent []net.Conn
	for range 500 {
		silent = append(silent, dial())
	}
	if got, err := farEnd(t.Context(), m.gatewayPool(t), "cart.shop.svc.cluster.local:80"); got != "waypoint" {
		t.Errorf("with silent connections open, a new tunnel reached %s (%v), want waypoint", got, err)
	}
	if m.gateway == "envoy" {
		return // istiod sets no handshake timeout
	}
	for _, conn := range silent {
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("a silent connection is still open after a minute")
		}
	}
}

// testGatewayOperations covers what an operator needs from gowaypoint in the role
// of the gateway.
func (m *mesh) testGatewayOperations(t *testing.T) {
	gateway := gatewayIn(m.West)
	m.front.expect(t, m.get(90), "east", "west")
	gateway.expectSeries(t, "istio_tcp_connections_opened_total", `destination_service_name="cart"`,
		`source_principal="spiffe://cluster.local/ns/shop/sa/waypoint"`)
	if err := containsAll(gateway.admin(t, "census"), "parts that fail closed: 0"); err != nil {
		t.Error(err)
	}
	status := run(t, m.West, "waypoint status "+gatewayName+" -n istio-system")
	err := containsAll(status, "leads into network west", "is healthy")
	if err != nil || strings.Contains(status, "use-waypoint="+gatewayName) {
		t.Errorf("status treats the gateway as a waypoint (%v):\n%s", err, status)
	}

	cartIn(m.East).remove(t)
	const shortLived = `
apiVersion: networking.istio.io/v1beta1
kind: ProxyConfig
metadata: {name: short-lived, namespace: istio-system}
spec:
  selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: istio-eastwestgateway}}
  environmentVariables: {SECRET_TTL: 30s}
`
	testutil.NoError(t, m.West.Apply(t.Context(), shortLived))
	// istiod reads a ProxyConfig only when it renders the Gateway.
	testutil.Within(t, applyTimeout, func() error {
		run(t, m.West, fmt.Sprint(annotateGateway, "--overwrite gowaypoint.lab/changed=", time.Now().Unix()))
		return containsAll(run(t, m.West, "kubectl get deployment -n istio-system -o yaml "+gatewayName), "SECRET_TTL")
	})
	run(t, m.West, "kubectl rollout status deployment -n istio-system "+gatewayName)
	gateway.pod(t)
	t.Cleanup(func() {
		run(t, m.West, "kubectl delete proxyconfig short-lived -n istio-system")
		gateway.replace(t, annotateGateway+"gowaypoint.lab/changed-")
	})
	traffic, pool, serials := m.startLoad(t), m.gatewayPool(t), map[string]bool{}
	testutil.Within(t, applyTimeout, func() error {
		pool.StopReusingConns()
		if _, err := farEnd(t.Context(), pool, "cart.shop.svc.cluster.local:80"); err != nil {
			t.Fatal(err)
		}
		if serials[pool.PeerCertificate().SerialNumber.String()] = true; len(serials) < 3 {
			return fmt.Errorf("the gateway had %d certificates, want 3", len(serials))
		}
		return nil
	})
	if lost, sent := traffic.finish(t); lost > 0 {
		t.Errorf("%d of %d requests failed while certificates rotated, want none", lost, sent)
	}
}

// testPassthroughPortIsReported adds a TLS passthrough port, which gowaypoint does
// not support, to the gateway.
func (m *mesh) testPassthroughPortIsReported(t *testing.T) {
	const (
		patch = "kubectl patch gateway " + gatewayName + " -n istio-system --type json -p "
		route = `
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: api, namespace: default}
spec:
  parentRefs: [{name: istio-eastwestgateway, namespace: istio-system, sectionName: api}]
  hostnames: [api.example]
  rules: [{backendRefs: [{name: kubernetes, port: 443}]}]
`
		reason = "passthrough ports of a gateway are not supported"
	)
	gateway := gatewayIn(m.East)
	run(t, m.East, patch+`'[{"op": "add", "path": "/spec/listeners/-", "value": {"name": "api", "port": 15443,
"protocol": "TLS", "tls": {"mode": "Passthrough"}, "allowedRoutes": {"namespaces": {"from": "All"}}}}]'`)
	testutil.NoError(t, m.East.Apply(t.Context(), route))
	testutil.Within(t, applyTimeout, func() error { return containsAll(gateway.admin(t, "census"), reason) })
	gateway.replace(t, annotateGateway+"sidecar.istio.io/proxyImage-")
	t.Cleanup(func() {
		run(t, m.East, "kubectl delete tlsroute api && "+patch+`'[{"op": "remove", "path": "/spec/listeners/1"}]'`)
		gateway.replace(t, annotateGateway+"sidecar.istio.io/proxyImage="+lab.WaypointImage)
	})
	expectOutput(t, m.East, "waypoint preflight "+gatewayName+" -n istio-system || echo blocked", reason, "blocked")
}
