package xdsclient

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

const testServerName = "istiod.istio-system.svc"

// A testPKI holds a test CA's root certificate and one server certificate
// signed by that CA.
type testPKI struct {
	roots      *x509.CertPool
	serverCert tls.Certificate
}

func newTestPKI() *testPKI {
	ca := testpki.NewCA("ca")
	template := testpki.WorkloadTemplate()
	template.DNSNames = []string{testServerName}
	return &testPKI{roots: ca.Pool(), serverCert: ca.Issue(template).TLS()}
}

// serverTLS makes a gRPC server present the certificate.
func (p *testPKI) serverTLS() grpc.ServerOption {
	return grpc.Creds(credentials.NewServerTLSFromCert(&p.serverCert))
}

// callerMetadata returns the comma-separated values of the gRPC metadata key
// that the client sent.
func callerMetadata(ctx context.Context, key string) string {
	md, _ := metadata.FromIncomingContext(ctx)
	return strings.Join(md.Get(key), ",")
}

// A recordingHandler is a Handler that stores the accepted resources and logs
// each update. It rejects resources that cannot be decoded and listeners
// without an address.
type recordingHandler struct {
	mu       sync.Mutex
	client   *Client
	accepted map[string]map[string]proto.Message // by type URL and name
	updates  []string
	onApply  func(*Update)
}

func (h *recordingHandler) Apply(u *Update) (rejected []Rejection) {
	if h.onApply != nil {
		h.onApply(u)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.accepted == nil {
		h.accepted = make(map[string]map[string]proto.Message)
	}
	if h.accepted[u.TypeURL] == nil {
		h.accepted[u.TypeURL] = make(map[string]proto.Message)
	}
	line := ShortType(u.TypeURL)
	for _, r := range u.Changed {
		m, err := r.Message()
		if err != nil {
			rejected = append(rejected, r.Reject("", err.Error()))
			continue
		}
		if l, ok := m.(*listenerv3.Listener); ok && l.GetAddress() == nil && l.GetInternalListener() == nil {
			rejected = append(rejected, r.Reject("address", "missing"))
			continue
		}
		h.accepted[u.TypeURL][r.Name] = m
		line += " +" + r.Name
	}
	for _, name := range u.Removed {
		delete(h.accepted[u.TypeURL], name)
		line += " -" + name
	}
	h.updates = append(h.updates, line)
	if u.TypeURL == TypeCluster {
		var names []string
		for name, m := range h.accepted[TypeCluster] {
			if m.(*clusterv3.Cluster).GetType() == clusterv3.Cluster_EDS {
				names = append(names, name)
			}
		}
		h.client.SetNames(TypeEndpoint, names...)
		for name := range h.accepted[TypeEndpoint] {
			if !slices.Contains(names, name) {
				// The client also drops an unsubscribed resource, without
				// sending an update.
				delete(h.accepted[TypeEndpoint], name)
			}
		}
	}
	return rejected
}

// acceptedNames returns the sorted, space-separated names of the resources of
// typeURL that the handler has accepted.
func (h *recordingHandler) acceptedNames(typeURL string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var out []string
	for name := range h.accepted[typeURL] {
		out = append(out, name)
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

func (h *recordingHandler) updateLog() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return strings.Join(h.updates, "\n")
}

// startClient runs a client for target until the test ends. If change is
// non-nil, it can modify the client's Config.
func startClient(
	t *testing.T, p *testPKI, target string, change func(*Config),
) (*Client, *recordingHandler, *testutil.Buffer) {
	t.Helper()
	lines := &testutil.Buffer{}
	cfg := Config{
		Target:     target,
		ServerName: testServerName,
		RootCAs:    func() (*x509.CertPool, error) { return p.roots, nil },
		Node:       &corev3.Node{Id: "waypoint~10.0.0.1~w.ns~ns.svc.cluster.local"},
		Wildcard:   []string{TypeCluster, TypeListener},
		Backoff:    Backoff{Initial: 10 * time.Millisecond, Max: 50 * time.Millisecond},
		Logger:     slog.New(slog.NewTextHandler(lines, nil)),
	}
	if change != nil {
		change(&cfg)
	}
	h := &recordingHandler{}
	c, err := New(cfg, h)
	testutil.NoError(t, err)
	h.client = c
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- c.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if !errors.Is(err, context.Canceled) {
				t.Errorf("Run() = %v, want context.Canceled", err)
			}
		case <-time.After(testutil.WaitLimit):
			t.Error("Run did not return")
		}
	})
	return c, h, lines
}

func edsCluster(name string) *clusterv3.Cluster {
	return &clusterv3.Cluster{
		Name:                 name,
		ClusterDiscoveryType: &clusterv3.Cluster_Type{Type: clusterv3.Cluster_EDS},
		EdsClusterConfig: &clusterv3.Cluster_EdsClusterConfig{EdsConfig: &corev3.ConfigSource{
			ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}},
		}},
	}
}

func newListener(name string) *listenerv3.Listener {
	return &listenerv3.Listener{
		Name: name,
		Address: &corev3.Address{Address: &corev3.Address_SocketAddress{
			SocketAddress: &corev3.SocketAddress{
				Address:       "0.0.0.0",
				PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: 15008},
			},
		}},
	}
}
