package extauthz

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
)

// httpServiceFilter returns a filter that calls the HTTP service in the cluster
// "http". service holds additional JSON fields for http_service, and config
// holds additional fields for the filter.
func (e *testEnv) httpServiceFilter(timeout, service, config string) filter.HTTPFilter {
	e.t.Helper()
	return MustCompile(e.t, NewHTTPCompiler(e.deps), "authz", ParseJSON(e.t, &authzv3.ExtAuthz{},
		`{"http_service":{"server_uri":{"uri":"http://a","cluster":"http","timeout":"`+timeout+`"}`+service+
			`}`+config+`}`))
}

// newHTTPTestEnv returns a testEnv that runs service as the cluster "http".
func newHTTPTestEnv(t *testing.T, service http.HandlerFunc) *testEnv {
	t.Helper()
	server := httptest.NewServer(service)
	t.Cleanup(server.Close)
	stats := metrics.NewStats()
	return &testEnv{
		t:     t,
		stats: stats,
		deps: deps.Deps{
			Stats:    stats,
			Clusters: newClusterManager(t, staticCluster("http", server.Listener.Addr(), compiled.UpstreamHTTP1)),
		},
	}
}

// checkConnection builds a network filter, runs its check for the connection c
// and returns the denial, if any.
func (e *testEnv) checkConnection(ctx context.Context, c *filter.Conn, cluster, timeout, config string) *filter.Denial {
	e.t.Helper()
	f := MustCompile(e.t, NewNetworkFilterCompiler(e.deps), "authz", ParseJSON(e.t, &networkv3.ExtAuthz{},
		`{"stat_prefix":"tcp","transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"`+cluster+
			`"},"timeout":"`+timeout+`"}`+config+`}`))
	if d := f.Connect(c); d != nil || len(c.PendingChecks) == 0 {
		return d
	}
	return c.PendingChecks[0].CallService(ctx)
}

// TestServiceFailureIsReportedAsProblem verifies that a failing service is
// reported as a problem that shows whether traffic is still being served.
func TestServiceFailureIsReportedAsProblem(t *testing.T) {
	e := newTestEnv(t) // it has no cluster "http"
	for config, open := range map[string]bool{
		``: false, `,"failure_mode_allow":true`: true, `,"shadow_mode":true`: true,
	} {
		for name, runCheck := range map[string]func(){
			"gRPC":         func() { e.grpcFilter("http", config).Request(New("GET", "/")) },
			"HTTP":         func() { e.httpServiceFilter("60s", "", config).Request(New("GET", "/")) },
			"a connection": func() { e.checkConnection(t.Context(), New("GET", "/").Conn, "http", "60s", config) },
		} {
			e.deps.Outages = &callout.OutageTracker{}
			runCheck()
			p := e.deps.Outages.Problems()
			if len(p) != 1 {
				t.Errorf("%s%s: Problems() = %+v, want one", name, config, p)
				continue
			}
			if p[0].AffectedScope != "cluster http" {
				t.Errorf(`%s%s: AffectedScope = %q, want "cluster http"`, name, config, p[0].AffectedScope)
			}
			if (p[0].TrafficImpact == problems.ServesAll) != open {
				t.Errorf("%s%s: TrafficImpact = %v, want ServesAll = %v", name, config, p[0].TrafficImpact, open)
			}
		}
	}
}

// TestServiceTimeoutConfig verifies that a service has its configured timeout,
// or Envoy's default of 200 ms.
func TestServiceTimeoutConfig(t *testing.T) {
	o := deps.Deps{Stats: metrics.NewStats()}
	for field, want := range map[string]time.Duration{``: 200 * time.Millisecond, `,"timeout":"7s"`: 7 * time.Second} {
		service := `"transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"c"}` + field + `}`
		f := MustCompile(t, NewHTTPCompiler(o), "authz", ParseJSON(t, &authzv3.ExtAuthz{}, `{`+service+`}`))
		network := MustCompile(t, NewNetworkFilterCompiler(o), "authz",
			ParseJSON(t, &networkv3.ExtAuthz{}, `{"stat_prefix":"tcp",`+service+`}`))
		for _, got := range []time.Duration{
			f.(*httpFilter).service.(*grpcService).timeout, network.(*networkFilter).service.timeout,
		} {
			if got != want {
				t.Errorf("the timeout is %v, want %v", got, want)
			}
		}
	}
}

