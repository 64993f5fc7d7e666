package waypoint_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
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

// checkFunc is an authorization service that calls the function and then allows
// the request.
type checkFunc func(ctx context.Context, r *authv3.AttributeContext_HttpRequest)

func (f checkFunc) Check(ctx context.Context, q *authv3.CheckRequest) (*authv3.CheckResponse, error) {
	f(ctx, q.GetAttributes().GetRequest().GetHttp())
	return &authv3.CheckResponse{Status: &status.Status{}}, nil
}

// serveAuthorizer runs an authorization service behind the cluster "authorizer".
func (m *mesh) serveAuthorizer(check checkFunc) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(m.t, err)
	server := grpc.NewServer()
	authv3.RegisterAuthorizationServer(server, check)
	go func() { _ = server.Serve(l) }()
	m.t.Cleanup(server.Stop)
	m.route("10.244.0.77:9000", l.Addr().String())
	m.ads.set("authorizer", &clusterv3.Cluster{
		Name: "authorizer", LoadAssignment: mustCLA("authorizer", "10.244.0.77", 9000),
		Http2ProtocolOptions: &corev3.Http2ProtocolOptions{}, //nolint:staticcheck // The deprecated form is shorter.
	})
}

// extAuthz returns a filter configuration that calls the cluster "authorizer".
func extAuthz() *httpauthzv3.ExtAuthz {
	return &httpauthzv3.ExtAuthz{
		TransportApiVersion: corev3.ApiVersion_V3,
		Services: &httpauthzv3.ExtAuthz_GrpcService{GrpcService: &corev3.GrpcService{
			Timeout:         durationpb.New(600 * time.Second),
			TargetSpecifier: &corev3.GrpcService_EnvoyGrpc_{EnvoyGrpc: &corev3.GrpcService_EnvoyGrpc{ClusterName: "authorizer"}},
		}},
	}
}

func luaScript(source string) *luav3.Lua {
	return &luav3.Lua{DefaultSourceCode: &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: source}}}
}

// unrelatedRoute adds a route that no request in these tests matches.
func unrelatedRoute() func(*listenerv3.Listener) {
	return editHTTP(routePart("/elsewhere", answersWith(http.StatusOK)))
}

// denyTCP denies all connections to the TCP port.
func denyTCP(t *testing.T) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		i := slices.IndexFunc(l.GetFilterChains(), func(c *listenerv3.FilterChain) bool { return c.GetName() == tcpServiceCluster })
		denyConnections(t)(&listenerv3.Listener{FilterChains: l.GetFilterChains()[i : i+1]})
	}
}

// wantReset waits until reading from r fails.
func wantReset(t *testing.T, r io.Reader) {
	t.Helper()
	failed := make(chan error, 1)
	go func() { _, err := r.Read(make([]byte, 1)); failed <- err }()
	select {
	case err := <-failed:
		if err == nil {
			t.Error("read succeeded, want a reset")
		}
	case <-time.After(20 * time.Second):
		t.Error("the stream is still open, want a reset")
	}
}

// The upstream may have acted on a request, so the client must get its response.
// For example, a client that got a redirect would place its order twice.
func TestSentRequestKeepsItsResponse(t *testing.T) {
	redirect := &routev3.Route{Action: &routev3.Route_Redirect{Redirect: &routev3.RedirectAction{
		ResponseCode: routev3.RedirectAction_PERMANENT_REDIRECT, HostRedirect: "other"}}}
	for name, edit := range map[string]func(*listenerv3.Listener){
		"a redirect":            editHTTP(routePart("/hello/order", redirect)),
		"a DENY policy":         denyRequests(t, "/hello/order"),
		"no route":              editHTTP(func(h *hcmv3.HttpConnectionManager) { h.GetRouteConfig().VirtualHosts = nil }),
		"no Service":            withoutService(t),
		"an unsupported filter": editHTTP(filterPart(unknown("example.com.Filter"))),
	} {
		t.Run(name, func(t *testing.T) {
			m := sampleMesh(t, withoutPolicy, withoutTimeouts)
			arrived, release := make(chan struct{}), make(chan struct{})
			m.hbonePod(podV2, httpApp(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				close(arrived)
				<-release
				fmt.Fprint(w, "ordered")
			})))
			m.endpoints(httpCluster, podV2+":5000")
			m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
			go func() {
				defer close(release)
				<-arrived
				m.push(t, func() { m.editMain(edit) })
				m.server.Recheck()
			}()
			status, body := do(t, m.client("sleep").http(httpVIP), "POST", "http://helloworld/hello/order", "one piano")
			if status != 200 || body != "ordered" {
				t.Errorf("got %d %q, want the upstream's response", status, body)
			}
		})
	}
}

