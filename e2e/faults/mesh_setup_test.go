package faults

import (
	"context"
	"crypto/x509"
	_ "embed"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	"google.golang.org/grpc"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// meshConfigJSON is the xDS configuration that istiod generates from
// testdata/mesh.yaml.
//
//go:embed testdata/mesh.json
var meshConfigJSON string

// podSpecs describes the pods of testdata/mesh.yaml by name. Each entry has the
// last octet of the pod's and its service's address, the port that the waypoint
// connects to, and the server to run (nil for serveApp).
var podSpecs = map[string]struct {
	number, port int
	run          func(net.Listener) error
}{
	"neighbour": {1, ztun.HBONEPort, nil}, "pod": {2, ztun.HBONEPort, nil}, "bare": {3, 80, serveApp},
	"session": {4, ztun.HBONEPort, serveEcho},
	"limited": {5, ztun.HBONEPort, nil}, "asks-grpc": {6, ztun.HBONEPort, nil}, "asks-http": {7, ztun.HBONEPort, nil},
	"authz-grpc": {8, 9000, serveGRPCAuthz}, "authz-http": {9, 8000, serveHTTPAuthz},
	"tokens": {10, ztun.HBONEPort, nil}, "keys": {11, 8000, serveJWKS},
	"traced-zipkin": {12, ztun.HBONEPort, nil}, "traced-otlp": {13, ztun.HBONEPort, nil},
	"logged": {14, ztun.HBONEPort, nil},
	"zipkin": {15, 9411, serveHTTPCollector}, "otlp": {16, 4317, serveGRPCCollector},
	"log-service": {17, 9000, serveGRPCCollector},
	"log-full":    {18, ztun.HBONEPort, nil}, "log-unread": {19, ztun.HBONEPort, nil},
	"long":      {20, ztun.HBONEPort, nil},
	"long-bare": {21, 80, serveApp}, "asked-bare": {22, 80, serveApp}, "asked": {23, ztun.HBONEPort, nil},
}

// processLogLine matches the lines of the waypoint's process log, as opposed to
// its access log.
var processLogLine = regexp.MustCompile(`(?m)^(time=|panic|fatal|goroutine).*$`)

// A faultTestMesh is a mesh with one waypoint, in which every peer of the
// waypoint is behind a faultRelay.
type faultTestMesh struct {
	t            *testing.T
	ca           *testmesh.CA
	waypointAddr string // the waypoint's HBONE address
	resources    *testmesh.XDSResources
	controlPlane *testmesh.ControlPlane
	proxy        proxyproc.Proxy
	podRelays    map[string]*faultRelay // by pod name
	istiodRelay  *faultRelay            // in front of the xDS server
	caRelay      *faultRelay            // in front of the CA
	// clientPool acts as one node's ztunnel. All well-behaved clients share its
	// connection.
	clientPool *ztun.Pool
}

// meshOptions configures a faultTestMesh and its waypoint.
type meshOptions struct {
	pods []string
	// useCA makes the waypoint get its certificate from the CA instead of a
	// file.
	useCA                 bool
	stdout                *os.File
	env                   []string
	xdsConfigReplacements []string             // old, new string pairs for the xDS config
	beforeStart           func(*faultTestMesh) // called just before the waypoint starts
}

func startFaultTestMesh(t *testing.T, o meshOptions) *faultTestMesh {
	t.Helper()
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	network := portalloc.ClaimLoopbackNetwork(t)
	tm := &faultTestMesh{t: t, ca: ca, waypointAddr: network + ".200:15008", podRelays: map[string]*faultRelay{}}
	tm.resources = &testmesh.XDSResources{}
	testutil.NoError(t,
		json.Unmarshal([]byte(strings.NewReplacer(append(o.xdsConfigReplacements, "10.62.0.", network+".",
			"0.0.0.0", network+".200")...).Replace(meshConfigJSON)), tm.resources))
	tm.controlPlane, err = testmesh.NewControlPlane(tm.resources, nil)
	testutil.NoError(t, err)
	t.Cleanup(tm.controlPlane.Close)
	tm.istiodRelay = tm.startLocalRelay(tcpDialer(tm.controlPlane.Address()))
	tm.caRelay = tm.startLocalRelay(tcpDialer(startServer(t, ca.Serve)))
	appAddr := startServer(t, serveApp)
	for _, name := range o.pods {
		tm.startPod(name, network, appAddr)
	}
	if o.beforeStart != nil {
		o.beforeStart(tm)
	}
	setup := proxyproc.ProxySetup{
		RootPEM:          ca.RootPEM,
		ControlPlane:     tm.controlPlane,
		DiscoveryAddress: tm.istiodRelay.addr,
		Stdout:           o.stdout,
		LogLevel:         "info",
		Env:              o.env,
	}
	if o.useCA {
		_, port, err := net.SplitHostPort(tm.caRelay.addr)
		testutil.NoError(t, err)
		setup.CAAddress = "localhost:" + port
	} else {
		setup.Identity, err = ca.Issue("default", "waypoint")
		testutil.NoError(t, err)
	}
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	began := time.Now()
	tm.proxy, err = proxyproc.Waypoint(binary).Start(ctx, setup)
	testutil.NoError(t, err)
	if o.beforeStart == nil {
		machineLoadMonitor.recordWaypointStartupTime(time.Since(began))
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the waypoint's log:\n%s", strings.Join(processLogLine.FindAllString(tm.proxy.Log(), -1), "\n"))
		}
		if err := tm.proxy.Stop(); err != nil {
			t.Error(err)
		}
	})
	tm.clientPool = tm.newClient("client", tm.waypointAddr)
	t.Cleanup(tm.clientPool.Close)
	return tm
}

