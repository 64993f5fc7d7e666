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

// Authority is what clients name in CONNECT: the service's address and port.
const Authority = "10.96.0.1:8080"

// Options say what is compared.
type Options struct {
	// Port is what the service's port is declared as.
	Port testmesh.Port
	// Method that policy lets through; "": GET.
	Method string
	// Edit changes the configuration of a side; nil: it stays as istiod made it.
	Edit func(s *Side, r *testmesh.Resources)
	// Serve is the pod's application: it is called for each tunnel, and ends it by returning.
	Serve func(s *Side, c *Conn)
	// Runtime is Envoy's layer of runtime values, such as how often it sends spans; ours has no such thing.
	Runtime map[string]any
}

// Side is one proxy, with a client and a pod.
type Side struct {
	// Name is "Envoy" or "ours".
	Name    string
	Network string // the first three numbers of its addresses
	Proxy   proxyproc.Proxy
	Dir     string // for files of this side's
	Pod     *Pod

	t              testing.TB
	clientIdentity *testmesh.Identity
	podTLSConfig   *tls.Config
	config         testmesh.Config
	stopOnce       sync.Once
	finalLog       string // of the proxy, when it has been stopped
}

// Stop ends the proxy before the test does: Envoy then writes what it has to log.
func (s *Side) Stop() {
	s.stopOnce.Do(func() {
		s.finalLog = s.Proxy.Log()
		if err := s.Proxy.Stop(); err != nil {
			s.t.Error(err)
		}
	})
}

// Lab is both sides, whose identities come from one CA.
type Lab struct {
	Envoy, Waypoint *Side
	CA              *testmesh.CA
}

// Start starts both proxies and returns when they are ready. They end with the test.
func Start(t testing.TB, o Options) *Lab {
	t.Helper()
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	id := func(account string) *testmesh.Identity {
		i, err := ca.Issue("default", account)
		testutil.NoError(t, err)
		return i
	}
	client, pod, waypoint := id("client"), id("helloworld"), id("waypoint")
	lab := &Lab{CA: ca}
	var errs [2]error
	var wg sync.WaitGroup
	binary := WaypointBinary(t) // which takes its time
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	for i, name := range []string{"Envoy", "ours"} {
		s := &Side{
			Name: name, Network: portalloc.Network(t), Dir: t.TempDir(), t: t, clientIdentity: client,
			podTLSConfig: pod.TLSConfig(waypoint.SPIFFE),
		}
		s.config = testmesh.Config{
			Listen: s.addr(3), VIP: netip.MustParseAddr("10.96.0.1"), Pod: s.addr(2), Port: o.Port,
			Policy: testmesh.Policy{Method: o.Method},
		}
		if o.Edit != nil {
			s.config.Edit = func(r *testmesh.Resources) { o.Edit(s, r) }
		}
		s.Pod = startPod(t, s, s.podTLSConfig, o.Serve)
		setup := proxyproc.Setup{Config: s.config, Identity: waypoint, RootPEM: ca.RootPEM, ClientAddr: s.addr(1)}
		start := proxyproc.Waypoint(binary).Start
		if i == 0 {
			lab.Envoy = s
			start = func(ctx context.Context, setup proxyproc.Setup) (proxyproc.Proxy, error) {
				return startEnvoy(ctx, setup, o.Runtime)
			}
		} else {
			lab.Waypoint = s
		}
		wg.Go(func() {
			s.Proxy, errs[i] = start(ctx, setup)
		})
	}
	wg.Wait()
	lab.Each(func(s *Side) {
		if s.Proxy != nil {
			t.Cleanup(func() {
				s.Stop()
				if t.Failed() {
					t.Logf("log of %s:\n%s", s.Name, s.finalLog)
				}
			})
		}
	})
	for _, err := range errs {
		testutil.NoError(t, err)
	}
	return lab
}

// PodTLS is how the pod speaks TLS outside of HBONE: with its own certificate, for clients that have the proxy's.
func (s *Side) PodTLS() *tls.Config {
	c := s.podTLSConfig.Clone()
	c.NextProtos, c.VerifyConnection = nil, nil
	return c
}

// Each calls f for both sides, one after the other.
func (l *Lab) Each(f func(*Side)) {
	f(l.Envoy)
	f(l.Waypoint)
}

// Both calls f for both sides at the same time.
func (l *Lab) EachParallel(f func(*Side)) {
	var wg sync.WaitGroup
	l.Each(func(s *Side) { wg.Go(func() { f(s) }) })
	wg.Wait()
}

// addr is an address of the side's network.
func (s *Side) addr(host int) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf("%s.%d", s.Network, host))
}

// Neutral replaces the names of the side's network by one that both have.
func (s *Side) Normalize(text string) string { return strings.ReplaceAll(text, s.Network+".", "net.") }

// startEnvoy is subject.Envoy with runtime values.
func startEnvoy(ctx context.Context, s proxyproc.Setup, runtime map[string]any) (proxyproc.Proxy, error) {
	r, err := s.Config.Resources()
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
	// The node that ours has, whose name is in spans.
	bootstrap["node"] = map[string]any{
		"id": "waypoint~127.0.0.1~waypoint-1.default~default.svc.cluster.local", "cluster": "waypoint.default",
	}
	if text, err = json.Marshal(bootstrap); err != nil {
		return nil, err
	}
	p, err := envoy.Start(ctx, envoy.Config{Bootstrap: text, Runtime: runtime, LogLevel: "error"})
	if err != nil {
		return nil, err // not p, which is nil: as a Proxy it would be none
	}
	return p, nil
}

var builtBinary struct {
	sync.Once
	path, dir string
	err       error
}

// Main runs the tests of a package that starts labs, and removes what these share. It is the package's TestMain.
func Main(m *testing.M) {
	code := m.Run()
	if builtBinary.dir != "" {
		_ = os.RemoveAll(builtBinary.dir) // the system cleans its temporary directory
	}
	os.Exit(code)
}

// Waypoint is the address of the proxy's HBONE port.
func (s *Side) HBONEAddress() string { return s.config.Address() }

// Binary is the waypoint's binary, compiled once for all tests of a process.
func WaypointBinary(t testing.TB) string {
	t.Helper()
	builtBinary.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
		defer cancel()
		if builtBinary.dir, builtBinary.err = os.MkdirTemp("", "waypoint-binary-"); builtBinary.err != nil {
			return
		}
		builtBinary.path, builtBinary.err = proxyproc.WaypointBinary(ctx, builtBinary.dir)
	})
	testutil.NoError(t, builtBinary.err)
	return builtBinary.path
}

// Listen binds a port of the side's pod beside its HBONE port, for a collector.
func (s *Side) Listen() net.Listener { return s.ListenOn(0) }

// ListenOn is Listen with a port of the caller's choice, for what is to look alike on both sides.
func (s *Side) ListenOn(port int) net.Listener {
	s.t.Helper()
	l, err := net.Listen("tcp", netip.AddrPortFrom(s.addr(2), uint16(port)).String()) //nolint:gosec // a port
	testutil.NoError(s.t, err)
	s.t.Cleanup(func() { _ = l.Close() })
	return l
}
