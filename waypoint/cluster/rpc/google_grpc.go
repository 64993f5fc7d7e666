package rpc

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// newGoogleGRPCService compiles a google_grpc service. As in Envoy, such a
// service is dialed directly by its address like an ordinary gRPC client would.
// The call bypasses the mesh and does not use the waypoint's identity.
func newGoogleGRPCService(g *corev3.GrpcService_GoogleGrpc) (*GRPCService, error) {
	switch {
	case g.GetChannelCredentials() != nil, len(g.GetChannelCredentialsPlugin()) > 0:
		return nil, errors.New("channel_credentials: not supported; use envoy_grpc with a cluster that has TLS")
	case len(g.GetCallCredentials()) > 0, len(g.GetCallCredentialsPlugin()) > 0, g.GetCredentialsFactoryName() != "":
		return nil, errors.New("call_credentials: not supported; send a token in initial_metadata instead")
	}
	authority, to, ok := parseTarget(g.GetTargetUri())
	if !ok {
		return nil, fmt.Errorf("target_uri %q: must contain host:port, as in dns:///opa:9191", g.GetTargetUri())
	}
	return &GRPCService{Cluster: authority, Authority: authority, DirectTarget: &to}, nil
}

// parseTarget parses a gRPC target URI. It accepts the forms in gRPC's naming
// specification that denote a single host.
func parseTarget(uri string) (authority string, to cluster.GoogleGRPCTarget, ok bool) {
	authority = uri
	for _, scheme := range []string{"dns:///", "dns:", "ipv4:", "ipv6:"} {
		rest, found := strings.CutPrefix(uri, scheme)
		if _, err := strconv.Atoi(rest); found && err != nil { // "dns:53" is a host
			authority = rest
			break
		}
	}
	host, port, err := net.SplitHostPort(authority)
	if err != nil {
		// gRPC's default port.
		host = strings.TrimSuffix(strings.TrimPrefix(authority, "["), "]")
		port = "443"
	}
	_, err = netip.ParseAddr(host)
	isName := host != "" && host != "unix" &&
		strings.Trim(strings.ToLower(host), "abcdefghijklmnopqrstuvwxyz0123456789-_.") == ""
	n, badPort := strconv.ParseUint(port, 10, 16)
	return authority, cluster.GoogleGRPCTarget{Host: host, Port: uint16(n)},
		(err == nil || isName) && badPort == nil && n > 0
}

// resolveCluster returns the cluster that carries the calls to s.
func (s *GRPCService) resolveCluster(clusters *cluster.Manager) (*cluster.Cluster, error) {
	if s.DirectTarget != nil {
		return clusters.GoogleGRPCCluster(s.Cluster, *s.DirectTarget), nil
	}
	return findCluster(clusters, s.Cluster)
}