// TestConnectionDenialReason verifies the cause and the reason of a
// connection's denial. A timeout of 0 means no timeout.
func TestConnectionDenialReason(t *testing.T) {
	const by = "CUSTOM policy authz matches: "
	e := newTestEnv(t)
	for _, c := range []struct {
		cluster, timeout, response string
		cause                      failures.Cause
		// reason is a substring of the error that ends the detail, or "" if
		// there is no error.
		detail, reason string
	}{
		{"grpc", "0s", `{"status":{"code":7}}`, failures.Unknown, by + "denied by the authorization service", ""},
		{
			"grpc", "60s", `{"status":{"code":7},"error_response":{}}`, failures.AuthorizationService,
			by + "the authorization service failed", "",
		},
		{
			"not there", "60s", ``, failures.AuthorizationService,
			by + "the authorization service failed: ", `"not there"`,
		},
	} {
		e.setResponse(c.response)
		d := e.checkConnection(t.Context(), New("GET", "/").Conn, c.cluster, c.timeout, "")
		if d == nil {
			t.Errorf("%s %s: the connection was allowed, want a denial", c.cluster, c.response)
			continue
		}
		if d.Cause != c.cause {
			t.Errorf("%s %s: cause = %v, want %v", c.cluster, c.response, d.Cause, c.cause)
		}
		if want := c.detail + d.Reason; d.AuthzDecision.Detail != want {
			t.Errorf("%s %s: detail = %q, want %q", c.cluster, c.response, d.AuthzDecision.Detail, want)
		}
		if !strings.Contains(d.Reason, c.reason) || (d.Reason == "") != (c.reason == "") {
			t.Errorf("%s %s: reason = %q, want %q", c.cluster, c.response, d.Reason, c.reason)
		}
		if d.AuthzDecision.Allowed {
			t.Errorf("%s %s: Allowed = true, want false", c.cluster, c.response)
		}
	}
}

// TestConnectionCheckTimesOut verifies that a hanging service delays a
// connection only until the timeout.
func TestConnectionCheckTimesOut(t *testing.T) {
	e := newTestEnv(t)
	e.service.mu.Lock()
	e.service.hangStarted = make(chan struct{})
	e.service.mu.Unlock()
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	d := e.checkConnection(ctx, New("GET", "/").Conn, "grpc", "0.001s", "")
	if d == nil || d.ResponseCodeDetails != responseCodeDetailsError {
		t.Errorf("denial = %+v, want %v before the context ends", d, responseCodeDetailsError)
	} else if ctx.Err() != nil {
		t.Errorf("the check ended with its context (%v), want it to time out earlier", ctx.Err())
	}
}

// TestCountersForAllowedAndSkippedConnections verifies the counters of the
// ext_authz network filter in three cases. An allowed connection increments
// "ok" and the decision metric. A client that disconnects during the check
// increments only "total", and no error counter. A connection that matches no
// CUSTOM policy increments only "disabled".
func TestCountersForAllowedAndSkippedConnections(t *testing.T) {
	gone, leave := context.WithCancel(t.Context())
	leave()
	for _, c := range []struct {
		ctx                      context.Context
		config, counted, decided string
	}{
		{t.Context(), ``, "ext_authz.tcp.ok ext_authz.tcp.total", "authz allowed 1"},
		{gone, ``, "ext_authz.tcp.total", ""},
		{
			t.Context(), `,"filter_enabled_metadata":{"filter":"rbac","path":[{"key":"policy"}],"value":{"present_match":true}}`, "ext_authz.tcp.disabled", "",
		},
	} {
		e := newTestEnv(t)
		e.setResponse(`{}`)
		e.deps.AuthzDecisionMetrics = metrics.NewDecisions(time.Now)
		e.checkConnection(c.ctx, New("GET", "/").Conn, "grpc", "60s", c.config)
		decided := ""
		for l, n := range e.deps.AuthzDecisionMetrics.All {
			decided += fmt.Sprint(l.Policy, " ", l.Result(), " ", n)
		}
		if got := e.listCountersEqualToOne(); got != c.counted || decided != c.decided {
			t.Errorf("counted %q and %q, want %q and %q", got, decided, c.counted, c.decided)
		}
	}
}

