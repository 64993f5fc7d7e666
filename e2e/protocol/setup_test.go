package protocol

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A proxyTestEnv is a running proxy together with the pod behind it and a
// client identity.
type proxyTestEnv struct {
	t              *testing.T
	config         testmesh.Config
	ca             *testmesh.CA
	clientIdentity *testmesh.Identity
	clientTLS      *tls.Config
	proxy          proxyproc.Proxy
}

// startProxyAndPod starts a backend pod and a proxy of the kind k. The callback
// app handles each connection to the pod. Both get addresses in a loopback
// network of their own; the pod's ends in .2 and the proxy's in .3.
//
// The proxy has no RBAC filters, because these tests cover protocol handling
// that happens before authorization.
func startProxyAndPod(t *testing.T, k proxyproc.ProxyKind, app func(net.Conn)) *proxyTestEnv {
	t.Helper()
	return startEnvWithConfigEdit(t, k, app, removeRBACFilters)
}

func startEnvWithConfigEdit(
	t *testing.T, k proxyproc.ProxyKind, app func(net.Conn),
	edit func(*testmesh.XDSResources), env ...string,
) *proxyTestEnv {
	t.Helper()
	return startEnvWithCustomPod(t, k, func(addr string, config *tls.Config) {
		startStrictHBONEPod(t, addr, config, new(atomic.Int64), app)
	}, edit, env...)
}

// startEnvWithCustomPod starts a proxy and a custom backend pod. The function
// pod must start listening on the given address with the given TLS
// configuration.
func startEnvWithCustomPod(
	t *testing.T, k proxyproc.ProxyKind, pod func(string, *tls.Config),
	edit func(*testmesh.XDSResources), env ...string,
) *proxyTestEnv {
	t.Helper()
	return startEnvWithPortProtocol(t, k, testmesh.HTTP, pod, edit, env...)
}

// startEnvWithPortProtocol starts a proxy and a custom backend pod, like
// startEnvWithCustomPod. The argument port is the declared protocol of the
// service port.
func startEnvWithPortProtocol(
	t *testing.T, k proxyproc.ProxyKind, port testmesh.PortProtocol, pod func(string, *tls.Config),
	edit func(*testmesh.XDSResources), env ...string,
) *proxyTestEnv {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	network := portalloc.ClaimLoopbackNetwork(t)
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	issue := func(account string) *testmesh.Identity {
		id, err := ca.Issue("default", account)
		testutil.NoError(t, err)
		return id
	}
	client, helloworld, waypoint := issue("client"), issue("helloworld"), issue("waypoint")
	e := &proxyTestEnv{
		t:              t,
		ca:             ca,
		clientIdentity: client,
		clientTLS:      client.TLSConfig(waypoint.SPIFFE),
		config: testmesh.Config{
			ListenIP:      netip.MustParseAddr(network + ".3"),
			VIP:           netip.MustParseAddr("10.96.0.1"),
			PodIP:         netip.MustParseAddr(network + ".2"),
			EditResources: edit,
			PortProtocol:  port,
		},
	}
	pod(network+".2:15008", helloworld.TLSConfig(waypoint.SPIFFE))
	e.proxy, err = k.Start(ctx, proxyproc.ProxySetup{
		Config:     e.config,
		Identity:   waypoint,
		RootPEM:    ca.RootPEM,
		ClientAddr: netip.MustParseAddr(network + ".1"),
		Env:        env,
	})
	testutil.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the proxy's log:\n%s", e.proxy.Log())
		}
		if err := e.proxy.Stop(); err != nil {
			t.Error(err)
		}
	})
	return e
}

func removeRBACFilters(r *testmesh.XDSResources) {
	r.ForEachJSONObject(func(o map[string]any) {
		for _, key := range []string{"filters", "http_filters"} {
			if list, ok := o[key].([]any); ok {
				o[key] = slices.DeleteFunc(list, func(f any) bool {
					m, ok := f.(map[string]any)
					return ok && (m["name"] == "envoy.filters.http.rbac" || m["name"] == "envoy.filters.network.rbac")
				})
			}
		}
	})
}

// dialTLS opens a TLS connection to the HBONE port with the client's
// certificate.
func (e *proxyTestEnv) dialTLS() (*tls.Conn, error) {
	d := tls.Dialer{NetDialer: &net.Dialer{Timeout: defaultTimeout}, Config: e.clientTLS}
	c, err := d.DialContext(e.t.Context(), "tcp", e.config.HBONEAddress())
	if err != nil {
		return nil, err
	}
	return c.(*tls.Conn), nil
}

// startTunnelForwarder listens on 127.0.0.1, relays each accepted connection
// through a new tunnel, and returns the listen address.
func (e *proxyTestEnv) startTunnelForwarder() netip.AddrPort {
	e.t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	testutil.NoError(e.t, err)
	e.t.Cleanup(func() { _ = l.Close() })
	h := e.dialHBONE()
	go func() {
		for {
			c, err := l.AcceptTCP()
			if err != nil {
				return // the listener is closed
			}
			go func() {
				t, err := e.openTunnel(h)
				if err != nil {
					e.t.Log("no tunnel:", err)
					_ = c.Close() // the client sees a closed connection
					return
				}
				t.Relay(c)
			}()
		}
	}()
	return l.Addr().(*net.TCPAddr).AddrPort()
}

// defaultTimeout is the timeout for operations that should complete
// immediately.
const defaultTimeout = 10 * time.Second

// waypointBinary returns the path of the waypoint binary, which is built once
// for all tests.
var waypointBinary = sync.OnceValues(func() (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	return proxyproc.WaypointBinary(ctx, buildDir)
})

// buildDir is the temporary directory that holds the waypoint binary until the
// tests finish.
var buildDir string

func TestMain(m *testing.M) {
	code, err := runTests(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

func runTests(m *testing.M) (code int, err error) {
	if buildDir, err = os.MkdirTemp("", "conformance-"); err != nil {
		return 1, err
	}
	code = m.Run()
	return code, os.RemoveAll(buildDir)
}

func waypointUnderTest(t *testing.T) proxyproc.ProxyKind {
	t.Helper()
	binary, err := waypointBinary()
	testutil.NoError(t, err)
	return proxyproc.Waypoint(binary)
}
