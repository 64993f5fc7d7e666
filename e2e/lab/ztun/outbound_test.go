package ztun

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"istio.io/istio/pkg/workloadapi"

	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// podIP is the address of the pod that backs the services of newTestMeshConfig,
// including the waypoint. nodeIP is the address of its node.
var podIP, nodeIP = netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("10.0.0.1")

// newTestMeshConfig returns a mesh configuration with services and workloads of
// each kind, with and without a waypoint.
func newTestMeshConfig() *MeshConfigStore {
	ip := func(text string) []*workloadapi.NetworkAddress {
		return []*workloadapi.NetworkAddress{{Address: netip.MustParseAddr(text).AsSlice()}}
	}
	waypoint := &workloadapi.GatewayAddress{
		HboneMtlsPort: 15008,
		Destination: &workloadapi.GatewayAddress_Hostname{
			Hostname: &workloadapi.NamespacedHostname{Namespace: "default", Hostname: "waypoint"},
		},
	}
	ports := func(service, target uint32) *workloadapi.PortList {
		return &workloadapi.PortList{Ports: []*workloadapi.Port{{ServicePort: service, TargetPort: target}}}
	}
	return &MeshConfigStore{
		ResolveHost: func(string) (netip.Addr, error) { return netip.MustParseAddr("192.0.2.7"), nil },
		services: map[string]*workloadapi.Service{
			"a": {Namespace: "default", Hostname: "with", Addresses: ip("10.96.0.1"), Waypoint: waypoint},
			"b": {Namespace: "default", Hostname: "without", Addresses: ip("10.96.0.2")},
			"c": {Namespace: "default", Hostname: "waypoint", Addresses: ip("10.96.0.3")},
			"d": {Namespace: "default", Hostname: "headless"},
			"e": {
				Namespace:     "default",
				Hostname:      "*.example.com",
				Addresses:     []*workloadapi.NetworkAddress{{Address: []byte{10, 97, 0, 0}, Length: new(uint32(16))}},
				LoadBalancing: &workloadapi.LoadBalancing{Mode: workloadapi.LoadBalancing_PASSTHROUGH},
			},
			"f": {Namespace: "default", Hostname: "elsewhere", Addresses: ip("10.97.0.1")},
		},
		workloads: map[string]*workloadapi.Workload{
			"server": {
				Addresses:      [][]byte{podIP.AsSlice()},
				ServiceAccount: "server",
				TunnelProtocol: workloadapi.TunnelProtocol_HBONE,
				Services: map[string]*workloadapi.PortList{
					"default/without": ports(80, 8080), "default/waypoint": ports(15008, 15008),
					"default/headless": ports(80, 80),
				},
			},
			"ill": {
				Addresses: [][]byte{{10, 0, 0, 6}},
				Status:    workloadapi.WorkloadStatus_UNHEALTHY,
				Services:  map[string]*workloadapi.PortList{"default/without": ports(80, 8080)},
			},
			"plain": {Addresses: [][]byte{{10, 0, 0, 7}}},
			"named": {
				Hostname: "server.example",
				Services: map[string]*workloadapi.PortList{"default/elsewhere": ports(443, 8443)},
			},
			"behind": {
				Addresses:      [][]byte{{10, 0, 0, 8}},
				TunnelProtocol: workloadapi.TunnelProtocol_HBONE,
				Waypoint:       waypoint,
			},
		},
	}
}

func TestNextHopForEachDestinationKind(t *testing.T) {
	for to, want := range map[string]OutboundRoute{
		"10.96.0.1:80":  {Address: "10.0.0.5:15008", Authority: "10.96.0.1:80", PeerIdentity: serverSPIFFEID},
		"10.96.0.2:80":  {Address: "10.0.0.5:15008", Authority: "10.0.0.5:8080", PeerIdentity: serverSPIFFEID},
		"10.96.0.2:81":  {}, // the service has no such port
		"10.0.0.5:9000": {Address: "10.0.0.5:15008", Authority: "10.0.0.5:9000", PeerIdentity: serverSPIFFEID},
		"10.0.0.7:9000": {Address: "10.0.0.7:9000", PeerIdentity: "spiffe://cluster.local/ns/default/sa/default"},
		"10.0.0.8:9000": {Address: "10.0.0.5:15008", Authority: "10.0.0.8:9000", PeerIdentity: serverSPIFFEID},
		"192.0.2.1:443": {Address: "192.0.2.1:443"},
		"10.97.0.1:443": {Address: "192.0.2.7:8443", PeerIdentity: "spiffe://cluster.local/ns/default/sa/default"},
		"10.97.0.2:443": {Address: "10.97.0.2:443"}, // in the block of a passthrough service
	} {
		got, err := newTestMeshConfig().NextHop(netip.MustParseAddrPort(to))
		if got != want || (err == nil) != (want != OutboundRoute{}) {
			t.Errorf("NextHop(%s) = %+v, %v, want %+v", to, got, err, want)
		}
	}
}