func (tm *faultTestMesh) startRelay(addr string, to func() (net.Conn, error)) *faultRelay {
	tm.t.Helper()
	r, err := newRelay(addr, to)
	testutil.NoError(tm.t, err)
	tm.t.Cleanup(r.close)
	return r
}

// startLocalRelay starts a relay on a reserved loopback port, so that no other
// process takes the port while the relay is not listening.
func (tm *faultTestMesh) startLocalRelay(to func() (net.Conn, error)) *faultRelay {
	tm.t.Helper()
	ports, err := portalloc.ClaimPorts(1)
	testutil.NoError(tm.t, err)
	return tm.startRelay(fmt.Sprint("127.0.0.1:", ports[0]), to)
}

// startPod starts the test pod with the given name. A TCP relay that can inject
// faults listens on the pod's address and forwards connections to the pod's
// server. If podSpecs defines no server for the pod, the shared application at
// appAddr is used.
func (tm *faultTestMesh) startPod(name, network, appAddr string) {
	p := podSpecs[name]
	ip := fmt.Sprint(network, ".", p.number)
	if p.run != nil {
		appAddr = startServer(tm.t, p.run)
	}
	target := appAddr
	if p.port == ztun.HBONEPort {
		server := &ztun.Server{
			IP:       ip,
			Identity: tm.issueIdentity("default"),
			Dial: func(ctx context.Context, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", appAddr)
			},
		}
		target = startServer(tm.t, server.Serve)
	}
	tm.podRelays[name] = tm.startRelay(netip.AddrPortFrom(netip.MustParseAddr(ip), uint16(p.port)).String(),
		tcpDialer(target))
}

func (tm *faultTestMesh) issueIdentity(account string) *ztun.Identity {
	id, err := tm.ca.Issue("default", account)
	testutil.NoError(tm.t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(tm.ca.RootPEM)
	return &ztun.Identity{SPIFFE: id.SPIFFE, Certificate: id.Certificate, Roots: roots}
}

// newClient returns a client-side ztunnel with the identity of account that
// connects to the waypoint at address. The caller must close it.
func (tm *faultTestMesh) newClient(account, address string) *ztun.Pool {
	return &ztun.Pool{
		Identity:       tm.issueIdentity(account),
		PeerIdentity:   "spiffe://cluster.local/ns/default/sa/waypoint",
		ResolveNextHop: func(context.Context) (string, error) { return address, nil },
		Dial: func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		},
	}
}

// serviceVIP returns the virtual IP and port of the named pod's service.
func serviceVIP(name string) string {
	port := 80
	if name == "session" {
		port = 90
	}
	return fmt.Sprintf("10.96.62.%d:%d", podSpecs[name].number, port)
}

// startServer runs serve on a free loopback port until the test ends, and
// returns the address.
func startServer(t *testing.T, serve func(net.Listener) error) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = serve(l) // returns when the listener is closed
	}()
	t.Cleanup(func() {
		_ = l.Close()
		<-done
	})
	return l.Addr().String()
}

// serveApp runs the default application. It responds to / with a few bytes, to
// /long with 64 KiB in chunks, and to /huge with 6 MiB. It reads the whole
// request body before it responds.
func serveApp(l net.Listener) error {
	return serveHTTP(l, func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			panic(http.ErrAbortHandler) // the client disconnected
		}
		switch r.URL.Path {
		case "/huge":
			for range 6 {
				// The client may have disconnected.
				_, _ = io.WriteString(w, strings.Repeat("x", 1<<20-1)+"\n")
			}
			return
		case "/":
			fmt.Fprintln(w, "hello")
			return
		}
		for range 64 {
			fmt.Fprint(w, strings.Repeat("x", 1023)+"\n")
			_ = http.NewResponseController(w).Flush() // an error also fails the next write
		}
	})
}

func serveHTTP(l net.Listener, f http.HandlerFunc) error {
	server := &http.Server{Handler: f, ReadHeaderTimeout: time.Minute}
	defer func() { _ = server.Close() }() // closes the server's connections
	return server.Serve(l)
}

// serveEcho runs a TCP echo server on l.
func serveEcho(l net.Listener) error {
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer func() { _ = c.Close() }() // best-effort cleanup
			_, _ = io.Copy(c, c)             // the client may disconnect at any time
		}()
	}
}

func serveHTTPAuthz(l net.Listener) error {
	// Status 200 allows every request.
	return serveHTTP(l, func(http.ResponseWriter, *http.Request) {})
}

func serveGRPCAuthz(l net.Listener) error {
	server := grpc.NewServer()
	servicev3.RegisterAuthorizationServer(server, allowAllAuthzServer{})
	return server.Serve(l)
}

type allowAllAuthzServer struct {
	servicev3.UnimplementedAuthorizationServer
}

func (allowAllAuthzServer) Check(context.Context, *servicev3.CheckRequest) (*servicev3.CheckResponse, error) {
	return &servicev3.CheckResponse{
		HttpResponse: &servicev3.CheckResponse_OkResponse{OkResponse: &servicev3.OkHttpResponse{}},
	}, nil
}
