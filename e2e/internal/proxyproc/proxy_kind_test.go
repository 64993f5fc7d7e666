//go:build envoy

package proxyproc_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestEnvoyProxiesAllowedRequestsAndReturns403ForDenied verifies that Envoy has
// the behavior that all benchmarked proxies must share for a comparison to be
// valid. Allowed requests get status 200, denied requests get Envoy's 403
// response, and large bodies arrive complete. The authorization policy must
// also work for HTTP/2 and plain TCP.
func TestEnvoyProxiesAllowedRequestsAndReturns403ForDenied(t *testing.T) {
	checkAllProtocols(t, proxyproc.Envoy(""))
}

func TestBaselineProxyAllowsAndDeniesRequests(t *testing.T) {
	root, err := proxyproc.ModuleRoot(t.Context())
	testutil.NoError(t, err)
	binary := filepath.Join(t.TempDir(), "nethttp")
	testutil.NoError(t, proxyproc.Build(t.Context(), filepath.Join(root, "e2e"), "./bench/cmd/nethttp", binary))
	checkAllProtocols(t, proxyproc.NetHTTPBaseline(binary))
}

func TestWaypointAllowsAndDeniesRequests(t *testing.T) {
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	checkAllProtocols(t, proxyproc.Waypoint(binary))
}

func checkAllProtocols(t *testing.T, k proxyproc.ProxyKind) {
	for name, policy := range map[string]testmesh.AllowPolicyOptions{
		"method": {}, "principal": {MatchPrincipal: true}, "hundred": {PolicyCount: 100, MatchPrincipal: true},
	} {
		t.Run(name, func(t *testing.T) { checkHTTP1(t, k, policy) })
	}
	t.Run("uploads", func(t *testing.T) {
		p := startProxy(t, k, testmesh.Config{Policy: testmesh.AllowPolicyOptions{AllowedMethod: "POST"}})
		target := p.loadTargetFor(p.clientIdentity)
		p.sendHTTP1(target, target.NewUploadRequest(0), target.NewDeniedGetRequest("/"),
			target.NewUploadRequest(3_000_000), target.NewUploadRequest(1))
		p.checkBackendRequestCount(3)
	})
	t.Run("http2", func(t *testing.T) {
		p := startProxy(t, k, testmesh.Config{PortProtocol: testmesh.HTTP2})
		target := p.loadTargetFor(p.clientIdentity)
		get := target.HTTP2Get("/", backend.DefaultBodyLength)
		p.sendHTTP2(target, get, target.NewDeniedHTTP2Request("POST", "/"), get)
		// The client may also use HTTP/1.1.
		p.sendHTTP1(target, target.NewGetRequest("/", backend.DefaultBodyLength))
		p.checkBackendRequestCount(3)
	})
	t.Run("grpc", func(t *testing.T) {
		p := startProxy(t, k, testmesh.Config{
			PortProtocol: testmesh.HTTP2,
			Policy:       testmesh.AllowPolicyOptions{AllowedMethod: "POST"},
		})
		target := p.loadTargetFor(p.clientIdentity)
		call := target.NewUnaryGRPCRequest(backend.UnaryMethod, backend.GRPCMessageSize, backend.GRPCMessageSize)
		p.sendHTTP2(target, call, target.NewDeniedHTTP2Request("GET", "/"), call)
		p.checkBackendRequestCount(2)
	})
	t.Run("tcp", func(t *testing.T) {
		p := startProxy(t, k, testmesh.Config{
			PortProtocol: testmesh.TCP,
			Policy:       testmesh.AllowPolicyOptions{MatchPrincipal: true},
		})
		p.runInTunnel(p.loadTargetFor(p.clientIdentity), func(tunnel *load.Tunnel) error {
			return errors.Join(tunnel.Echo(backend.EchoMessage()), tunnel.Echo(backend.EchoMessage()), tunnel.Close())
		})
		c, err := load.Dial(context.Background(), p.loadTargetFor(p.deniedClientIdentity))
		testutil.NoError(t, err)
		defer c.Close()
		// Some proxies evaluate the policy before they accept the tunnel, and
		// others when the first bytes arrive.
		if tunnel, err := c.OpenTunnel(); err == nil && tunnel.Echo(backend.EchoMessage()) == nil {
			t.Error("the proxy allowed a client that no policy allows")
		}
		p.checkBackendRequestCount(2)
	})
}

