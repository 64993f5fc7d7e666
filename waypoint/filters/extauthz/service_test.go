package extauthz

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"

	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
)

// httpServiceFilter is the filter with a service over HTTP, as cluster "http". service are further fields of http_service, config of the filter.
func (w *world) httpServiceFilter(timeout, service, config string) filter.HTTP {
	w.t.Helper()
	return Build(w.t, HTTP(w.o), "authz", Parse(w.t, &authzv3.ExtAuthz{},
		`{"http_service":{"server_uri":{"uri":"http://a","cluster":"http","timeout":"`+timeout+`"}`+service+`}`+config+`}`))
}

// serving is a world whose service speaks HTTP.
func serving(t *testing.T, service http.HandlerFunc) *world {
	t.Helper()
	server := httptest.NewServer(service)
	t.Cleanup(server.Close)
	stats := metrics.NewStats()
	return &world{t: t, stats: stats, o: deps.Parts{Stats: stats, Clusters: clusters(t, to("http", server.Listener.Addr(), compiled.UpstreamHTTP1))}}
}

// askAbout has a network filter ask about a connection.
func (w *world) askAbout(ctx context.Context, c *filter.Conn, cluster, timeout, config string) *filter.Denial {
	w.t.Helper()
	f := Build(w.t, Network(w.o), "authz", Parse(w.t, &networkv3.ExtAuthz{},
		`{"stat_prefix":"tcp","transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"`+cluster+`"},"timeout":"`+timeout+`"}`+config+`}`))
	if d := f.Connect(c); d != nil || len(c.Questions) == 0 {
		return d
	}
	return c.Questions[0].Ask(ctx)
}

// A service that gives no answer is a problem, which says whether anybody is served meanwhile.
func TestServiceThatFailsIsAProblem(t *testing.T) {
	w := newWorld(t) // it has no cluster "http"
	for config, open := range map[string]bool{``: false, `,"failure_mode_allow":true`: true, `,"shadow_mode":true`: true} {
		for name, ask := range map[string]func(){
			"gRPC":         func() { w.filter("http", config).Request(New("GET", "/")) },
			"HTTP":         func() { w.httpServiceFilter("60s", "", config).Request(New("GET", "/")) },
			"a connection": func() { w.askAbout(t.Context(), New("GET", "/").Conn, "http", "60s", config) },
		} {
			w.o.Services = &callout.Services{}
			ask()
			if p := w.o.Services.Problems(); len(p) != 1 || p[0].Affects != "cluster http" || (p[0].Serves == problems.Everything) != open {
				t.Errorf("%s%s: %+v", name, config, p)
			}
		}
	}
}

// A service has the timeout of its configuration, or else Envoy's 200 ms.
func TestTimeoutOfAService(t *testing.T) {
	o := deps.Parts{Stats: metrics.NewStats()}
	for field, want := range map[string]time.Duration{``: 200 * time.Millisecond, `,"timeout":"7s"`: 7 * time.Second} {
		service := `"transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"c"}` + field + `}`
		f := Build(t, HTTP(o), "authz", Parse(t, &authzv3.ExtAuthz{}, `{`+service+`}`))
		network := Build(t, Network(o), "authz", Parse(t, &networkv3.ExtAuthz{}, `{"stat_prefix":"tcp",`+service+`}`))
		for _, got := range []time.Duration{f.(*httpFilter).service.(*grpcService).timeout, network.(*networkFilter).service.timeout} {
			if got != want {
				t.Errorf("the timeout is %v, want %v", got, want)
			}
		}
	}
}

// What the denial of a connection says. A timeout of 0 is none.
func TestWhyAConnectionIsDenied(t *testing.T) {
	const by = "CUSTOM policy authz matches: "
	w := newWorld(t)
	for _, c := range []struct {
		cluster, timeout, answer string
		cause                    failures.Cause
		detail, why              string // why is a part of the error, which the detail ends with; "": there is none
	}{
		{"grpc", "0s", `{"status":{"code":7}}`, failures.Unknown, by + "denied by the authorization service", ""},
		{"grpc", "60s", `{"status":{"code":7},"error_response":{}}`, failures.AuthorizationService, by + "the authorization service failed", ""},
		{"not there", "60s", ``, failures.AuthorizationService, by + "the authorization service failed: ", `"not there"`},
	} {
		w.says(c.answer)
		d := w.askAbout(t.Context(), New("GET", "/").Conn, c.cluster, c.timeout, "")
		if d == nil || d.Cause != c.cause || d.Authz.Detail != c.detail+d.Why || !strings.Contains(d.Why, c.why) || (d.Why == "") != (c.why == "") || d.Authz.Allowed {
			t.Errorf("%+v: %+v", c, d)
		}
	}
}