// TestPrincipalsFromTLS verifies that the principals are taken from the TLS
// session if the connection has one. The client's certificate is sent only with
// include_peer_certificate.
func TestPrincipalsFromTLS(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{}`)
	cert := &x509.Certificate{Raw: []byte("the client's")}
	for config, want := range map[string]string{``: "", `,"include_peer_certificate":true`: telemetry.PEMText(cert)} {
		x := New("GET", "/")
		x.Conn.PeerURISAN = "spiffe://client"
		x.Conn.LocalURISAN = "spiffe://server"
		x.Conn.Handshake = &telemetry.TLS{
			State: &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}},
		}
		if e.grpcFilter("grpc", config).Request(x) != filter.Continue ||
			e.checkConnection(t.Context(), x.Conn, "grpc", "60s", config) != nil {
			t.Fatal("the check was denied, want it allowed")
		}
		checks := e.requests()
		for _, q := range checks[len(checks)-2:] {
			from, to := q.GetAttributes().GetSource(), q.GetAttributes().GetDestination()
			if got := from.GetPrincipal(); got != "spiffe://client" {
				t.Errorf(`%s: source principal = %q, want "spiffe://client"`, config, got)
			}
			if got := to.GetPrincipal(); got != "spiffe://server" {
				t.Errorf(`%s: destination principal = %q, want "spiffe://server"`, config, got)
			}
			if got := from.GetCertificate(); got != want {
				t.Errorf("%s: source certificate = %q, want %q", config, got, want)
			}
		}
	}
}

// tracingCallbacks simulates a request that is part of a trace.
type tracingCallbacks struct{ *FakeCallbacks }

func (tracingCallbacks) InjectTrace(h *message.Head) {
	h.Fields.Append("traceparent", "of the request")
}

// TestHeadersSentToHTTPService verifies that an HTTP service receives the trace
// headers, any timeout, and the request's headers. Those are joined and
// converted to valid UTF-8 unless encode_raw_headers is set.
func TestHeadersSentToHTTPService(t *testing.T) {
	checks := make(chan string, 1)
	e := newHTTPTestEnv(t, func(_ http.ResponseWriter, r *http.Request) {
		if te := r.Header.Get("te"); te != "" {
			t.Errorf("the service received te: %s, want no hop-by-hop header", te)
		}
		checks <- fmt.Sprintf("%s %q %q %q", r.RequestURI, r.Header.Values("x-a"), r.Header.Values("traceparent"),
			r.Header.Values("x-envoy-expected-rq-timeout-ms"))
	})
	const all = `,"allowed_headers":{"patterns":[{"safe_regex":{"regex":".*"}}]}`
	for _, c := range []struct{ timeout, service, config, want string }{
		{"60s", ``, all, `/ ["1,!"] ["of the request"] ["60000"]`},
		{
			"0s", `,"path_override":"/check?a&b"`, all + `,"encode_raw_headers":true`,
			`/check?a&b ["1" "\xff"] ["of the request"] []`,
		},
	} {
		x := New("GET", "/", "x-a: 1", "x-a: \xff", "te: trailers", "a: a name of one letter")
		x.Callbacks = tracingCallbacks{GetFakeCallbacks(x)}
		if e.httpServiceFilter(c.timeout, c.service, c.config).Request(x) != filter.Continue {
			t.Fatalf("%s: Request() replied %+v, want Continue", c.config, x.TakeReply())
		}
		if got := <-checks; got != c.want {
			t.Errorf("%s: check request = %s, want %s", c.config, got, c.want)
		}
	}
}

// TestAuthzResponseHeadersBecomeMetadata verifies that the service's response
// headers become metadata whether it allows or denies the request.
// x-envoy-auth-headers-to-remove is never passed on.
func TestAuthzResponseHeadersBecomeMetadata(t *testing.T) {
	for _, status := range []int{http.StatusOK, http.StatusForbidden} {
		e := newHTTPTestEnv(t, func(w http.ResponseWriter, _ *http.Request) {
			for _, name := range []string{"x-a", "x-b", headersToRemoveHeader} {
				w.Header().Set(name, "1")
			}
			w.WriteHeader(status)
		})
		x := New("GET", "/")
		e.httpServiceFilter("60s",
			`,"authorization_response":{"dynamic_metadata_from_headers":{"patterns":[{"prefix":"x-"}]}}`, "").Request(x)
		got := x.Metadata.NamespaceAsStruct(metadataNamespace).AsMap()
		delete(got, "ext_authz_duration")
		if fmt.Sprint(got) != "map[x-a:1 x-b:1]" {
			t.Errorf("status %d: metadata = %v, want x-a and x-b", status, got)
		}
		if headers := formatHeaders(x.TakeReply().Headers); strings.Contains(headers, headersToRemoveHeader) {
			t.Errorf("status %d: reply headers =%s, want no %v", status, headers, headersToRemoveHeader)
		}
	}
}

// TestTruncatedResponseFailsUnlessDenial verifies that a truncated response is
// a failure of the service unless its status is a denial. The client receives
// none of its body.
func TestTruncatedResponseFailsUnlessDenial(t *testing.T) {
	for status, want := range map[int]string{
		200: responseCodeDetailsError, 201: responseCodeDetailsDenied, 499: responseCodeDetailsDenied,
		500: responseCodeDetailsError,
	} {
		e := newHTTPTestEnv(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("content-length", "100")
			w.WriteHeader(status)
			_, _ = w.Write([]byte("less"))
		})
		x := New("GET", "/")
		e.httpServiceFilter("60s", "", "").Request(x)
		if r := x.TakeReply(); r.Details != want || r.Body != "" {
			t.Errorf("status %d: reply = %+v, want details %q and no body", status, r, want)
		}
	}
}

func TestNoCheckAfterClientDisconnect(t *testing.T) {
	e := newHTTPTestEnv(t, func(http.ResponseWriter, *http.Request) {
		t.Error("the service was called after the client disconnected, want no call")
	})
	x := New("GET", "/")
	GetFakeCallbacks(x).ClientAborted = true
	if a := e.httpServiceFilter("60s", "", `,"failure_mode_allow":true`).Request(x); a != filter.Abandon {
		t.Errorf("Request() = %v with reply %+v, want Abandon", a, x.TakeReply())
	}
}

// TestContextExtensionsAreSentWithoutRoute verifies that the context_extensions
// of an ExtAuthzPerRoute configuration are sent to the authorization service
// even if the request has no matched route.
func TestContextExtensionsAreSentWithoutRoute(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{}`)
	config, err := NewHTTPCompiler(e.deps).NewPerRouteConfig(ParseJSON(t, &authzv3.ExtAuthzPerRoute{},
		`{"check_settings":{"context_extensions":{"a":"b"}}}`))
	testutil.NoError(t, err)
	x := New("GET", "/")
	SetPerRouteConfig(x, config)
	if e.grpcFilter("grpc", "").Request(x) != filter.Continue {
		t.Fatalf("Request() replied %+v, want Continue", x.TakeReply())
	}
	if got := fmt.Sprint(e.requests()[0].GetAttributes().GetContextExtensions()); got != "map[a:b]" {
		t.Errorf("context extensions = %v, want map[a:b]", got)
	}
}

