package extauthz

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
)

// filterWithHTTPService returns a filter that calls service as its HTTP
// authorization service.
func filterWithHTTPService(t *testing.T, service http.HandlerFunc, config string) filter.HTTPFilter {
	t.Helper()
	server := httptest.NewServer(service)
	t.Cleanup(server.Close)
	return MustCompile(t, NewHTTPCompiler(deps.Deps{
		Stats:    metrics.NewStats(),
		Clusters: newClusterManager(t, staticCluster("http", server.Listener.Addr(), compiled.UpstreamHTTP1)),
	}), "authz", ParseJSON(t, &authzv3.ExtAuthz{},
		`{"http_service":{"server_uri":{"uri":"http://a","cluster":"http","timeout":"60s"},"authorization_response":{"allowed_client_headers_on_success":{"patterns":[{"exact":"set-cookie"}]}}}`+config+`}`))
}

// TestHTTPServiceStatusCodes verifies the meaning of each status from an HTTP
// service. A 5xx status is a failure and not a decision, so the client does not
// see it and failure_mode_allow applies.
func TestHTTPServiceStatusCodes(t *testing.T) {
	for status, want := range map[int]struct {
		details    string // "" if the request passes
		client     int
		passesOpen bool
	}{
		200: {"", 0, true},
		201: {responseCodeDetailsDenied, 201, false},
		302: {responseCodeDetailsDenied, 302, false},
		401: {responseCodeDetailsDenied, 401, false},
		499: {responseCodeDetailsDenied, 499, false},
		500: {responseCodeDetailsError, 403, true},
		501: {responseCodeDetailsError, 403, true},
		503: {responseCodeDetailsError, 403, true},
		599: {responseCodeDetailsError, 403, true},
	} {
		service := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
		x := New("GET", "/")
		passed := filterWithHTTPService(t, service, "").Request(x) == filter.Continue
		r := x.TakeReply()
		if passed != (want.details == "") {
			t.Errorf("service status %d: allowed = %v, want %v", status, passed, want.details == "")
		}
		if r.Details != want.details {
			t.Errorf("service status %d: details = %q, want %q", status, r.Details, want.details)
		}
		if r.Status != want.client {
			t.Errorf("service status %d: reply status = %d, want %d", status, r.Status, want.client)
		}
		got := filterWithHTTPService(t, service,
			`,"failure_mode_allow":true`).Request(New("GET", "/")) == filter.Continue
		if got != want.passesOpen {
			t.Errorf("status %d with failure_mode_allow: allowed = %v, want %v", status, got, want.passesOpen)
		}
	}
}

// TestHeadersToRemove verifies that the names of the headers to remove are
// case-insensitive.
func TestHeadersToRemove(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{"ok_response":{"headers_to_remove":["X-Admin","x-role"]}}`)
	for name, f := range map[string]filter.HTTPFilter{
		"gRPC": e.grpcFilter("grpc", ""),
		"HTTP": filterWithHTTPService(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(headersToRemoveHeader, "X-Admin, x-role")
		}, ""),
	} {
		x := New("GET", "/", "x-admin: 1", "x-role: root", "x-kept: 1")
		if f.Request(x) != filter.Continue {
			t.Fatalf("%s: Request() replied %+v, want Continue", name, x.TakeReply())
		}
		left := slices.Collect(maps.Keys(maps.Collect(x.Request.Fields.Lines)))
		if !slices.Equal(left, []string{"x-kept"}) {
			t.Errorf("%s: forwarded headers = %v, want only x-kept", name, left)
		}
	}
}

// TestClientCannotForgePartialBodyHeader verifies that only the proxy sets
// x-envoy-auth-partial-body.
func TestClientCannotForgePartialBodyHeader(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{"ok_response":{}}`)
	var received atomic.Value
	service := func(_ http.ResponseWriter, r *http.Request) {
		received.Store(strings.Join(r.Header.Values(partialBodyHeader), ","))
	}
	const all = `,"allowed_headers":{"patterns":[{"prefix":"x-"}]}`
	for _, c := range []struct{ config, body, want string }{
		{all, "", ""},
		{all + `,"with_request_body":{"max_request_bytes":3,"allow_partial_message":true}`, "abcdef", "true"},
		{all + `,"with_request_body":{"max_request_bytes":9}`, "abcdef", "false"},
	} {
		request := func() *filter.Exchange {
			x := New("POST", "/", partialBodyHeader+": forged")
			if c.body != "" {
				GetFakeCallbacks(x).Body = []byte(c.body)
			}
			return x
		}
		if filterWithHTTPService(t, service, c.config).Request(request()) != filter.Continue ||
			received.Load() != c.want {
			t.Errorf("%s: over HTTP the service gets %q, want %q", c.config, received.Load(), c.want)
		}
		if e.grpcFilter("grpc", c.config).Request(request()) != filter.Continue {
			t.Fatalf("%s: Request() over gRPC stopped, want Continue", c.config)
		}
		checks := e.requests()
		got := checks[len(checks)-1].GetAttributes().GetRequest().GetHttp().GetHeaders()[partialBodyHeader]
		if got != c.want {
			t.Errorf("%s: over gRPC the service gets %q, want %q", c.config, got, c.want)
		}
	}
}

