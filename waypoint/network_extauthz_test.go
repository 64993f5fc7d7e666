package waypoint_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	networkauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"
)

// A fakeAuthorizer is an ext_authz service that allows or denies all requests
// and counts its calls.
type fakeAuthorizer struct {
	authv3.UnimplementedAuthorizationServer
	shouldDeny atomic.Bool
	checkCount atomic.Int64
}

func (a *fakeAuthorizer) Check(context.Context, *authv3.CheckRequest) (*authv3.CheckResponse, error) {
	a.checkCount.Add(1)
	code := codes.OK
	if a.shouldDeny.Load() {
		code = codes.PermissionDenied
	}
	// gRPC codes are small.
	return &authv3.CheckResponse{Status: &status.Status{Code: int32(code)}}, nil
}

// TestExtAuthzAddedByPushAppliesToOpenTunnels verifies that a network ext_authz
// filter that is added by an xDS push checks each open tunnel before the
// tunnel's next request. The test adds the filter both to the Service's HTTP
// filter chain and to the chain that terminates CONNECT. The ext_authz service
// is called only once, however many pushes follow.
func TestExtAuthzAddedByPushAppliesToOpenTunnels(t *testing.T) {
	t.Parallel()
	for name, listener := range map[string]string{
		"in front of HTTP": "main_internal", "in front of the CONNECT": "connect_terminate",
	} {
		for _, denies := range []bool{false, true} {
			t.Run(name+map[bool]string{true: ", denied"}[denies], func(t *testing.T) {
				m := newSampleMesh(t, removeRBACFilters)
				m.startHTTPBackend(helloHandler("v1"))
				a, server := &fakeAuthorizer{}, grpc.NewServer()
				a.shouldDeny.Store(denies)
				authv3.RegisterAuthorizationServer(server, a)
				m.startGRPCCluster("authorizer", "10.244.0.77", server)
				m.startWaypoint()
				h := m.newHBONEClient("sleep").singleTunnelClient(t)
				get := func() int {
					resp, err := h.Get("http://helloworld/hello")
					if err != nil {
						return 0
					}
					_ = resp.Body.Close()
					return resp.StatusCode
				}
				if s := get(); s != 200 {
					t.Fatalf("GET status = %v, want 200", s)
				}
				packed := testutil.Any(&networkauthzv3.ExtAuthz{
					StatPrefix:          "x",
					TransportApiVersion: corev3.ApiVersion_V3,
					GrpcService: &corev3.GrpcService{
						Timeout: durationpb.New(time.Minute),
						TargetSpecifier: &corev3.GrpcService_EnvoyGrpc_{
							EnvoyGrpc: &corev3.GrpcService_EnvoyGrpc{ClusterName: "authorizer"},
						}},
				})
				m.pushConfigAndWait(t, func() {
					m.editListener(listener, func(l *listenerv3.Listener) {
						for _, c := range l.GetFilterChains() {
							c.Filters = append([]*listenerv3.Filter{
								{Name: "ask", ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: packed}},
							}, c.GetFilters()...)
						}
					})
				})
				if s := get(); (s == 200) == denies || a.checkCount.Load() == 0 {
					t.Errorf("status = %d after %d checks, want denied = %v and at least one check",
						s, a.checkCount.Load(), denies)
				}
				if denies {
					return
				}
				m.pushConfigAndWait(t, func() { m.editListener(listener, withDenyPolicyForPath(t, "/elsewhere")) })
				if got := get(); got != 200 {
					t.Errorf("after another push: status = %d, want 200 on the same tunnel", got)
				}
				if got := a.checkCount.Load(); got != 1 {
					t.Errorf("after another push: checks = %d, want 1", got)
				}
			})
		}
	}
}