// TestUnsendableCheckDoesNotFailOpen verifies that failure_mode_allow does not apply
// if a request's content keeps its check from being sent. An earlier filter can copy
// such content from the client into the authority or into metadata.
func TestUnsendableCheckDoesNotFailOpen(t *testing.T) {
	const (
		failOpen     = `,"failure_mode_allow":true`
		withMetadata = failOpen + `,"metadata_context_namespaces":["tenant"]`
	)
	grpcEnv := newTestEnv(t)
	grpcEnv.setResponse(`{}`)
	httpEnv := newHTTPTestEnv(t, func(http.ResponseWriter, *http.Request) {})
	outages := &callout.OutageTracker{}
	grpcEnv.deps.Outages = outages
	httpEnv.deps.Outages = outages
	newRequest := func() *filter.Exchange {
		x := New("GET", "/")
		x.Request.Authority = "caf\xe9"
		x.Metadata.SetString("tenant", "name", "caf\xe9")
		x.Conn.Metadata.SetString("tenant", "name", "caf\xe9")
		return x
	}

	for name, f := range map[string]filter.HTTPFilter{
		"gRPC": grpcEnv.grpcFilter("grpc", withMetadata),
		"HTTP": httpEnv.httpServiceFilter("60s", "", failOpen),
	} {
		x := newRequest()
		if f.Request(x) != filter.Stop {
			t.Errorf("%s: the request continued without a check", name)
		} else if r := x.TakeReply(); r.Status != http.StatusForbidden || r.Cause != failures.BadRequest {
			t.Errorf("%s: reply = %+v, want status 403 with the cause %v", name, r, failures.BadRequest)
		}
		if f.Request(New("GET", "/")) != filter.Continue {
			t.Errorf("%s: an ordinary request was stopped afterward", name)
		}
	}
	if grpcEnv.checkConnection(t.Context(), newRequest().Conn, "grpc", "60s", withMetadata) == nil {
		t.Error("the connection was allowed without a check")
	}
	if httpEnv.httpServiceFilter("60s", "", `,"shadow_mode":true`).Request(newRequest()) != filter.Continue {
		t.Error("the request was stopped in shadow_mode")
	}
	if p := outages.Problems(); len(p) != 0 {
		t.Errorf("Problems() = %+v, want none, because the services are healthy", p)
	}
	for _, host := range httpEnv.deps.Clusters.Get("http").Hosts() {
		if n := host.Stats.RequestsError.Load(); n != 0 {
			t.Errorf("the service's endpoint has %d errors, want none", n)
		}
	}
}