// A push arrives while the authorization service is checking a request.
func TestPushDuringAuthorization(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(*listenerv3.Listener)
		want int
	}{
		"an unrelated route": {unrelatedRoute(), 200},
		"a DENY policy":      {denyRequests(t, "/hello/pay"), 403},
	} {
		t.Run(name, func(t *testing.T) {
			m := sampleMesh(t, withoutPolicy, withoutTimeouts, editHTTP(filterPart(extAuthz())))
			m.hbonePod(podV1, httpApp(hello("v1")))
			m.endpoints(httpCluster, podV1+":5000")
			var calls atomic.Int64
			m.serveAuthorizer(func(context.Context, *authv3.AttributeContext_HttpRequest) {
				if calls.Add(1) == 1 {
					m.push(t, func() { m.editMain(c.edit) })
				}
			})
			m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
			status, _ := do(t, m.client("sleep").http(httpVIP), "POST", "http://helloworld/hello/pay", "signed")
			if status != c.want || calls.Load() != 1 {
				t.Errorf("got %d after %d calls to the service, want %d after 1", status, calls.Load(), c.want)
			}
		})
	}
}

// A recheck calls no service, so a hung one cannot delay a DENY policy or reset
// a healthy stream.
func TestDenyIsNotDelayedByHungService(t *testing.T) {
	streams := 3000
	if testing.Short() {
		streams = 200
	}
	m := sampleMesh(t, withoutPolicy, withoutTimeouts, editHTTP(filterPart(extAuthz())))
	m.hbonePod(podV1, httpApp(http.HandlerFunc(lasting)))
	m.hbonePod(podV2, greeter)
	m.endpoints(httpCluster, podV1+":5000")
	m.endpoints(tcpServiceCluster, podV2+":9000")
	var calls atomic.Int64
	m.serveAuthorizer(func(ctx context.Context, _ *authv3.AttributeContext_HttpRequest) {
		if calls.Add(1) > int64(streams) {
			<-ctx.Done()
		}
	})
	m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
	var c *client
	sockets := make([]open, streams)
	for i := range sockets {
		if i%90 == 0 {
			c = m.client("sleep")
		}
		sockets[i] = c.websocket(t, fmt.Sprint("/hello/", i))
	}
	_, session, _ := greeted(t, m.client("sleep"), tcpVIP)

	m.push(t, func() { m.editMain(unrelatedRoute()) })
	start := time.Now()
	m.editMain(denyTCP(t), denyRequests(t, "/hello/0"))
	wantReset(t, session)
	wantReset(t, sockets[0].read)
	t.Logf("with %d open streams, the denied session and WebSocket were reset after %v", streams, time.Since(start))
	for _, o := range sockets[1:] {
		o.echoes(t)
	}
	if n := calls.Load(); n != int64(streams) {
		t.Errorf("the service was called %d times for %d requests", n, streams)
	}
}

// A guard's per-route configuration counts as part of the guard. Other routes do
// not.
func TestPerRouteGuardChange(t *testing.T) {
	disable := func(path string) func(*listenerv3.Listener) {
		return editHTTP(func(h *hcmv3.HttpConnectionManager) {
			r := routes(h)[len(routes(h))-1]
			r.Match = prefix(path)
			r.TypedPerFilterConfig = perFilter("ExtAuthz", &httpauthzv3.ExtAuthzPerRoute{
				Override: &httpauthzv3.ExtAuthzPerRoute_Disabled{Disabled: true}})
		})
	}
	m := sampleMesh(t, withoutPolicy, withoutTimeouts, editHTTP(filterPart(extAuthz())), disable("/"))
	m.drainTime = time.Nanosecond
	m.hbonePod(podV1, httpApp(http.HandlerFunc(lasting)))
	m.endpoints(httpCluster, podV1+":5000")
	m.serveAuthorizer(func(context.Context, *authv3.AttributeContext_HttpRequest) {})
	m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
	c := m.client("sleep")
	socket, sentinel := c.websocket(t, "/hello/socket"), c.websocket(t, "/hello/sentinel")

	m.push(t, func() { m.editMain(unrelatedRoute(), denyRequests(t, "/hello/sentinel")) })
	wantReset(t, sentinel.read)
	m.server.Recheck()
	socket.echoes(t)
	m.push(t, func() { m.editMain(disable("/public")) })
	wantReset(t, socket.read)
}