// A service that hangs holds a connection up until the timeout.
func TestTimeoutForAConnection(t *testing.T) {
	w := newWorld(t)
	w.s.mu.Lock()
	w.s.hang = make(chan struct{})
	w.s.mu.Unlock()
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	if d := w.askAbout(ctx, New("GET", "/").Conn, "grpc", "0.001s", ""); d == nil || d.CodeDetails != detailsError || ctx.Err() != nil {
		t.Errorf("%+v", d)
	}
}

// A connection that passes is a decision too. One whose client has gone is no failure of the service, and one that no policy concerns is only counted.
func TestConnectionsThatAreNotDenied(t *testing.T) {
	gone, leave := context.WithCancel(t.Context())
	leave()
	for _, c := range []struct {
		ctx                      context.Context
		config, counted, decided string
	}{
		{t.Context(), ``, "ext_authz.tcp.ok ext_authz.tcp.total", "authz allowed 1"},
		{gone, ``, "ext_authz.tcp.total", ""},
		{t.Context(), `,"filter_enabled_metadata":{"filter":"rbac","path":[{"key":"policy"}],"value":{"present_match":true}}`, "ext_authz.tcp.disabled", ""},
	} {
		w := newWorld(t)
		w.says(`{}`)
		w.o.Decisions = metrics.NewDecisions(time.Now)
		w.askAbout(c.ctx, New("GET", "/").Conn, "grpc", "60s", c.config)
		decided := ""
		for l, n := range w.o.Decisions.All {
			decided += fmt.Sprint(l.Policy, " ", l.Result(), " ", n)
		}
		if got := w.counted(); got != c.counted || decided != c.decided {
			t.Errorf("counted %q and %q, want %q and %q", got, decided, c.counted, c.decided)
		}
	}
}

// Where the connection has TLS of its own, that says who its ends are. The client's certificate is sent only if it is wanted.
func TestPeersWithTLS(t *testing.T) {
	w := newWorld(t)
	w.says(`{}`)
	cert := &x509.Certificate{Raw: []byte("the client's")}
	for config, want := range map[string]string{``: "", `,"include_peer_certificate":true`: telemetry.PEMText(cert)} {
		x := New("GET", "/")
		x.Conn.PeerURISAN, x.Conn.LocalURISAN = "spiffe://client", "spiffe://server"
		x.Conn.Handshake = &telemetry.TLS{State: &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}}
		if w.filter("grpc", config).Request(x) != filter.Continue || w.askAbout(t.Context(), x.Conn, "grpc", "60s", config) != nil {
			t.Fatal("refused")
		}
		asked := w.requests()
		for _, q := range asked[len(asked)-2:] {
			from, to := q.GetAttributes().GetSource(), q.GetAttributes().GetDestination()
			if from.GetPrincipal() != "spiffe://client" || to.GetPrincipal() != "spiffe://server" || from.GetCertificate() != want {
				t.Errorf("%s: from %v to %v", config, from, to)
			}
		}
	}
}

// traced is the life of a request that has a trace.
type traced struct{ *Life }

func (traced) Trace(h *message.Head) { h.Fields.Append("traceparent", "of the request") }