func checkHTTP1(t *testing.T, k proxyproc.ProxyKind, policy testmesh.AllowPolicyOptions) {
	p := startProxy(t, k, testmesh.Config{Policy: policy})
	target := p.loadTargetFor(p.clientIdentity)
	get := target.NewGetRequest("/", backend.DefaultBodyLength)
	p.sendHTTP1(target, get, get, target.NewDeniedPostRequest("/"),
		target.NewGetRequest("/bytes/3000000", 3_000_000), get)
	if policy.MatchPrincipal {
		denied := target.NewDeniedPostRequest("/")
		denied.WireBytes = get.WireBytes
		p.sendHTTP1(p.loadTargetFor(p.deniedClientIdentity), denied)
	}
	p.checkBackendRequestCount(4)
}

// A testProxy is a running proxy together with its backend and the identities
// of its peers.
type testProxy struct {
	t                                                      *testing.T
	config                                                 testmesh.Config
	backend                                                *backend.Server
	clientIdentity, deniedClientIdentity, waypointIdentity *testmesh.Identity
}

func startProxy(t *testing.T, k proxyproc.ProxyKind, config testmesh.Config) *testProxy {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	issue := func(account string) *testmesh.Identity {
		id, err := ca.Issue("default", account)
		testutil.NoError(t, err)
		return id
	}
	network := portalloc.ClaimLoopbackNetwork(t)
	config.ListenIP = netip.MustParseAddr(network + ".3")
	config.VIP = netip.MustParseAddr("10.96.0.1")
	config.PodIP = netip.MustParseAddr(network + ".2")
	p := &testProxy{
		t:                    t,
		config:               config,
		clientIdentity:       issue("client"),
		deniedClientIdentity: issue("stranger"),
		waypointIdentity:     issue("waypoint"),
	}
	p.backend, err = backend.Start(network+".2:15008", network+".2:8080",
		issue("helloworld").TLSConfig(p.waypointIdentity.SPIFFE))
	testutil.NoError(t, err)
	t.Cleanup(p.backend.Close)
	running, err := k.Start(ctx, proxyproc.ProxySetup{
		Config:     config,
		Identity:   p.waypointIdentity,
		RootPEM:    ca.RootPEM,
		ClientAddr: netip.MustParseAddr(network + ".1"),
	})
	testutil.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(running.Log())
		}
		if err := running.Stop(); err != nil {
			t.Error(err)
		}
	})
	return p
}

func (p *testProxy) loadTargetFor(id *testmesh.Identity) load.Target {
	return load.Target{
		Addr:             p.config.HBONEAddress(),
		TLS:              id.TLSConfig(p.waypointIdentity.SPIFFE),
		ConnectAuthority: p.config.Authority(),
		Host:             "helloworld:8080",
		LocalAddr:        &net.TCPAddr{IP: p.config.PodIP.Prev().AsSlice()},
	}
}

func (p *testProxy) runInTunnel(target load.Target, do func(*load.Tunnel) error) {
	p.t.Helper()
	c, err := load.Dial(context.Background(), target)
	testutil.NoError(p.t, err)
	defer c.Close()
	tunnel, err := c.OpenTunnel()
	testutil.NoError(p.t, err)
	if err := do(tunnel); err != nil {
		p.t.Error(err)
	}
}

func (p *testProxy) sendHTTP1(target load.Target, requests ...*load.Request) {
	p.t.Helper()
	p.runInTunnel(target, func(tunnel *load.Tunnel) error {
		for _, r := range requests {
			if err := tunnel.Do(r); err != nil {
				return fmt.Errorf("%.100q: %w", r.WireBytes, err)
			}
		}
		return tunnel.Close()
	})
}

func (p *testProxy) sendHTTP2(target load.Target, messages ...*load.HTTP2Request) {
	p.t.Helper()
	p.runInTunnel(target, func(tunnel *load.Tunnel) error {
		c := tunnel.StartHTTP2()
		for _, m := range messages {
			if err := c.Do(m); err != nil {
				return err
			}
		}
		return c.Close()
	})
}

// checkBackendRequestCount verifies that the backend received exactly want
// requests and that none was unexpected.
func (p *testProxy) checkBackendRequestCount(want int64) {
	p.t.Helper()
	if err := p.backend.Err(); err != nil {
		p.t.Error(err)
	}
	if got := p.backend.RequestCount(); got != want {
		p.t.Errorf("%d requests reached the backend, want %d", got, want)
	}
}
