package extauthz

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"

	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// fakeAuthorizer is an authorization service over real gRPC. It returns
// responseJSON as a CheckResponse, or an error if that is not valid protobuf
// JSON.
type fakeAuthorizer struct {
	servicev3.UnimplementedAuthorizationServer
	mu           sync.Mutex
	responseJSON string
	requests     []*servicev3.CheckRequest
	hangStarted  chan struct{} // if non-nil, calls close it and hang
}

func (fa *fakeAuthorizer) Check(ctx context.Context, q *servicev3.CheckRequest) (*servicev3.CheckResponse, error) {
	fa.mu.Lock()
	fa.requests = append(fa.requests, q)
	response, hang := fa.responseJSON, fa.hangStarted
	fa.mu.Unlock()
	if hang != nil {
		close(hang)
		<-ctx.Done()
		return nil, ctx.Err()
	}
	a := &servicev3.CheckResponse{}
	return a, protojson.Unmarshal([]byte(response), a)
}

// A testEnv runs a fakeAuthorizer as the cluster "grpc" and builds filters that
// call it.
type testEnv struct {
	t       *testing.T
	service *fakeAuthorizer
	deps    deps.Deps
	stats   *metrics.Stats
}

func newTestEnv(t *testing.T) *testEnv {
	t.Helper()
	e := &testEnv{t: t, service: &fakeAuthorizer{}, stats: metrics.NewStats()}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	server := grpc.NewServer()
	servicev3.RegisterAuthorizationServer(server, e.service)
	go func() { _ = server.Serve(l) }() // returns after Stop
	t.Cleanup(server.Stop)
	e.deps = deps.Deps{
		Stats: e.stats,
		Clusters: newClusterManager(t, staticCluster("grpc", l.Addr(), compiled.UpstreamHTTP2),
			staticCluster("http1", l.Addr(), compiled.UpstreamHTTP1),
			staticCluster("closed", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}, compiled.UpstreamHTTP2)),
	}
	return e
}

func newClusterManager(t *testing.T, list ...*compiled.Cluster) *cluster.Manager {
	t.Helper()
	return newClusterManagerWith(t, cluster.Options{}, list...)
}

func newClusterManagerWith(t *testing.T, o cluster.Options, list ...*compiled.Cluster) *cluster.Manager {
	t.Helper()
	m := cluster.NewManager(o)
	t.Cleanup(m.Close)
	config := &compiled.Config{Clusters: map[string]*compiled.Cluster{}}
	for _, c := range list {
		config.Clusters[c.Name] = c
	}
	m.Update(config)
	return m
}

func staticCluster(name string, at net.Addr, p compiled.Protocol) *compiled.Cluster {
	const many = 1 << 30
	addr := at.String()
	return &compiled.Cluster{
		Name:     name,
		Protocol: p,
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: many,
			MaxPending:     many,
			MaxRequests:    many,
			MaxRetries:     many,
		},
		Endpoints: []*compiled.Endpoint{
			{
				Key:         addr,
				DisplayName: addr,
				Address:     netip.MustParseAddrPort(addr),
				Weight:      1,
				Hops:        []compiled.Hop{{Dial: addr}},
			},
		},
	}
}

// requests returns the check requests that the service has received.
func (e *testEnv) requests() []*servicev3.CheckRequest {
	e.service.mu.Lock()
	defer e.service.mu.Unlock()
	return e.service.requests
}

func (e *testEnv) setResponse(response string) {
	e.service.mu.Lock()
	defer e.service.mu.Unlock()
	e.service.responseJSON = response
}

func (e *testEnv) grpcFilter(cluster, config string) filter.HTTPFilter {
	e.t.Helper()
	return MustCompile(e.t, NewHTTPCompiler(e.deps), "authz", ParseJSON(e.t, &authzv3.ExtAuthz{},
		`{"transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"`+cluster+
			`"},"timeout":"60s"}`+config+`}`))
}