// TestResponseHeadersDoNotLeakBetweenRequests verifies that response headers
// for one client, such as a cookie, are not applied to the next request that
// reuses the exchange.
func TestResponseHeadersDoNotLeakBetweenRequests(t *testing.T) {
	e := newTestEnv(t)
	for name, f := range map[string]filter.HTTPFilter{
		"gRPC": e.grpcFilter("grpc", ""),
		"HTTP": filterWithHTTPService(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/first" {
				w.Header().Set("set-cookie", "session=1")
			}
		}, ""),
	} {
		e.setResponse(
			`{"ok_response":{"response_headers_to_add":[{"header":{"key":"set-cookie","value":"session=1"}}]}}`)
		x := New("GET", "/first")
		cookie := func() string {
			x.Response = &message.Head{Status: 200}
			f.(filter.ResponseFilter).Response(x)
			x.ClearFilterPrivateData()
			v, _ := x.Response.Get("set-cookie")
			return v
		}
		if f.Request(x) != filter.Continue || cookie() != "session=1" {
			t.Errorf("%s: the first client does not get its cookie", name)
		}
		e.setResponse(`{"ok_response":{}}`)
		x.Request.Path = "/second"
		if f.Request(x) != filter.Continue || cookie() != "" {
			t.Errorf("%s: the second request stopped or got the first one's cookie, want neither", name)
		}
		if x.PrivateData(f) != nil {
			t.Errorf("%s: private data remains after the request, want none", name)
		}
	}
}

// TestUnknownAppendActionIsSkippedOrRejected verifies that a header with an
// unknown append_action is skipped, or makes the response invalid if
// validate_mutations is set.
func TestUnknownAppendActionIsSkippedOrRejected(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(
		`{"ok_response":{"response_headers_to_add":[{"header":{"key":"x-a","value":"1"},"append_action":99},{"header":{"key":"x-b","value":"1"}}]}}`)
	f, x := e.grpcFilter("grpc", ""), New("GET", "/")
	if f.Request(x) != filter.Continue {
		t.Fatalf("Request() replied %+v, want Continue", x.TakeReply())
	}
	x.Response = &message.Head{Status: 200}
	f.(filter.ResponseFilter).Response(x)
	if _, a := x.Response.Get("x-a"); a {
		t.Error("x-a was set by an unknown append action, want it skipped")
	}
	if _, b := x.Response.Get("x-b"); !b {
		t.Error("the other header is missing")
	}
	if x := New("GET", "/"); e.grpcFilter("grpc", `,"validate_mutations":true`).Request(x) != filter.Stop ||
		x.TakeReply().Details != responseCodeDetailsInvalid {
		t.Errorf("Request() with validate_mutations accepted an unknown append action, want %v",
			responseCodeDetailsInvalid)
	}
}

