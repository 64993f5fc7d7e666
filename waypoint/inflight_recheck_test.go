package waypoint_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matchingv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/common/matching/v3"
	httpauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/durationpb"
)

const tcpServiceCluster = "inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"

// An authzCheckFunc implements an ext_authz service for tests. The service
// passes each check request to the function and then allows the request.
type authzCheckFunc func(ctx context.Context, r *authv3.AttributeContext_HttpRequest)

func (f authzCheckFunc) Check(ctx context.Context, q *authv3.CheckRequest) (*authv3.CheckResponse, error) {
	f(ctx, q.GetAttributes().GetRequest().GetHttp())
	return &authv3.CheckResponse{Status: &status.Status{}}, nil
}

// startExtAuthzServer runs an authorization service behind the cluster
// "authorizer".
func (m *fakeMeshEnvironment) startExtAuthzServer(check authzCheckFunc) {
	server := grpc.NewServer()
	authv3.RegisterAuthorizationServer(server, check)
	m.startGRPCCluster("authorizer", "10.244.0.77", server)
}

// extAuthzFilter returns an ext_authz filter configuration that calls the
// cluster "authorizer".
func extAuthzFilter() *httpauthzv3.ExtAuthz {
	return &httpauthzv3.ExtAuthz{
		TransportApiVersion: corev3.ApiVersion_V3,
		Services: &httpauthzv3.ExtAuthz_GrpcService{GrpcService: &corev3.GrpcService{
			Timeout: durationpb.New(600 * time.Second),
			TargetSpecifier: &corev3.GrpcService_EnvoyGrpc_{
				EnvoyGrpc: &corev3.GrpcService_EnvoyGrpc{ClusterName: "authorizer"},
			},
		}},
	}
}

func luaScript(source string) *luav3.Lua {
	return &luav3.Lua{
		DefaultSourceCode: &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: source}},
	}
}

// withUnrelatedRouteAdded returns a function that adds a route to a listener.
// No request in these tests matches the route.
func withUnrelatedRouteAdded() func(*listenerv3.Listener) {
	return editHTTPConnManager(newRoutePrepender("/elsewhere", directResponseRoute(http.StatusOK)))
}

// listenerEditDenyingTCP returns a function that modifies a listener so that it
// denies all connections to the test Service's TCP port.
func listenerEditDenyingTCP(t *testing.T) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		i := slices.IndexFunc(l.GetFilterChains(), func(c *listenerv3.FilterChain) bool {
			return c.GetName() == tcpServiceCluster
		})
		listenerEditDenyingConnections()(&listenerv3.Listener{FilterChains: l.GetFilterChains()[i : i+1]})
	}
}

// waitForReadError waits until reading from r fails.
func waitForReadError(t *testing.T, r io.Reader) {
	t.Helper()
	failed := make(chan error, 1)
	go func() {
		_, err := r.Read(make([]byte, 1))
		failed <- err
	}()
	select {
	case err := <-failed:
		if err == nil {
			t.Error("read succeeded, want a reset")
		}
	case <-time.After(testutil.WaitLimit):
		t.Error("the stream is still open, want a reset")
	}
}

// TestConfigPushDoesNotReplaceUpstreamResponse verifies that a push does not
// replace the response to a request that was already forwarded, because the
// upstream may have acted on the request. For example, a client that got a
// redirect instead would place its order twice.
func TestConfigPushDoesNotReplaceUpstreamResponse(t *testing.T) {
	redirect := &routev3.Route{Action: &routev3.Route_Redirect{Redirect: &routev3.RedirectAction{
		ResponseCode: routev3.RedirectAction_PERMANENT_REDIRECT,
		HostRedirect: "other",
	}}}
	for name, edit := range map[string]func(*listenerv3.Listener){
		"a redirect":    editHTTPConnManager(newRoutePrepender("/hello/order", redirect)),
		"a DENY policy": withDenyPolicyForPath(t, "/hello/order"),
		"no route": editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			h.GetRouteConfig().VirtualHosts = nil
		}),
		"no Service":            withSampleServiceRemoved(t),
		"an unsupported filter": editHTTPConnManager(withHTTPFilterPrepended(emptyTypedStruct("example.com.Filter"))),
	} {
		t.Run(name, func(t *testing.T) {
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
			arrived, release := make(chan struct{}), make(chan struct{})
			m.startHBONEPod(podV2IP, httpConnHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				close(arrived)
				<-release
				fmt.Fprint(w, "ordered")
			})))
			m.setEndpoints(httpClusterName, podV2IP+":5000")
			m.startWaypoint()
			go func() {
				defer close(release)
				<-arrived
				m.pushConfigAndWait(t, func() { m.editMainListener(edit) })
				m.server.RecheckActiveStreams()
			}()
			status, body := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), "POST",
				"http://helloworld/hello/order", "one piano")
			if status != 200 || body != "ordered" {
				t.Errorf("got %d %q, want the upstream's response", status, body)
			}
		})
	}
}