// TestLargeBodyDoesNotFailOpen verifies that a client cannot skip a healthy service
// with a body that the service does not read.
func TestLargeBodyDoesNotFailOpen(t *testing.T) {
	const size = 16 << 20 // more than the kernel buffers, and than gRPC accepts
	config := fmt.Sprintf(`,"failure_mode_allow":true,"with_request_body":{"max_request_bytes":%d}`, size)
	closing := newHTTPTestEnv(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
	})
	stalling := newHTTPTestEnv(t, func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer func() { _ = conn.Close() }()
		_, _ = io.WriteString(conn, "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n") // the test checks the reply
		<-t.Context().Done()
	})
	for name, c := range map[string]struct {
		filter filter.HTTPFilter
		status int
	}{
		"the service denies and closes": {closing.httpServiceFilter("60s", "", config), http.StatusUnauthorized},
		"the service denies and stalls": {stalling.httpServiceFilter("60s", "", config), http.StatusUnauthorized},
		"gRPC rejects the message":      {newTestEnv(t).grpcFilter("grpc", config), http.StatusForbidden},
	} {
		x := New("POST", "/")
		GetFakeCallbacks(x).Body = make([]byte, size)
		if c.filter.Request(x) != filter.Stop {
			t.Errorf("%s: the request continued", name)
		} else if r := x.TakeReply(); r.Status != c.status {
			t.Errorf("%s: reply = %+v, want status %d", name, r, c.status)
		}
	}
}

// TestLargeBodyReachesService verifies that a service that reads a large body gets all
// of it, also on a reused connection.
func TestLargeBodyReachesService(t *testing.T) {
	const size = 1 << 20
	e := newHTTPTestEnv(t, func(w http.ResponseWriter, r *http.Request) {
		if n, err := io.Copy(io.Discard, r.Body); err != nil || n != size {
			w.WriteHeader(http.StatusBadRequest)
		}
	})
	f := e.httpServiceFilter("60s", "", fmt.Sprintf(`,"with_request_body":{"max_request_bytes":%d}`, size))
	for range 20 {
		x := New("POST", "/")
		GetFakeCallbacks(x).Body = make([]byte, size)
		if f.Request(x) != filter.Continue {
			t.Fatalf("the request was stopped with %+v", x.TakeReply())
		}
	}
}