// TestServiceFailureDeniesByDefault verifies that a request passes only if the
// service allows it, or if the service fails and failure_mode_allow is set.
func TestServiceFailureDeniesByDefault(t *testing.T) {
	e := newTestEnv(t)
	for _, c := range []struct {
		cluster, response, details string
		status                     int
		passesOpen                 bool
	}{
		{"grpc", `{"status":{"code":7}}`, responseCodeDetailsDenied, 403, false},
		{"grpc", `{"status":{"code":99}}`, responseCodeDetailsDenied, 403, false},
		{"grpc", `{"status":{"code":7},"ok_response":{}}`, responseCodeDetailsDenied, 403, false},
		{
			"grpc", `{"status":{"code":7},"denied_response":{"status":{"code":"Continue"}}}`,
			responseCodeDetailsDenied, 403, false,
		},
		{"grpc", `not JSON`, responseCodeDetailsError, 403, true},
		{"closed", ``, responseCodeDetailsError, 403, true},
		{"http1", ``, responseCodeDetailsError, 403, true},
		{"not there", ``, responseCodeDetailsError, 403, true},
		{
			"grpc", `{"ok_response":{"headers":[{"header":{"key":":path","value":"/admin"}}]}}`,
			responseCodeDetailsInvalid, 500, false,
		},
		{
			"grpc", `{"ok_response":{"headers":[{"header":{"key":"Host","value":"other"}}]}}`,
			responseCodeDetailsInvalid, 500, false,
		},
		{
			"grpc", `{"ok_response":{"headers":[{"header":{"key":"x-user","value":"a\r\nx-admin: 1"}}]}}`,
			responseCodeDetailsInvalid, 500, false,
		},
		{
			"grpc", `{"ok_response":{"headers":[{"header":{"key":"x-user:","value":"a"}}]}}`,
			responseCodeDetailsInvalid, 500, false,
		},
		{
			"grpc", `{"ok_response":{"query_parameters_to_set":[{"key":"a","value":"b HTTP/1.1\r\n"}]}}`,
			responseCodeDetailsInvalid, 500, false,
		},
	} {
		e.setResponse(c.response)
		x := New("GET", "/")
		if e.grpcFilter(c.cluster, "").Request(x) != filter.Stop {
			t.Fatalf("%s %s: Request() continued, want Stop", c.cluster, c.response)
		}
		r := x.TakeReply()
		if r.Status != c.status {
			t.Errorf("%s %s: status = %d, want %d", c.cluster, c.response, r.Status, c.status)
		}
		if r.Details != c.details {
			t.Errorf("%s %s: details = %q, want %q", c.cluster, c.response, r.Details, c.details)
		}
		if r.ResponseFlag != telemetry.FlagUnauthorizedExternalService {
			t.Errorf("%s %s: response flag = %v, want UAEX", c.cluster, c.response, r.ResponseFlag)
		}
		a := &x.Record.Authz
		if a.Verdict == nil {
			t.Errorf("%s %s: no decision was recorded, want a denial", c.cluster, c.response)
			continue
		}
		if a.Allowed {
			t.Errorf("%s %s: recorded Allowed = true, want false", c.cluster, c.response)
		}
		if a.Action != "CUSTOM" {
			t.Errorf(`%s %s: recorded action = %q, want "CUSTOM"`, c.cluster, c.response, a.Action)
		}
		if !strings.Contains(a.Reason(), "service") {
			t.Errorf("%s %s: recorded reason = %q, want it to mention the service", c.cluster, c.response, a.Reason())
		}
		x = New("GET", "/")
		passes := e.grpcFilter(c.cluster, `,"failure_mode_allow":true`).Request(x) == filter.Continue
		if reported := x.Record.Tolerated != nil; passes != c.passesOpen || reported != passes {
			t.Errorf("%s %s with failure_mode_allow: passes = %t, reported as failing open = %t; want both %t",
				c.cluster, c.response, passes, reported, c.passesOpen)
		}
	}
}

