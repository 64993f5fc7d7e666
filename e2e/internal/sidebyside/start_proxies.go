package sidebyside

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// ServiceAuthority is the address and port of the test service. Clients use it
// as the authority of CONNECT requests.
const ServiceAuthority = "10.96.0.1:8080"

// Options configures the proxies and pods of a [Lab].
type Options struct {
	// PortProtocol is the declared protocol of the service's port.
	PortProtocol testmesh.PortProtocol
	// AllowedMethod is the HTTP method that the authorization policy allows.
	// The default is GET.
	AllowedMethod string
	// EditResources, if not nil, modifies the configuration that istiod
	// generated. It is called for each side, and never concurrently.
	EditResources func(s *ProxyUnderTest, r *testmesh.XDSResources)
	// ServeTunnel is the pod's application. It is called for each tunnel, and
	// the tunnel is closed when it returns.
	ServeTunnel func(s *ProxyUnderTest, c *Conn)
	// EnvoyRuntime holds Envoy runtime values, such as the flush interval for
	// spans. gowaypoint has no equivalent and ignores them.
	EnvoyRuntime map[string]any
	// WaypointEnv holds extra environment variables for gowaypoint.
	WaypointEnv []string
}

// A ProxyUnderTest is one of the two compared proxies, Envoy or gowaypoint,
// together with its client and destination pod.
type ProxyUnderTest struct {
	// Name is "Envoy" or "ours".
	Name                  string
	LoopbackNetworkPrefix string // first three octets of its addresses
	Proxy                 proxyproc.Proxy
	TempDir               string
	DestinationPod        *Pod

	t              testing.TB
	clientIdentity *testmesh.Identity
	podTLSConfig   *tls.Config
	config         testmesh.Config
	stopOnce       sync.Once
	proxyLogAtStop string
}

// Stop stops the proxy without waiting for the end of the test. Stopping makes
// Envoy flush its access logs.
func (ut *ProxyUnderTest) Stop() {
	ut.stopOnce.Do(func() {
		ut.proxyLogAtStop = ut.Proxy.Log()
		if err := ut.Proxy.Stop(); err != nil {
			ut.t.Error(err)
		}
	})
}

// A Lab is a test environment that runs Envoy and gowaypoint side by side, each
// with a client and a destination pod. One CA issues all of their certificates.
type Lab struct {
	Envoy, Waypoint *ProxyUnderTest
	CA              *testmesh.CA
}

// Start starts both proxies and returns when they are ready. They are stopped
// when the test ends.
func Start(t testing.TB, o Options) *Lab {
	t.Helper()
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	id := func(account string) *testmesh.Identity {
		i, err := ca.Issue("default", account)
		testutil.NoError(t, err)
		return i
	}
	client := id("client")
	pod := id("helloworld")
	waypoint := id("waypoint")
	lab := &Lab{CA: ca}
	var errs [2]error
	var wg sync.WaitGroup
	// The two proxies start concurrently.
	var editMu sync.Mutex
	binary := WaypointBinary(t) // slow, so not covered by the timeout
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	for i, name := range []string{"Envoy", "ours"} {
		ut := &ProxyUnderTest{
			Name:                  name,
			LoopbackNetworkPrefix: portalloc.ClaimLoopbackNetwork(t),
			TempDir:               t.TempDir(),
			t:                     t,
			clientIdentity:        client,
			podTLSConfig:          pod.TLSConfig(waypoint.SPIFFE),
		}
		ut.config = testmesh.Config{
			ListenIP:     ut.loopbackAddr(3),
			VIP:          netip.MustParseAddr("10.96.0.1"),
			PodIP:        ut.loopbackAddr(2),
			PortProtocol: o.PortProtocol,
			Policy:       testmesh.AllowPolicyOptions{AllowedMethod: o.AllowedMethod},
		}
		if o.EditResources != nil {
			ut.config.EditResources = func(r *testmesh.XDSResources) {
				editMu.Lock()
				defer editMu.Unlock()
				o.EditResources(ut, r)
			}
		}
		ut.DestinationPod = startPod(t, ut, ut.podTLSConfig, o.ServeTunnel)
		setup := proxyproc.ProxySetup{
			Config:     ut.config,
			Identity:   waypoint,
			RootPEM:    ca.RootPEM,
			ClientAddr: ut.loopbackAddr(1),
			Env:        o.WaypointEnv,
		}
		start := proxyproc.Waypoint(binary).Start
		if i == 0 {
			lab.Envoy = ut
			start = func(ctx context.Context, setup proxyproc.ProxySetup) (proxyproc.Proxy, error) {
				return startEnvoy(ctx, setup, o.EnvoyRuntime)
			}
		} else {
			lab.Waypoint = ut
		}
		wg.Go(func() {
			ut.Proxy, errs[i] = start(ctx, setup)
		})
	}
	wg.Wait()
	lab.ForEachSide(func(s *ProxyUnderTest) {
		if s.Proxy != nil {
			t.Cleanup(func() {
				s.Stop()
				if t.Failed() {
					t.Logf("log of %s:\n%s", s.Name, s.proxyLogAtStop)
				}
			})
		}
	})
	for _, err := range errs {
		testutil.NoError(t, err)
	}
	return lab
}

