package ratelimit

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	limitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ratelimit/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
)

// A fakeService is a rate limit service that is served over real gRPC. It
// returns the response that the test has set, which is given in protobuf JSON.
type fakeService struct {
	servicev3.UnimplementedRateLimitServiceServer
	mu                sync.Mutex
	responseJSON      string
	err               error
	callBlockedSignal chan struct{} // if not nil, a call closes it and hangs
	requests          []*servicev3.RateLimitRequest
	lastMetadata      metadata.MD
	callReceived      chan struct{}
}

func (s *fakeService) ShouldRateLimit(
	ctx context.Context, q *servicev3.RateLimitRequest,
) (*servicev3.RateLimitResponse, error) {
	s.mu.Lock()
	s.requests = append(s.requests, q)
	s.lastMetadata, _ = metadata.FromIncomingContext(ctx)
	response, err, hang := s.responseJSON, s.err, s.callBlockedSignal
	s.mu.Unlock()
	s.callReceived <- struct{}{}
	if hang != nil {
		close(hang)
		<-ctx.Done()
		return nil, ctx.Err()
	}
	a := &servicev3.RateLimitResponse{}
	if err == nil {
		err = protojson.Unmarshal([]byte(response), a)
	}
	return a, err
}

// mutateUnderLock calls change with the service's lock held.
func (s *fakeService) mutateUnderLock(change func(s *fakeService)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(s)
}

func (s *fakeService) setResponse(response string) {
	s.mutateUnderLock(func(s *fakeService) {
		s.responseJSON = response
		s.err = nil
	})
}

// requestCount returns the number of requests that the service has received.
func (s *fakeService) requestCount() (n int) {
	s.mutateUnderLock(func(s *fakeService) { n = len(s.requests) })
	return n
}

// lastRequest returns a one-line summary of the most recent request.
func (s *fakeService) lastRequest() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.requests) == 0 {
		return ""
	}
	q := s.requests[len(s.requests)-1]
	out := []string{q.GetDomain()}
	for _, d := range q.GetDescriptors() {
		for _, e := range d.GetEntries() {
			out = append(out, e.GetKey()+"="+e.GetValue())
		}
	}
	if q.GetHitsAddend() != 0 {
		out = append(out, fmt.Sprint("hits ", q.GetHitsAddend()))
	}
	return strings.Join(out, " ")
}

// A rateLimitFixture holds a running fakeService and a filter compiler whose
// clusters include one for that service.
type rateLimitFixture struct {
	t        *testing.T
	service  *fakeService
	compiler filter.ConfigCompiler[filter.HTTPFilter]
	stats    *metrics.Stats
}

const filterName = "envoy.filters.http.ratelimit"