// TestPushDuringExtAuthzCheckApplies verifies that a push that arrives during
// an ext_authz check applies to the request, and that the service is not called
// again.
func TestPushDuringExtAuthzCheckApplies(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		edit func(*listenerv3.Listener)
		want int
	}{
		"an unrelated route": {withUnrelatedRouteAdded(), 200},
		"a DENY policy":      {withDenyPolicyForPath(t, "/hello/pay"), 403},
	} {
		t.Run(name, func(t *testing.T) {
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts,
				editHTTPConnManager(withHTTPFilterPrepended(extAuthzFilter())))
			m.startHTTPBackend(helloHandler("v1"))
			var calls atomic.Int64
			m.startExtAuthzServer(func(context.Context, *authv3.AttributeContext_HttpRequest) {
				if calls.Add(1) == 1 {
					m.pushConfigAndWait(t, func() { m.editMainListener(c.edit) })
				}
			})
			m.startWaypoint()
			status, _ := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), "POST",
				"http://helloworld/hello/pay", "signed")
			if status != c.want || calls.Load() != 1 {
				t.Errorf("got %d after %d calls to the service, want %d after 1", status, calls.Load(), c.want)
			}
		})
	}
}

// TestNewDenyPolicyAppliesDespiteHungExternalService verifies that rechecking
// open streams after a push calls no external service. A hung service therefore
// cannot delay a DENY policy or reset a healthy stream.
func TestNewDenyPolicyAppliesDespiteHungExternalService(t *testing.T) {
	streams := 3000
	if testing.Short() {
		streams = 200
	}
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts,
		editHTTPConnManager(withHTTPFilterPrepended(extAuthzFilter())))
	m.startHBONEPod(podV1IP, httpConnHandler(http.HandlerFunc(serveEndlessEcho)))
	m.startHBONEPod(podV2IP, serveServerFirstProtocol)
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.setEndpoints(tcpServiceCluster, podV2IP+":9000")
	var calls atomic.Int64
	m.startExtAuthzServer(func(ctx context.Context, _ *authv3.AttributeContext_HttpRequest) {
		if calls.Add(1) > int64(streams) {
			<-ctx.Done()
		}
	})
	m.startWaypoint()
	var c *hboneClient
	sockets := make([]echoStream, streams)
	for i := range sockets {
		if i%90 == 0 {
			c = m.newHBONEClient("sleep")
		}
		sockets[i] = c.openWebSocket(t, fmt.Sprint("/hello/", i))
	}
	_, session, _ := dialAndReadServerGreeting(t, m.newHBONEClient("sleep"), tcpServiceAddr)

	m.pushConfigAndWait(t, func() { m.editMainListener(withUnrelatedRouteAdded()) })
	start := time.Now()
	m.editMainListener(listenerEditDenyingTCP(t), withDenyPolicyForPath(t, "/hello/0"))
	waitForReadError(t, session)
	waitForReadError(t, sockets[0].reader)
	t.Logf("with %d open streams, the denied session and WebSocket were reset after %v", streams, time.Since(start))
	for _, s := range sockets[1:] {
		s.checkEcho(t)
	}
	if n := calls.Load(); n != int64(streams) {
		t.Errorf("the service was called %d times for %d requests, want one call each", n, streams)
	}
}

// TestPerRouteAuthzChangeDrainsStreams verifies that open streams are drained
// when the per-route configuration of an access control filter, such as
// ext_authz, changes. A change to an unrelated route does not drain them.
func TestPerRouteAuthzChangeDrainsStreams(t *testing.T) {
	t.Parallel()
	disable := func(path string) func(*listenerv3.Listener) {
		return editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			r := firstVirtualHostRoutes(h)[len(firstVirtualHostRoutes(h))-1]
			r.Match = prefixMatch(path)
			r.TypedPerFilterConfig = perFilterConfig("ExtAuthz", &httpauthzv3.ExtAuthzPerRoute{
				Override: &httpauthzv3.ExtAuthzPerRoute_Disabled{Disabled: true}})
		})
	}
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts,
		editHTTPConnManager(withHTTPFilterPrepended(extAuthzFilter())), disable("/"))
	m.drainTime = time.Nanosecond
	m.startHTTPBackend(serveEndlessEcho)
	m.startExtAuthzServer(func(context.Context, *authv3.AttributeContext_HttpRequest) {})
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	socket, sentinel := c.openWebSocket(t, "/hello/socket"), c.openWebSocket(t, "/hello/sentinel")

	m.pushConfigAndWait(t, func() {
		m.editMainListener(withUnrelatedRouteAdded(), withDenyPolicyForPath(t, "/hello/sentinel"))
	})
	waitForReadError(t, sentinel.reader)
	m.server.RecheckActiveStreams()
	socket.checkEcho(t)
	m.pushConfigAndWait(t, func() { m.editMainListener(disable("/public")) })
	waitForReadError(t, socket.reader)
}