// A policy inside an ExtensionWithMatcher cannot be evaluated again. It counts as
// a guard, so a change of only its matcher drains open streams.
func TestMatcherChangeDrains(t *testing.T) {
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
		return editHTTP(func(h *hcmv3.HttpConnectionManager) {
			h.HttpFilters = slices.DeleteFunc(h.HttpFilters, func(f *hcmv3.HttpFilter) bool {
				return f.GetName() == "ExtensionWithMatcher"
			})
			filterPart(&wrapper)(h)
		})
	}
	m := sampleMesh(t, withoutPolicy, withoutTimeouts, skipping("/"))
	m.drainTime = time.Nanosecond
	m.hbonePod(podV1, httpApp(http.HandlerFunc(lasting)))
	m.endpoints(httpCluster, podV1+":5000")
	m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
	socket := m.client("sleep").websocket(t, "/hello/socket")

	m.push(t, func() { m.editMain(unrelatedRoute()) })
	m.server.Recheck()
	socket.echoes(t)
	m.push(t, func() { m.editMain(skipping("/public")) })
	wantReset(t, socket.read)
}

// A guard for CONNECT requests cannot run for a tunnel that is already open. As
// in Envoy, the tunnel is drained.
func TestNewConnectGuardDrainsTunnels(t *testing.T) {
	for _, drainTime := range []time.Duration{time.Hour, time.Nanosecond} {
		t.Run(drainTime.String(), func(t *testing.T) {
			m := sampleMesh(t, withoutPolicy)
			m.drainTime = drainTime
			m.hbonePod(podV1, httpApp(hello("v1")))
			m.endpoints(httpCluster, podV1+":5000")
			m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
			tunnel, err := m.client("sleep").tunnel(httpVIP)
			testutil.NoError(t, err)
			guard := setup{{http: filterPart(luaScript(`function envoy_on_request(h) end`))}}
			m.push(t, func() {
				m.editListener("connect_terminate", func(l *listenerv3.Listener) {
					l.FilterChains[0] = guard.http(t, l.FilterChains[0], false)
				})
			})
			_, _ = io.WriteString(tunnel, "GET /hello HTTP/1.1\r\nhost: helloworld\r\n\r\n")
			// ReadAll returns only if the waypoint closes the tunnel.
			if response, _ := io.ReadAll(tunnel); (len(response) > 0) != (drainTime == time.Hour) {
				t.Errorf("got the response %q", response)
			}
		})
	}
}

func TestRejectedClientIsDrained(t *testing.T) {
	m := sampleMesh(t, withoutPolicy, withoutTimeouts)
	m.drainTime = 100 * time.Millisecond
	m.hbonePod(podV1, httpApp(http.HandlerFunc(lasting)))
	m.endpoints(httpCluster, podV1+":5000")
	m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
	accepted, rejected := m.client("sleep"), m.client("other")
	kept, drained := accepted.websocket(t, "/hello/socket"), rejected.websocket(t, "/hello/socket")
	m.push(t, func() {
		m.editListener("connect_terminate", func(l *listenerv3.Listener) {
			config := l.GetFilterChains()[0].GetTransportSocket().GetTypedConfig()
			var tls tlsv3.DownstreamTlsContext
			testutil.NoError(t, config.UnmarshalTo(&tls))
			validation := tls.GetCommonTlsContext().GetCombinedValidationContext().GetDefaultValidationContext()
			validation.GetMatchTypedSubjectAltNames()[0].Matcher.MatchPattern = &matcherv3.StringMatcher_Suffix{Suffix: "/sa/sleep"}
			testutil.NoError(t, config.MarshalFrom(&tls))
		})
	})
	wantReset(t, drained.read)
	if _, err := rejected.tunnel(httpVIP); err == nil {
		t.Error("the rejected client opened another tunnel")
	}
	kept.echoes(t)
	accepted.websocket(t, "/hello/socket").echoes(t)
}