// TestRouteDisablesRequestBody verifies that a route can withhold the body from
// the service although the filter is configured to send it.
func TestRouteDisablesRequestBody(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{"ok_response":{}}`)
	f := e.grpcFilter("grpc", `,"with_request_body":{"max_request_bytes":9}`)
	config, err := NewHTTPCompiler(e.deps).NewPerRouteConfig(ParseJSON(t, &authzv3.ExtAuthzPerRoute{},
		`{"check_settings":{"disable_request_body_buffering":true}}`))
	testutil.NoError(t, err)
	for want, config := range map[string]any{"body": nil, "": config} {
		x := New("POST", "/")
		GetFakeCallbacks(x).Body = []byte("body")
		SetPerRouteConfig(x, config)
		if f.Request(x) != filter.Continue {
			t.Fatalf("Request() replied %+v, want Continue", x.TakeReply())
		}
		checks := e.requests()
		if got := checks[len(checks)-1].GetAttributes().GetRequest().GetHttp().GetBody(); got != want {
			t.Errorf("the service sees %q, want %q", got, want)
		}
	}
}

func TestRouteDisablesFilter(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{"status":{"code":7}}`)
	f := e.grpcFilter("grpc", "")
	config, err := NewHTTPCompiler(e.deps).NewPerRouteConfig(ParseJSON(t, &authzv3.ExtAuthzPerRoute{}, `{"disabled":true}`))
	testutil.NoError(t, err)
	x := New("GET", "/")
	SetPerRouteConfig(x, config)
	if f.Request(x) != filter.Continue || len(e.requests()) != 0 {
		t.Errorf("Request() on a disabled route made %d checks, want Continue and none", len(e.requests()))
	}
	if f.Request(New("GET", "/")) != filter.Stop {
		t.Error("Request() on another route continued, want Stop")
	}
}

// TestInvalidResponseHeadersAreSkippedOrRejected verifies that invalid response
// headers from the service are skipped, or fail the request if
// validate_mutations is set.
func TestInvalidResponseHeadersAreSkippedOrRejected(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{"ok_response":{"response_headers_to_add":[{"header":{"key":"x:","value":"a"}}]}}`)
	for config, want := range map[string]filter.Action{"": filter.Continue, `,"validate_mutations":true`: filter.Stop} {
		x := New("GET", "/")
		if got := e.grpcFilter("grpc", config).Request(x); got != want {
			t.Errorf("config %q: Request() = %v, want %v", config, got, want)
		} else if got == filter.Stop && x.TakeReply().Details != responseCodeDetailsInvalid {
			t.Errorf("%s: the reply has other details, want %v", config, responseCodeDetailsInvalid)
		}
	}
}

// TestDynamicMetadataFromResponse verifies that the service's dynamic metadata
// is stored for later policies. The deprecated field in ok_response takes
// precedence.
func TestDynamicMetadataFromResponse(t *testing.T) {
	e := newTestEnv(t)
	for response, want := range map[string]string{
		`{"dynamic_metadata":{"user":"joe"}}`:                                                   "joe",
		`{"dynamic_metadata":{"user":"joe"},"ok_response":{"dynamic_metadata":{"user":"ann"}}}`: "ann",
	} {
		e.setResponse(response)
		x := New("GET", "/")
		if e.grpcFilter("grpc", "").Request(x) != filter.Continue {
			t.Fatalf("%s: Request() replied %+v, want Continue", response, x.TakeReply())
		}
		if got := x.Metadata.Get("envoy.filters.http.ext_authz", "user").GetStringValue(); got != want {
			t.Errorf("%s: user metadata = %q, want %q", response, got, want)
		}
	}
}

func TestEachOutcomeIsCountedOnce(t *testing.T) {
	for _, c := range []struct{ cluster, config, response, counted string }{
		{"grpc", ``, `{"ok_response":{}}`, "ok"},
		{"grpc", ``, `{"status":{"code":7}}`, "denied"},
		{"closed", ``, ``, "error"},
		{"closed", `,"failure_mode_allow":true`, ``, "error failure_mode_allowed"},
		{"grpc", ``, `{"ok_response":{"headers":[{"header":{"key":"x:","value":"a"}}]}}`, "invalid"},
		{"grpc", `,"filter_enabled":{"default_value":{"numerator":0}}`, ``, "disabled"},
		{
			"grpc", `,"enable_dynamic_metadata_ingestion":false`, `{"ok_response":{},"dynamic_metadata":{"a":"b"}}`,
			"ignored_dynamic_metadata ok",
		},
	} {
		e := newTestEnv(t)
		e.setResponse(c.response)
		e.grpcFilter(c.cluster, c.config).Request(New("GET", "/"))
		var got []string
		for _, name := range []string{
			"denied", "disabled", "error", "failure_mode_allowed", "ignored_dynamic_metadata", "invalid", "ok",
		} {
			if n, _ := e.stats.Lookup("http.ext_authz." + name); n == 1 {
				got = append(got, name)
			} else if n != 0 {
				t.Errorf("counter %s = %d, want 0 or 1", name, n)
			}
		}
		if s := strings.Join(got, " "); s != c.counted {
			t.Errorf("%s %s %s: counted %s, want %s", c.cluster, c.config, c.response, s, c.counted)
		}
	}
}