// TestFilterMatcherChangeDrainsStreams verifies that changing only the matcher
// of an ExtensionWithMatcher drains open streams. The proxy cannot reevaluate
// the wrapped policy for a stream that is already open, so it drains the stream
// as it does after an ext_authz change.
func TestFilterMatcherChangeDrainsStreams(t *testing.T) {
	t.Parallel()
	skipping := func(prefix string) func(*listenerv3.Listener) {
		var wrapper matchingv3.ExtensionWithMatcher
		testutil.NoError(t, protojson.Unmarshal([]byte(`{
			"extension_config": {"name": "deny", "typed_config": {
				"@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC", "rules": {}}},
			"xds_matcher": {"matcher_tree": {
				"input": {"name": "path", "typed_config": {
					"@type": "type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput", "header_name": ":path"}},
				"prefix_match_map": {"map": {"`+prefix+`": {"action": {"name": "skip", "typed_config": {
					"@type": "type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter"}}}}}}}}`), &wrapper))
		return editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			h.HttpFilters = slices.DeleteFunc(h.HttpFilters, func(f *hcmv3.HttpFilter) bool {
				return f.GetName() == "ExtensionWithMatcher"
			})
			withHTTPFilterPrepended(&wrapper)(h)
		})
	}
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts, skipping("/"))
	m.drainTime = time.Nanosecond
	m.startHTTPBackend(serveEndlessEcho)
	m.startWaypoint()
	socket := m.newHBONEClient("sleep").openWebSocket(t, "/hello/socket")

	m.pushConfigAndWait(t, func() { m.editMainListener(withUnrelatedRouteAdded()) })
	m.server.RecheckActiveStreams()
	socket.checkEcho(t)
	m.pushConfigAndWait(t, func() { m.editMainListener(skipping("/public")) })
	waitForReadError(t, socket.reader)
}

// TestNewConnectAuthzFilterDrainsTunnels verifies that open tunnels are
// drained, as in Envoy, when an xDS push adds an access control filter for
// CONNECT requests. The filter cannot run for a tunnel that is already open.
func TestNewConnectAuthzFilterDrainsTunnels(t *testing.T) {
	t.Parallel()
	for _, drainTime := range []time.Duration{time.Hour, time.Nanosecond} {
		t.Run(drainTime.String(), func(t *testing.T) {
			m := newSampleMesh(t, removeRBACFilters)
			m.drainTime = drainTime
			m.startHTTPBackend(helloHandler("v1"))
			m.startWaypoint()
			tunnel, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
			testutil.NoError(t, err)
			guard := listenerSettings{
				{applyToHTTPConnManager: withHTTPFilterPrepended(luaScript(`function envoy_on_request(h) end`))},
			}
			m.pushConfigAndWait(t, func() {
				m.editListener("connect_terminate", func(l *listenerv3.Listener) {
					l.FilterChains[0] = guard.buildHTTPFilterChain(t, l.FilterChains[0], false)
				})
			})
			_, _ = io.WriteString(tunnel, "GET /hello HTTP/1.1\r\nhost: helloworld\r\n\r\n")
			// ReadAll returns only if the waypoint closes the tunnel.
			if response, _ := io.ReadAll(tunnel); (len(response) > 0) != (drainTime == time.Hour) {
				t.Errorf("response = %q, want one only while the tunnel drains", response)
			}
		})
	}
}

func TestTLSChangeDrainsRejectedClient(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.drainTime = 100 * time.Millisecond
	m.startHTTPBackend(serveEndlessEcho)
	m.startWaypoint()
	accepted, rejected := m.newHBONEClient("sleep"), m.newHBONEClient("other")
	kept, drained := accepted.openWebSocket(t, "/hello/socket"), rejected.openWebSocket(t, "/hello/socket")
	m.pushConfigAndWait(t, func() {
		m.editListener("connect_terminate", func(l *listenerv3.Listener) {
			config := l.GetFilterChains()[0].GetTransportSocket().GetTypedConfig()
			var tls tlsv3.DownstreamTlsContext
			testutil.NoError(t, config.UnmarshalTo(&tls))
			validation := tls.GetCommonTlsContext().GetCombinedValidationContext().GetDefaultValidationContext()
			validation.GetMatchTypedSubjectAltNames()[0].Matcher.MatchPattern = &matcherv3.StringMatcher_Suffix{
				Suffix: "/sa/sleep",
			}
			testutil.NoError(t, config.MarshalFrom(&tls))
		})
	})
	waitForReadError(t, drained.reader)
	if _, err := rejected.openTunnel(httpServiceAddr); err == nil {
		t.Error("the rejected client opened another tunnel")
	}
	kept.checkEcho(t)
	accepted.openWebSocket(t, "/hello/socket").checkEcho(t)
}