func newFixture(t *testing.T) *rateLimitFixture {
	f := &rateLimitFixture{
		t:       t,
		service: &fakeService{responseJSON: `{"overall_code":"OK"}`, callReceived: make(chan struct{}, 100)},
		stats:   metrics.NewStats(),
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	server := grpc.NewServer()
	servicev3.RegisterRateLimitServiceServer(server, f.service)
	go func() { _ = server.Serve(l) }() // returns when Stop is called
	t.Cleanup(server.Stop)

	clusters := cluster.NewManager(cluster.Options{})
	t.Cleanup(clusters.Close)
	const any = 1 << 30
	to := func(name, addr string, p compiled.Protocol) *compiled.Cluster {
		return &compiled.Cluster{
			Name:     name,
			Protocol: p,
			CircuitBreakers: compiled.CircuitBreakers{
				MaxConnections: any,
				MaxPending:     any,
				MaxRequests:    any,
				MaxRetries:     any,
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
	clusters.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{
		"outbound|8081||limits.shop": to("outbound|8081||limits.shop", l.Addr().String(), compiled.UpstreamHTTP2),
		"http1":                      to("http1", l.Addr().String(), compiled.UpstreamHTTP1),
		"closed":                     to("closed", testutil.ClosedAddress(t), compiled.UpstreamHTTP2),
		"shop":                       to("shop", testutil.ClosedAddress(t), compiled.UpstreamHTTP1),
	}})
	f.compiler = NewHTTPCompiler(deps.Deps{
		Stats:        f.stats,
		Clusters:     clusters,
		RouteOptions: route.Options{NodeCluster: "waypoint.shop"},
	})
	return f
}

// buildFilter returns a filter that calls the service in the named cluster. Its
// timeout is long, so that the tests do not depend on timing.
func (f *rateLimitFixture) buildFilter(cluster, config string) filter.HTTPFilter {
	f.t.Helper()
	if config != "" {
		config = "," + config
	}
	return MustCompile(f.t, f.compiler, filterName, ParseJSON(f.t, &limitv3.RateLimit{},
		`{"domain":"shop","timeout":"60s","rate_limit_service":{"transport_api_version":"V3",
		"grpc_service":{"envoy_grpc":{"cluster_name":"`+cluster+
			`"},"initial_metadata":[{"key":"X-Token","value":"t"}]}}`+config+`}`))
}

const serviceCluster = "outbound|8081||limits.shop"

// newRequest returns a request whose route has the given rate_limits.
func (f *rateLimitFixture) newRequest(rateLimits string, headers ...string) *filter.Exchange {
	f.t.Helper()
	rc := ParseJSON(f.t, &routev3.RouteConfiguration{},
		`{"virtual_hosts":[{"name":"v","domains":["*"],"rate_limits":[{"actions":[{"generic_key":{"descriptor_value":"host"}}]}],
		"routes":[{"match":{"prefix":"/"},"route":{"cluster":"shop","rate_limits":`+rateLimits+`}}]}]}`)
	routes, notes, err := route.Compile(rc, route.Options{NodeCluster: "waypoint.shop"})
	if err != nil || len(notes) > 0 {
		f.t.Fatalf("compiling the routes: error = %v, warnings = %v, want neither", err, notes)
	}
	x := New("GET", "/", headers...)
	GetFakeCallbacks(x).MatchedRoute = routes.VirtualHosts[0].Routes[0]
	GetFakeCallbacks(x).Cluster = "shop"
	return x
}

const perUserLimits = `[{"actions":[{"request_headers":{"header_name":"x-user","descriptor_key":"user"}},{"source_cluster":{}}]}]`

// runFilter runs the request x through f. It returns the local reply, or nil if
// the request was allowed, and the headers that were added to the response.
func runFilter(f filter.HTTPFilter, x *filter.Exchange) (*filter.Reply, string) {
	var r *filter.Reply
	if f.Request(x) == filter.Stop {
		reply := x.TakeReply()
		r = &reply
		return r, strings.Join(r.Headers, " ")
	}
	x.Response = &message.Head{}
	f.(filter.ResponseFilter).Response(x)
	var list []string
	for name, value := range x.Response.Fields.Lines {
		list = append(list, name, value)
	}
	f.(filter.RequestEndObserver).Finish(x)
	return r, strings.Join(list, " ")
}

func (f *rateLimitFixture) expectCounters(want map[string]uint64) {
	f.t.Helper()
	for name, n := range want {
		if got, _ := f.stats.Lookup("cluster.shop.ratelimit." + name); got != n {
			f.t.Errorf("%s is %d, want %d", name, got, n)
		}
	}
}

func TestRequestUnderLimitIsAllowed(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(serviceCluster, "")
	w.service.setResponse(
		`{"overall_code":"OK","request_headers_to_add":[{"key":"X-Plan","value":"gold"},{"key":"transfer-encoding","value":"chunked"}],
		"response_headers_to_add":[{"key":"x-left","value":"7"},{"key":"content-length","value":"9"}],"dynamic_metadata":{"plan":"gold"}}`)
	x := w.newRequest(perUserLimits, "x-user: joe")
	x.State.Set(hitsAddendKey, "4", filter.NotShared)
	r, headers := runFilter(f, x)
	if r != nil || headers != "x-left 7" {
		t.Errorf(`reply = %+v, headers %s, want none and "x-left 7"`, r, headers)
	}
	if got := w.service.lastRequest(); got != "shop user=joe source_cluster=waypoint.shop hits 4" {
		t.Errorf(`rate limit request = %q, want "shop user=joe source_cluster=waypoint.shop hits 4"`, got)
	}
	var head metadata.MD
	w.service.mutateUnderLock(func(s *fakeService) { head = s.lastMetadata })
	if a, m := head[":authority"], head["x-token"]; a[0] != "limits.shop" || m[0] != "t" {
		t.Errorf(`authority %q, metadata %q, want limits.shop and "t"`, a, m)
	}
	plan, _ := x.Request.Get("x-plan")
	_, framed := x.Request.Get("transfer-encoding")
	if plan != "gold" {
		t.Errorf(`x-plan = %q, want "gold"`, plan)
	}
	if framed {
		t.Error("the request has a transfer-encoding header, want none")
	}
	if got := x.Metadata.Get(filterName, "plan").GetStringValue(); got != "gold" {
		t.Errorf(`plan in the metadata = %q, want "gold"`, got)
	}
	w.expectCounters(map[string]uint64{"ok": 1, "over_limit": 0, "error": 0})

	if r, _ := runFilter(f, w.newRequest(perUserLimits)); r != nil || w.service.requestCount() != 1 {
		t.Error("a request without descriptors was limited or sent to the service, want neither")
	}
	x = w.newRequest(perUserLimits, "x-user: joe")
	GetFakeCallbacks(x).MatchedRoute = nil
	GetFakeCallbacks(x).Cluster = ""
	if r, _ := runFilter(f, x); r != nil || w.service.requestCount() != 1 {
		t.Error("a request without a route was limited or sent to the service, want neither")
	}
}

const overLimitResponse = `{"overall_code":"OVER_LIMIT","raw_body":"c2xvd2Vy","response_headers_to_add":[{"key":"content-type","value":"text/x"}],"statuses":[
	{"code":"OK","current_limit":{"requests_per_unit":100,"unit":"HOUR"},"limit_remaining":9},
	{"code":"OVER_LIMIT","current_limit":{"requests_per_unit":10,"unit":"SECOND","name":"per user"},"duration_until_reset":"0.5s"}]}`

func TestRequestOverLimitIsRejected(t *testing.T) {
	f := newFixture(t)
	f.service.setResponse(overLimitResponse)
	r, headers := runFilter(f.buildFilter(serviceCluster, ""), f.newRequest(perUserLimits, "x-user: joe"))
	if r == nil {
		t.Fatal("the request was allowed, want a 429 reply")
	}
	if r.Status != 429 {
		t.Fatalf("status = %d, want 429", r.Status)
	}
	if r.Body != "slower" {
		t.Fatalf(`body = %q, want "slower"`, r.Body)
	}
	if r.Details != "request_rate_limited" {
		t.Fatalf(`details = %q, want "request_rate_limited"`, r.Details)
	}
	if want := telemetry.FlagRateLimited; r.ResponseFlag != want {
		t.Fatalf("response flag = %v, want %v", r.ResponseFlag, want)
	}
	if headers != "content-type text/x x-envoy-ratelimited true" {
		t.Errorf("reply headers = %q, want content-type text/x and x-envoy-ratelimited true", headers)
	}
	f.expectCounters(map[string]uint64{"over_limit": 1})

	r, headers = runFilter(f.buildFilter(serviceCluster,
		`"rate_limited_status":{"code":503},"rate_limited_as_resource_exhausted":true,"disable_x_envoy_ratelimited_header":true,
		"enable_x_ratelimit_headers":"DRAFT_VERSION_03","stat_prefix":"mine","response_headers_to_add":[{"header":{"key":"x-why","value":"%REQ(x-user)%"}}]`),
		f.newRequest(perUserLimits, "x-user: joe"))
	if code, _ := r.GRPCStatus.Code(); r.Status != 503 || code != 8 {
		t.Errorf("reply = %+v, want 503 with gRPC status 8", r)
	}
	if want := `content-type text/x x-ratelimit-limit 10, 100;w=3600, 10;w=1;name="per user" x-ratelimit-remaining 0 x-ratelimit-reset 0 x-why joe`; headers != want {
		t.Errorf("headers %s\nwant    %s", headers, want)
	}
	f.expectCounters(map[string]uint64{"mine.over_limit": 1})

	r, headers = runFilter(f.buildFilter(serviceCluster, `"enable_retry_after_header":true`),
		f.newRequest(perUserLimits, "x-user: joe"))
	if r == nil || !strings.HasSuffix(headers, "retry-after 1") {
		t.Errorf("reply headers = %q, want retry-after 1 last", headers)
	}
	r, headers = runFilter(f.buildFilter(serviceCluster, `"filter_enforced":{"default_value":{}}`),
		f.newRequest(perUserLimits, "x-user: joe"))
	if r != nil || !strings.Contains(headers, "x-envoy-ratelimited true") {
		t.Errorf("reply and headers when not enforced = %+v, %s, want no reply and x-envoy-ratelimited", r, headers)
	}
	n := f.service.requestCount()
	r, _ = runFilter(f.buildFilter(serviceCluster, `"filter_enabled":{"default_value":{}}`),
		f.newRequest(perUserLimits, "x-user: joe"))
	if r != nil || f.service.requestCount() != n {
		t.Errorf("reply when not enabled = %+v, want none and no call", r)
	}
	r, _ = runFilter(f.buildFilter(serviceCluster, `"request_type":"internal"`),
		f.newRequest(perUserLimits, "x-user: joe"))
	if r != nil {
		t.Errorf("reply with request_type internal = %+v, want none", r)
	}
}

func TestServiceErrorFollowsFailureMode(t *testing.T) {
	f := newFixture(t)
	f.service.mutateUnderLock(func(s *fakeService) { s.err = status.Error(codes.Internal, "broken") })
	for _, to := range []string{serviceCluster, "closed", "http1", "not there"} {
		x := f.newRequest(perUserLimits, "x-user: joe")
		if r, _ := runFilter(f.buildFilter(to, ""), x); r != nil || x.Record.Tolerated == nil {
			t.Errorf("%s: reply %+v, tolerated failure %+v; want only the latter", to, r, x.Record.Tolerated)
		}
		r, headers := runFilter(f.buildFilter(to, `"failure_mode_deny":true`),
			f.newRequest(perUserLimits, "x-user: joe"))
		if r == nil {
			t.Errorf("%s: the request was allowed with failure_mode_deny, want a 500 reply", to)
			continue
		}
		if r.Status != 500 {
			t.Errorf("%s: status = %d, want 500", to, r.Status)
		}
		if r.Body != "" {
			t.Errorf("%s: body = %q, want none", to, r.Body)
		}
		if headers != "" {
			t.Errorf("%s: headers = %q, want none", to, headers)
		}
		if r.Details != "rate_limiter_error" {
			t.Errorf(`%s: details = %q, want "rate_limiter_error"`, to, r.Details)
		}
		if r.ResponseFlag != telemetry.FlagRateLimitServiceError {
			t.Errorf("%s: response flag = %v, want RLSE", to, r.ResponseFlag)
		}
	}
	f.expectCounters(map[string]uint64{"error": 8, "failure_mode_allowed": 4})
	r, _ := runFilter(f.buildFilter(serviceCluster,
		`"failure_mode_deny_percent":{"default_value":{"numerator":100}},"status_on_error":{"code":503}`),
		f.newRequest(perUserLimits, "x-user: joe"))
	if r == nil || r.Status != 503 {
		t.Errorf("reply = %+v, want 503", r)
	}
	// After the service recovers, the next request calls it immediately.
	f.service.setResponse(overLimitResponse)
	if r, _ := runFilter(f.buildFilter(serviceCluster, ""), f.newRequest(perUserLimits, "x-user: joe")); r == nil {
		t.Error("the request was allowed, want it limited")
	}
}

func TestCallToHangingServiceTimesOut(t *testing.T) {
	w := newFixture(t)
	w.service.mutateUnderLock(func(s *fakeService) { s.callBlockedSignal = make(chan struct{}) })
	f := w.buildFilter(serviceCluster, `"failure_mode_deny":true`).(*httpFilter)
	f.timeout = time.Millisecond // the call may not even reach the service
	r, _ := runFilter(f, w.newRequest(perUserLimits, "x-user: joe"))
	if r == nil || r.Details != "rate_limiter_error" {
		t.Errorf("reply = %+v, want rate_limiter_error", r)
	}
}

func TestClientDisconnectsDuringCall(t *testing.T) {
	w := newFixture(t)
	hang := make(chan struct{})
	w.service.mutateUnderLock(func(s *fakeService) { s.callBlockedSignal = hang })
	x := w.newRequest(perUserLimits, "x-user: joe")
	GetFakeCallbacks(x).ClientAbortSignal = hang
	f := w.buildFilter(serviceCluster, `"failure_mode_deny":true`)
	if r, _ := runFilter(f, x); r != nil {
		t.Errorf("reply = %+v, want none", r)
	}
	w.expectCounters(map[string]uint64{"error": 0})
	GetFakeCallbacks(x).ClientAborted = true
	if _, err := f.(*httpFilter).callService(x, &servicev3.RateLimitRequest{}); !errors.Is(err, callout.ErrAborted) {
		t.Error(err)
	}
}

func TestPrecedenceOfFilterAndRouteLimits(t *testing.T) {
	f := newFixture(t)
	const filterLimits, staged = `"rate_limits":[{"actions":[{"generic_key":{"descriptor_value":"filter"}}]}]`,
		`[{"stage":2,"actions":[{"generic_key":{"descriptor_value":"route"}}]}]`
	for _, c := range []struct{ filter, route, limits, want string }{
		{``, ``, `[]`, "shop generic_key=host"},
		{``, ``, staged, ""},
		{`"stage":2`, ``, staged, "shop generic_key=route"},
		{``, `{"vh_rate_limits":"INCLUDE","domain":"mine"}`, staged, "mine generic_key=host"},
		{``, `{"vh_rate_limits":"IGNORE"}`, `[]`, ""},
		{filterLimits, ``, staged, "shop generic_key=filter"},
		{filterLimits, `{"rate_limits":[{"actions":[{"remote_address":{}}]}]}`, staged, "shop remote_address=10.0.0.1"},
	} {
		f.service.mutateUnderLock(func(s *fakeService) { s.requests = nil })
		x := f.newRequest(c.limits)
		if c.route != "" {
			r, err := f.compiler.NewPerRouteConfig(ParseJSON(t, &limitv3.RateLimitPerRoute{}, c.route))
			testutil.NoError(t, err)
			SetPerRouteConfig(x, r)
		}
		_, _ = runFilter(f.buildFilter(serviceCluster, c.filter), x)
		if got := f.service.lastRequest(); got != c.want {
			t.Errorf("%+v: rate limit request = %q, want %q", c, got, c.want)
		}
	}
}

// TestApplyOnStreamDoneCallsServiceAfterRequest verifies that a limit with
// apply_on_stream_done does not block the request and is reported when the
// request finishes.
func TestApplyOnStreamDoneCallsServiceAfterRequest(t *testing.T) {
	w := newFixture(t)
	w.service.setResponse(overLimitResponse)
	x := w.newRequest(`[]`)
	f := w.buildFilter(serviceCluster,
		`"rate_limits":[{"apply_on_stream_done":true,"hits_addend":{"format":"%BYTES_SENT%"},"actions":[{"generic_key":{"descriptor_value":"bytes"}}]}]`)
	if f.Request(x) != filter.Continue || w.service.requestCount() != 0 {
		t.Fatal("Request() stopped or called the service, want the call only after the request")
	}
	x.Record.BytesSent = 123
	f.(filter.RequestEndObserver).Finish(x)
	<-w.service.callReceived
	w.service.mu.Lock()
	defer w.service.mu.Unlock()
	if d := w.service.requests[0].GetDescriptors(); len(d) != 1 || d[0].GetHitsAddend().GetValue() != 123 {
		t.Errorf("service requests = %v, want one descriptor with 123 hits", w.service.requests)
	}
}

func TestInvalidConfigIsRejected(t *testing.T) {
	f := newFixture(t)
	for config, want := range map[string]string{
		`"rate_limit_service":{"transport_api_version":"V3","grpc_service":{"google_grpc":{"target_uri":"unix:/run/a","stat_prefix":"x"}}}`: "rate_limit_service.grpc_service.google_grpc",
		`"rate_limit_service":{"transport_api_version":"V2","grpc_service":{"envoy_grpc":{"cluster_name":"x"}}}`:                            "transport_api_version",
		`"domain":"x"`: "RateLimitService",
	} {
		if !strings.Contains(config, "domain") {
			config += `,"domain":"x"`
		}
		_, err := f.compiler.New(filterName, ParseJSON(t, &limitv3.RateLimit{}, `{`+config+`}`))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v, want %q", config, err, want)
		}
	}
}