// What a service over HTTP gets of a request's headers: lines joined and made UTF-8, unless they are wanted raw; the trace; and the timeout, if there is one.
func TestHeadersForAServiceOverHTTP(t *testing.T) {
	asked := make(chan string, 1)
	w := serving(t, func(_ http.ResponseWriter, r *http.Request) {
		if te := r.Header.Get("te"); te != "" {
			t.Errorf("the service gets te: %s, which is about the client's connection", te)
		}
		asked <- fmt.Sprintf("%s %q %q %q", r.RequestURI, r.Header.Values("x-a"), r.Header.Values("traceparent"), r.Header.Values("x-envoy-expected-rq-timeout-ms"))
	})
	const all = `,"allowed_headers":{"patterns":[{"safe_regex":{"regex":".*"}}]}`
	for _, c := range []struct{ timeout, service, config, want string }{
		{"60s", ``, all, `/ ["1,!"] ["of the request"] ["60000"]`},
		{"0s", `,"path_override":"/check?a&b"`, all + `,"encode_raw_headers":true`, `/check?a&b ["1" "\xff"] ["of the request"] []`},
	} {
		x := New("GET", "/", "x-a: 1", "x-a: \xff", "te: trailers", "a: a name of one letter")
		x.Life = traced{LifeOf(x)}
		if w.httpServiceFilter(c.timeout, c.service, c.config).Request(x) != filter.Continue {
			t.Fatalf("%s: %+v", c.config, x.TakeReply())
		}
		if got := <-asked; got != c.want {
			t.Errorf("%s: %s, want %s", c.config, got, c.want)
		}
	}
}

// Headers of the service's answer become metadata whatever it says. The one that names headers to remove is for the proxy alone.
func TestMetadataFromHeaders(t *testing.T) {
	for _, status := range []int{http.StatusOK, http.StatusForbidden} {
		w := serving(t, func(w http.ResponseWriter, _ *http.Request) {
			for _, name := range []string{"x-a", "x-b", headersToRemove} {
				w.Header().Set(name, "1")
			}
			w.WriteHeader(status)
		})
		x := New("GET", "/")
		w.httpServiceFilter("60s", `,"authorization_response":{"dynamic_metadata_from_headers":{"patterns":[{"prefix":"x-"}]}}`, "").Request(x)
		got := x.Metadata.Struct(namespace).AsMap()
		if delete(got, "ext_authz_duration"); fmt.Sprint(got) != "map[x-a:1 x-b:1]" {
			t.Errorf("%d: metadata %v", status, got)
		}
		if headers := pairs(x.TakeReply().Headers); strings.Contains(headers, headersToRemove) {
			t.Errorf("%d: the client gets%s", status, headers)
		}
	}
}

// An answer that is cut off is a failure of the service, unless its head has said no. The client gets nothing of its body.
func TestAnswerThatIsCutOff(t *testing.T) {
	for status, want := range map[int]string{200: detailsError, 201: detailsDenied, 499: detailsDenied, 500: detailsError} {
		w := serving(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("content-length", "100")
			w.WriteHeader(status)
			_, _ = w.Write([]byte("less"))
		})
		x := New("GET", "/")
		w.httpServiceFilter("60s", "", "").Request(x)
		if r := x.TakeReply(); r.Details != want || r.Body != "" {
			t.Errorf("%d: %+v", status, r)
		}
	}
}

func TestClientHasLeftBeforeTheQuestion(t *testing.T) {
	w := serving(t, func(http.ResponseWriter, *http.Request) { t.Error("the service is asked") })
	x := New("GET", "/")
	LifeOf(x).Left = true
	if a := w.httpServiceFilter("60s", "", `,"failure_mode_allow":true`).Request(x); a != filter.Abandon {
		t.Errorf("%v: %+v", a, x.TakeReply())
	}
}

// The service gets the context_extensions that hold for the request, wherever they are configured.
func TestExtensionsWithoutARoute(t *testing.T) {
	w := newWorld(t)
	w.says(`{}`)
	config, err := HTTP(w.o).NewRoute(Parse(t, &authzv3.ExtAuthzPerRoute{}, `{"check_settings":{"context_extensions":{"a":"b"}}}`))
	if err != nil {
		t.Fatal(err)
	}
	x := New("GET", "/")
	Route(x, config)
	if w.filter("grpc", "").Request(x) != filter.Continue {
		t.Fatalf("%+v", x.TakeReply())
	}
	if got := fmt.Sprint(w.requests()[0].GetAttributes().GetContextExtensions()); got != "map[a:b]" {
		t.Error(got)
	}
}
