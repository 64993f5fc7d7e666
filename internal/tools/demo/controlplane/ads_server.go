package controlplane

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	securityv1 "istio.io/api/security/v1alpha1"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/ca"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/envoyproxy/go-control-plane/pkg/cache/types"
	cachev3 "github.com/envoyproxy/go-control-plane/pkg/cache/v3"
	serverv3 "github.com/envoyproxy/go-control-plane/pkg/server/v3"
)

// ServerName is the DNS name in the server's certificate. It is the same as
// istiod's.
const ServerName = "istiod.istio-system.svc"

// pushOrder is the order in which resource types are updated. It is
// make-before-break: a resource is sent before the resources that refer to it.
var pushOrder = []string{
	xdsclient.TypeCluster, xdsclient.TypeEndpoint, xdsclient.TypeExtensionConfig, xdsclient.TypeListener,
	xdsclient.TypeWorkload,
}

// A Server serves ADS and the CA on one TLS port, as istiod does on port 15012.
// An ADS stream must carry a token from the CA, and its node must be a
// waypoint.
type Server struct {
	addr           string
	grpcServer     *grpc.Server
	cacheByTypeURL map[string]*cachev3.LinearCache
}

// NewServer returns a Server and a listener on a free loopback port. Call
// [Server.Serve] with the listener, and then [Server.SetResources].
func NewServer(ctx context.Context, authority *ca.CA) (*Server, net.Listener, error) {
	cert, err := authority.IssueServerCert(ServerName)
	if err != nil {
		return nil, nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	s := &Server{addr: l.Addr().String(), cacheByTypeURL: map[string]*cachev3.LinearCache{}}
	mux := &cachev3.MuxCache{
		Classify:      func(r *cachev3.Request) string { return r.GetTypeUrl() },
		ClassifyDelta: func(r *cachev3.DeltaRequest) string { return r.GetTypeUrl() },
		Caches:        map[string]cachev3.Cache{},
	}
	for _, t := range append([]string{xdsclient.TypeRoute, xdsclient.TypeSecret}, pushOrder...) {
		c := cachev3.NewLinearCache(t)
		s.cacheByTypeURL[t] = c
		mux.Caches[t] = c
	}
	s.grpcServer = newGRPCServer(credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{cert},
		MinVersion:   tls.VersionTLS12,
	}))
	check := serverv3.CallbackFuncs{
		DeltaStreamOpenFunc: func(ctx context.Context, _ int64, _ string) error {
			_, err := authority.Authenticate(ctx)
			return err
		},
		StreamDeltaRequestFunc: func(_ context.Context, _ int64, r *discoveryv3.DeltaDiscoveryRequest) error {
			if n := r.GetNode(); n != nil && !strings.HasPrefix(n.GetId(), "waypoint~") {
				return status.Errorf(codes.InvalidArgument, "node %q is not a waypoint", n.GetId())
			}
			return nil
		},
	}
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(s.grpcServer, serverv3.NewServer(ctx, mux, check))
	securityv1.RegisterIstioCertificateServiceServer(s.grpcServer, authority)
	return s, l, nil
}

// newGRPCServer returns a server that accepts a keepalive ping every 15
// seconds, as istiod does. gRPC's default of five minutes would disconnect an
// idle waypoint, which sends one every 30 seconds.
func newGRPCServer(creds credentials.TransportCredentials) *grpc.Server {
	return grpc.NewServer(grpc.Creds(creds),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 15 * time.Second}))
}

// Addr returns the host:port that the server listens on.
func (s *Server) Addr() string { return s.addr }

// Serve accepts connections on l until Close is called.
func (s *Server) Serve(l net.Listener) error { return s.grpcServer.Serve(l) }

// Close stops the server and terminates all streams.
func (s *Server) Close() { s.grpcServer.Stop() }

// SetResources replaces the served resources with r. It first sends new and
// changed resources in dependency order, and then removals in the reverse
// order. Unchanged resources are not sent.
func (s *Server) SetResources(r Resources) error {
	removed := map[string][]string{}
	for _, t := range pushOrder {
		now := s.cacheByTypeURL[t].GetResources()
		changed := map[string]types.Resource{}
		for name, m := range r[t] {
			if old, ok := now[name]; !ok || !proto.Equal(old, m) {
				changed[name] = m
			}
		}
		for name := range now {
			if _, ok := r[t][name]; !ok {
				removed[t] = append(removed[t], name)
			}
		}
		if len(changed) > 0 {
			if err := s.cacheByTypeURL[t].UpdateResources(changed, nil); err != nil {
				return fmt.Errorf("%s: %w", t, err)
			}
		}
	}
	for i := len(pushOrder) - 1; i >= 0; i-- {
		if names := removed[pushOrder[i]]; len(names) > 0 {
			if err := s.cacheByTypeURL[pushOrder[i]].UpdateResources(nil, names); err != nil {
				return fmt.Errorf("%s: %w", pushOrder[i], err)
			}
		}
	}
	return nil
}
