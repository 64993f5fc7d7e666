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

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// node is a proxy that runs, the pod behind it and a client's identity.
type testEnv struct {
	t         *testing.T
	config    testmesh.Config
	ca        *testmesh.CA
	client    *testmesh.Identity
	clientTLS *tls.Config
	proxy     proxyproc.Proxy
}

// start runs a proxy on addresses of its own, network.2 (pod) and network.3 (proxy). app serves the connections of the pod's port.
// No policy refuses anything: what is tested comes before policy.
func startEnv(t *testing.T, s proxyproc.Subject, network string, app func(net.Conn)) *testEnv {
	t.Helper()
	return startEnvWithEdit(t, s, network, app, removeRBACFilters)
}

func startEnvWithEdit(
	t *testing.T, s proxyproc.Subject, network string, app func(net.Conn),
	edit func(*testmesh.Resources), env ...string,
) *testEnv {
	t.Helper()
	return startEnvWithPod(t, s, network, func(addr string, config *tls.Config) {
		startStrictPod(t, addr, config, new(atomic.Int64), app)
	}, edit, env...)
}

// startWith is for pods of another kind: pod has to listen on an address with an identity.
func startEnvWithPod(
	t *testing.T, s proxyproc.Subject, network string, pod func(string, *tls.Config),
	edit func(*testmesh.Resources), env ...string,
) *testEnv {
	t.Helper()
	return startEnvWithPort(t, s, network, testmesh.HTTP, pod, edit, env...)
}

// startPort is for ports of another protocol.
func startEnvWithPort(
	t *testing.T, s proxyproc.Subject, network string, port testmesh.Port, pod func(string, *tls.Config),
	edit func(*testmesh.Resources), env ...string,
) *testEnv {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	issue := func(account string) *testmesh.Identity {
		id, err := ca.Issue("default", account)
		testutil.NoError(t, err)
		return id
	}
	client, helloworld, waypoint := issue("client"), issue("helloworld"), issue("waypoint")
	n := &testEnv{t: t, ca: ca, client: client, clientTLS: client.TLSConfig(waypoint.SPIFFE), config: testmesh.Config{
		Listen: netip.MustParseAddr(network + ".3"), VIP: netip.MustParseAddr("10.96.0.1"),
		Pod:  netip.MustParseAddr(network + ".2"),
		Edit: edit, Port: port,
	}}
	pod(network+".2:15008", helloworld.TLSConfig(waypoint.SPIFFE))
	n.proxy, err = s.Start(ctx, proxyproc.Setup{
		Config: n.config, Identity: waypoint, RootPEM: ca.RootPEM,
		ClientAddr: netip.MustParseAddr(network + ".1"), Env: env,
	})
	testutil.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the proxy's log:\n%s", n.proxy.Log())
		}
		if err := n.proxy.Stop(); err != nil {
			t.Error(err)
		}
	})
	return n
}

func removeRBACFilters(r *testmesh.Resources) {
	r.EachObject(func(o map[string]any) {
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

func socketPair() (near, far *net.TCPConn, err error) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = l.Close() }() // for one connection only
	if near, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr)); err != nil {
		return nil, nil, err
	}
	if far, err = l.AcceptTCP(); err != nil {
		_ = near.Close() // the error says why
	}
	return near, far, err
}

// dialTLS opens a TCP connection to the HBONE port and shows the client's certificate.
func (n *testEnv) dialTLS() (*tls.Conn, error) {
	d := tls.Dialer{NetDialer: &net.Dialer{Timeout: defaultTimeout}, Config: n.clientTLS}
	c, err := d.DialContext(n.t.Context(), "tcp", n.config.Address())
	if err != nil {
		return nil, err
	}
	return c.(*tls.Conn), nil
}

// forward listens on 127.0.0.1 and leads each connection into a tunnel of its own.
func (n *testEnv) startForwarder() netip.AddrPort {
	n.t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	testutil.NoError(n.t, err)
	n.t.Cleanup(func() { _ = l.Close() })
	h := n.dialHBONE()
	go func() {
		for {
			c, err := l.AcceptTCP()
			if err != nil {
				return // the listener is closed
			}
			go func() {
				t, err := n.openTunnel(h)
				if err != nil {
					n.t.Log("no tunnel:", err)
					_ = c.Close() // the client sees that it has no connection
					return
				}
				relay(c, t.Stream)
			}()
		}
	}()
	return l.Addr().(*net.TCPAddr).AddrPort()
}

// patience is how long anything may take that should come at once.
const defaultTimeout = 10 * time.Second

// waypoint is the binary, compiled once for all tests.
var waypointBinary = sync.OnceValues(func() (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	return proxyproc.WaypointBinary(ctx, buildDir)
})

// buildDir holds the binary until the tests end.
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

func waypointSubject(t *testing.T) proxyproc.Subject {
	t.Helper()
	binary, err := waypointBinary()
	testutil.NoError(t, err)
	return proxyproc.Waypoint(binary)
}