func TestLookupHostResolvesServices(t *testing.T) {
	for host, want := range map[string][]netip.Addr{
		"With": {netip.MustParseAddr("10.96.0.1")}, "headless": {podIP}, "other": nil,
		"any.name.example.com": {netip.MustParseAddr("10.97.0.0")},
	} {
		if got, ok := newTestMeshConfig().LookupHost(host); !slices.Equal(got, want) || ok != (want != nil) {
			t.Errorf("LookupHost(%q) = %v, %v, want %v", host, got, ok, want)
		}
	}
}

// TestOutboundRedirectsToWaypoint verifies that a plain connection from a pod
// to a service reaches the service's waypoint with the pod's identity.
func TestOutboundRedirectsToWaypoint(t *testing.T) {
	if os.Geteuid() != 0 {
		if os.Getenv("CI") == "true" {
			t.Fatal("CI must run this test as root, because it creates network namespaces")
		}
		t.Skip("creating network namespaces requires root")
	}
	testutil.NoError(t, netns.RequireIptables())
	pod, err := netns.New()
	testutil.NoError(t, err)
	defer func() { _ = pod.Close() }()
	if err := pod.Do(func() error {
		return errors.Join(netns.AddIsolatedLink(netip.PrefixFrom(podIP, 24)), CaptureTraffic(nodeIP),
			CaptureTraffic(nodeIP))
	}); err != nil {
		t.Fatal(err)
	}
	listen := func(address string) net.Listener {
		l, err := pod.Listen(address)
		testutil.NoError(t, err)
		return l
	}
	m := newTestCA(t)
	authorities := make(chan string, 1)
	application := listen("127.0.0.1:0")
	go func() {
		_ = http.Serve(application, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusTeapot)
		})) // returns when the listener is closed
	}()
	waypoint := &Server{
		IP:       podIP.String(),
		Identity: m.issue(serverSPIFFEID),
		Dial:     pod.Dial,
		ResolveService: func(_ context.Context, authority string) (string, bool) {
			authorities <- authority
			return application.Addr().String(), true
		},
	}
	outbound := &Outbound{
		Identity:   m.issue(clientSPIFFEID),
		MeshConfig: newTestMeshConfig(),
		Logf:       t.Logf,
		Dial: func(ctx context.Context, address string) (net.Conn, error) {
			return pod.DialWith(ctx, NewDialerThatBypassesIptables(), address)
		},
	}
	for address, serve := range map[string]func(net.Listener) error{
		"10.0.0.5:15008": waypoint.Serve, "0.0.0.0:15001": outbound.Serve,
	} {
		l, done := listen(address), make(chan error)
		go func() { done <- serve(l) }()
		defer func() {
			_ = l.Close() // makes serve return
			if err := <-done; err != nil {
				t.Error(err)
			}
		}()
	}
	defer func() { _ = application.Close() }()

	c, err := pod.Dial(t.Context(), "10.96.0.1:80")
	testutil.NoError(t, err)
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(10 * time.Second)) // cannot fail on an open connection
	if _, err := c.Write([]byte("GET / HTTP/1.1\r\nHost: with\r\nConnection: close\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	testutil.NoError(t, err)
	_ = resp.Body.Close() // the body is empty
	if resp.StatusCode != http.StatusTeapot {
		t.Errorf("status = %s, want 418", resp.Status)
	}
	authority, peers := <-authorities, waypoint.PeerIdentities()
	if authority != "10.96.0.1:80" || !slices.Equal(peers, []string{clientSPIFFEID}) {
		t.Errorf("the waypoint received CONNECT %s from %q, want 10.96.0.1:80 from %v",
			authority, peers, clientSPIFFEID)
	}
}