// TestShadowMode verifies that with shadow_mode the service is called and its
// decision is recorded but not enforced.
func TestShadowMode(t *testing.T) {
	e := newTestEnv(t)
	var log bytes.Buffer
	events := eventlog.New(slog.New(slog.NewTextHandler(&log, nil)))
	e.deps.DenialLogger = rbac.NewDenialLogger(events)
	e.deps.AuthzDecisionMetrics = metrics.NewDecisions(time.Now)
	for _, c := range []struct{ cluster, response, state string }{
		{
			"grpc", `{"ok_response":{"headers":[{"header":{"key":"x-user","value":"joe"}}]}}`,
			`{"check_result":"OK","status_code":200}`,
		},
		{
			"grpc", `{"status":{"code":7},"denied_response":{"status":{"code":401},"headers":[{"header":{"key":"x-why","value":"a"}}]}}`,
			`{"check_result":"DENIED","status_code":401,"response_headers":[{"key":"x-why","value":"a"}]}`,
		},
		{"closed", ``, `{"check_result":"ERROR","status_code":403}`},
	} {
		e.setResponse(c.response)
		x := New("GET", "/")
		if e.grpcFilter(c.cluster, `,"shadow_mode":true`).Request(x) != filter.Continue {
			t.Errorf("%s: Request() replied %+v, want Continue", c.response, x.TakeReply())
		}
		if got, _ := x.FilterState("authz.shadow"); got != c.state {
			t.Errorf("%s: the filter state is %s, want %s", c.response, got, c.state)
		}
		if x.Record.Authz.Verdict != nil {
			t.Errorf("%s: recorded decision = %+v, want no verdict", c.response, x.Record.Authz)
		}
		if user, _ := x.Request.Get("x-user"); (user == "joe") != strings.Contains(c.response, "joe") {
			t.Errorf("%s: x-user = %q, want it set only by the response", c.response, user)
		}
	}
	e.setResponse(`{"ok_response":{"headers":[{"header":{"key":":path","value":"/admin"}}]}}`)
	x := New("GET", "/")
	if e.grpcFilter("grpc", `,"shadow_mode":true`).Request(x) != filter.Stop {
		t.Errorf("recorded decision for an invalid response = %+v, want Stop with %v",
			x.Record.Authz, responseCodeDetailsInvalid)
	} else if x.TakeReply().Details != responseCodeDetailsInvalid {
		t.Errorf("the reply's details are not %s", responseCodeDetailsInvalid)
	} else if x.Record.Authz.Verdict == nil {
		t.Error("no verdict was recorded for an invalid response")
	}

	f := MustCompile(t, NewNetworkFilterCompiler(e.deps), "authz", ParseJSON(t, &networkv3.ExtAuthz{},
		`{"stat_prefix":"tcp","transport_api_version":"V3","shadow_mode":true,"grpc_service":{"envoy_grpc":{"cluster_name":"grpc"},"timeout":"60s"}}`))
	e.setResponse(`{"status":{"code":7}}`)
	c := New("GET", "/").Conn
	f.Connect(c)
	if d := c.PendingChecks[0].CallService(t.Context()); d != nil {
		t.Errorf("CallService() in shadow mode = %+v, want no denial", d)
	}

	ended, stop := context.WithCancel(t.Context())
	stop()
	testutil.NoError(t, events.Run(ended))
	got := log.String()
	if strings.Count(got, `msg="request would be denied by a dry-run policy"`) != 2 ||
		strings.Count(got, `msg="connection would be denied by a dry-run policy"`) != 1 {
		t.Errorf("log = %v, want dry-run denials of two requests and one connection", got)
	}
	var counted strings.Builder
	err := e.deps.AuthzDecisionMetrics.WritePrometheus(&counted)
	if err != nil {
		t.Fatalf("WritePrometheus(): %v", err)
	}
	if n := strings.Count(counted.String(), "enforced"); n != 1 {
		t.Errorf("got %d enforced series, want 1:\n%s", n, counted.String())
	}
	if want := `result="denied",enforcement="dry_run"`; !strings.Contains(counted.String(), want) {
		t.Errorf("metrics do not contain %s:\n%s", want, counted.String())
	}
}