// PodTLSConfig returns a TLS configuration for a non-HBONE server in the
// destination pod. The server presents the pod's certificate, and its clients
// are expected to present the proxy's certificate.
func (ut *ProxyUnderTest) PodTLSConfig() *tls.Config {
	c := ut.podTLSConfig.Clone()
	c.NextProtos = nil
	c.VerifyConnection = nil
	return c
}

// ForEachSide calls f once for each of the two compared proxies, first for
// Envoy and then for gowaypoint.
func (l *Lab) ForEachSide(f func(*ProxyUnderTest)) {
	f(l.Envoy)
	f(l.Waypoint)
}

// ForEachSideParallel calls f concurrently for Envoy and for gowaypoint, and
// waits for both calls to return.
func (l *Lab) ForEachSideParallel(f func(*ProxyUnderTest)) {
	var wg sync.WaitGroup
	l.ForEachSide(func(ut *ProxyUnderTest) { wg.Go(func() { f(ut) }) })
	wg.Wait()
}

// loopbackAddr returns the IP address whose last octet is host, in the /24
// loopback network that is reserved for this proxy and its pods.
func (ut *ProxyUnderTest) loopbackAddr(host int) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf("%s.%d", ut.LoopbackNetworkPrefix, host))
}

// NormalizeLoopbackIPsInText returns text with the first three octets of each
// address in this proxy's loopback network replaced by a fixed placeholder.
// Output from Envoy and gowaypoint can then be compared.
func (ut *ProxyUnderTest) NormalizeLoopbackIPsInText(text string) string {
	return strings.ReplaceAll(text, ut.LoopbackNetworkPrefix+".", "net.")
}

// startEnvoy starts Envoy like proxyproc.Envoy, but with the given runtime
// values.
func startEnvoy(ctx context.Context, s proxyproc.ProxySetup, runtime map[string]any) (proxyproc.Proxy, error) {
	r, err := s.Config.GenerateXDSResources()
	if err != nil {
		return nil, err
	}
	text, err := testmesh.EnvoyBootstrap(r, s.Identity)
	if err != nil {
		return nil, err
	}
	var bootstrap map[string]any
	if err := json.Unmarshal(text, &bootstrap); err != nil {
		return nil, err
	}
	// Use the same node as gowaypoint, because the node's name appears in
	// spans.
	bootstrap["node"] = map[string]any{
		"id": "waypoint~127.0.0.1~waypoint-1.default~default.svc.cluster.local", "cluster": "waypoint.default",
	}
	if text, err = json.Marshal(bootstrap); err != nil {
		return nil, err
	}
	p, err := envoy.Start(ctx, envoy.Config{Bootstrap: text, RuntimeValues: runtime, LogLevel: "error"})
	if err != nil {
		return nil, err // returning p would yield a non-nil Proxy
	}
	return p, nil
}

var waypointBinary struct {
	sync.Once
	path, dir string
	err       error
}

// Main runs a package's tests and then removes the gowaypoint binary that was
// built for them. Call it from TestMain in packages that use [Start].
func Main(m *testing.M) {
	code := m.Run()
	if waypointBinary.dir != "" {
		_ = os.RemoveAll(waypointBinary.dir) // the OS cleans up if this fails
	}
	os.Exit(code)
}

// HBONEAddress returns the address of the proxy's HBONE port.
func (ut *ProxyUnderTest) HBONEAddress() string { return ut.config.HBONEAddress() }

// WaypointBinary returns the path of the gowaypoint binary, which is built once
// for all tests in the process.
func WaypointBinary(t testing.TB) string {
	t.Helper()
	waypointBinary.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
		defer cancel()
		waypointBinary.dir, waypointBinary.err = os.MkdirTemp("",
			"waypoint-binary-")
		if waypointBinary.err != nil {
			return
		}
		waypointBinary.path, waypointBinary.err = proxyproc.WaypointBinary(ctx, waypointBinary.dir)
	})
	testutil.NoError(t, waypointBinary.err)
	return waypointBinary.path
}

// Listen listens on a free port at the destination pod's address, for an
// auxiliary server such as a trace collector.
func (ut *ProxyUnderTest) Listen() net.Listener { return ut.ListenOnPodPort(0) }

// ListenOnPodPort listens on the given port at the destination pod's address.
// Use it instead of [ProxyUnderTest.Listen] when the servers for Envoy and for
// gowaypoint must have the same port number.
func (ut *ProxyUnderTest) ListenOnPodPort(port int) net.Listener {
	ut.t.Helper()
	// A port fits in uint16.
	l, err := net.Listen("tcp", netip.AddrPortFrom(ut.loopbackAddr(2), uint16(port)).String())
	testutil.NoError(ut.t, err)
	ut.t.Cleanup(func() { _ = l.Close() })
	return l
}