// TestHTTPDenialWithIncompleteBodyStillDenies verifies that an HTTP service has
// denied a request once its response headers arrive. An oversized or truncated
// body does not turn the denial into a failure.
func TestHTTPDenialWithIncompleteBodyStillDenies(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("content-length", "3000000")
		w.WriteHeader(http.StatusUnauthorized)
		if r.URL.Path == "/long" {
			_, _ = w.Write(make([]byte, 3_000_000)) // the filter stops reading early
		}
	}))
	defer server.Close()
	stats := metrics.NewStats()
	f := MustCompile(t, NewHTTPCompiler(deps.Deps{
		Stats:    stats,
		Clusters: newClusterManager(t, staticCluster("http", server.Listener.Addr(), compiled.UpstreamHTTP1)),
	}), "authz", ParseJSON(t, &authzv3.ExtAuthz{},
		`{"http_service":{"server_uri":{"uri":"http://a","cluster":"http","timeout":"60s"}},"failure_mode_allow":true}`))
	for _, path := range []string{"/long", "/cut"} {
		x := New("GET", path)
		if f.Request(x) != filter.Stop {
			t.Errorf("%s: Request() did not return Stop, want the request stopped", path)
		} else if r := x.TakeReply(); r.Status != http.StatusUnauthorized ||
			r.Details != responseCodeDetailsDenied {
			t.Errorf("%s: reply = %+v, want 401 with %v", path, r, responseCodeDetailsDenied)
		}
	}
}

// TestFramingHeaderMutationsAreIgnored verifies that the service can neither
// set nor remove framing headers.
func TestFramingHeaderMutationsAreIgnored(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(
		`{"ok_response":{"headers":[{"header":{"key":"Content-Length","value":"0"}},{"header":{"key":"transfer-encoding","value":"chunked"}},{"header":{"key":"x-user","value":"joe"}}],
		"headers_to_remove":["content-length","x-forged"]}}`)
	x := New("POST", "/", "content-length: 5", "x-user: forged", "x-forged: 1")
	if e.grpcFilter("grpc", "").Request(x) != filter.Continue {
		t.Fatalf("Request() replied %+v, want Continue", x.TakeReply())
	}
	var got []string
	for name, value := range x.Request.Fields.Lines {
		got = append(got, name+"="+value)
	}
	if s := strings.Join(got, " "); s != "content-length=5 x-user=joe" {
		t.Errorf(`request headers = %q, want "content-length=5 x-user=joe"`, s)
	}
}

// TestClientFailuresDoNotFailOpen verifies that failure_mode_allow does not
// apply if the client disconnects or its body is unreadable or too large.
func TestClientFailuresDoNotFailOpen(t *testing.T) {
	e := newTestEnv(t)
	f := e.grpcFilter("grpc", `,"failure_mode_allow":true,"with_request_body":{"max_request_bytes":10}`)
	x := New("POST", "/")
	GetFakeCallbacks(x).ReadErr = errors.New("gone")
	if f.Request(x) != filter.Abandon || len(e.requests()) > 0 {
		t.Error("Request() with an unreadable body did not return Abandon without a check")
	}
	x = New("POST", "/")
	GetFakeCallbacks(x).Body = make([]byte, 100)
	if got := f.Request(x); got != filter.Stop {
		t.Errorf("oversized body: Request(x) = %v, want %v", got, filter.Stop)
	}
	if got := x.TakeReply().Status; got != http.StatusRequestEntityTooLarge {
		t.Errorf("oversized body: TakeReply().Status = %v, want %v", got, http.StatusRequestEntityTooLarge)
	}
	if got := len(e.requests()); got > 0 {
		t.Errorf("oversized body: got %d checks, want none", got)
	}
	hang := make(chan struct{})
	e.service.mu.Lock()
	e.service.hangStarted = hang
	e.service.mu.Unlock()
	x = New("GET", "/")
	GetFakeCallbacks(x).ClientAbortSignal = hang
	if f.Request(x) != filter.Abandon {
		t.Error("Request() after the client disconnected did not return Abandon")
	}
}

// TestConnectionIsCheckedOncePerPolicy verifies that a connection is checked
// once for each policy, and that the decision lasts as long as the connection.
func TestConnectionIsCheckedOncePerPolicy(t *testing.T) {
	e := newTestEnv(t)
	f := MustCompile(t, NewNetworkFilterCompiler(e.deps), "authz", ParseJSON(t, &networkv3.ExtAuthz{},
		`{"stat_prefix":"tcp","transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"grpc"},"timeout":"60s"},
		"filter_enabled_metadata":{"filter":"envoy.filters.network.rbac","path":[{"key":"policy"}],"value":{"string_match":{"prefix":"istio-ext-authz"}}}}`))
	c := New("GET", "/").Conn
	if f.Connect(c) != nil || len(c.PendingChecks) != 0 {
		t.Fatal("Connect() without a matching policy denied or queued a check, want neither")
	}
	c.Metadata.SetString("envoy.filters.network.rbac", "policy", "istio-ext-authz-opa-ns[shop]-policy[ask]-rule[2]")
	if f.Connect(c) != nil || len(c.PendingChecks) != 1 {
		t.Fatalf("Connect() queued %d checks, want 1 and no denial", len(c.PendingChecks))
	}
	q := c.PendingChecks[0]
	e.setResponse(`{"status":{"code":7}}`)
	d := q.CallService(t.Context())
	if d == nil {
		t.Fatal("CallService() allowed the connection, want a denial")
	}
	if want := responseCodeDetailsDenied; d.ResponseCodeDetails != want {
		t.Errorf("details = %q, want %q", d.ResponseCodeDetails, want)
	}
	if d.ResponseFlag != telemetry.FlagUnauthorizedExternalService {
		t.Errorf("response flag = %v, want UAEX", d.ResponseFlag)
	}
	if d.AuthzDecision.Policy != "shop/ask" {
		t.Errorf(`policy = %q, want "shop/ask"`, d.AuthzDecision.Policy)
	}
	if d.AuthzDecision.Rule != "2" {
		t.Errorf(`rule = %q, want "2"`, d.AuthzDecision.Rule)
	}
	e.setResponse(`bad`)
	if d = q.CallService(t.Context()); d == nil || d.ResponseCodeDetails != responseCodeDetailsError {
		t.Errorf("CallService() = %+v, want a denial with %v", d, responseCodeDetailsError)
	}
	gone, leave := context.WithCancel(t.Context())
	leave()
	if q.CallService(gone) == nil {
		t.Error("CallService() after the client disconnected allowed the connection, want a denial")
	}
	e.setResponse(`{}`)
	if d = q.CallService(t.Context()); d != nil {
		t.Errorf("CallService() = %+v, want no denial", d)
	}
	if p := e.requests()[0].GetAttributes().GetSource().GetPrincipal(); p != Principal {
		t.Errorf("source principal in the check = %q, want %q", p, Principal)
	}
	c.PendingChecks = nil
	c.PassedChecks = []string{q.DeduplicationKey}
	if f.Connect(c) != nil || len(c.PendingChecks) != 0 {
		t.Error("a second Connect() denied or queued another check, want neither")
	}
	c.Metadata.SetString("envoy.filters.network.rbac", "policy", "istio-ext-authz-opa-ns[shop]-policy[other]-rule[0]")
	if f.Connect(c) != nil || len(c.PendingChecks) != 1 {
		t.Error("Connect() under another policy did not queue one check")
	}
}
