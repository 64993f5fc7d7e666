package waypoint_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	csrfv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/csrf/v3"
	extauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// secretMarker is part of every value that no output may contain.
const secretMarker = "MARKER"

// A quotingAuthorizer fails for the path /authorizer with an error that quotes
// the request, and allows all other requests.
type quotingAuthorizer struct {
	authv3.UnimplementedAuthorizationServer
}

func (quotingAuthorizer) Check(_ context.Context, r *authv3.CheckRequest) (*authv3.CheckResponse, error) {
	h := r.GetAttributes().GetRequest().GetHttp()
	if strings.HasPrefix(h.GetPath(), "/authorizer") {
		return nil, status.Errorf(codes.Internal, "no account for %q at %s", h.GetHeaders()["x-origin-verify"], h.GetPath())
	}
	return &authv3.CheckResponse{}, nil
}

// quotingApplication fails in the way that the path names, and quotes the
// request where it can.
func quotingApplication() http.HandlerFunc {
	var attempts atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		name, _, _ := strings.Cut(r.URL.Path, ";")
		switch name {
		case "/retried":
			if attempts.Add(1) == 1 {
				w.WriteHeader(http.StatusBadGateway)
			}
		case "/failed":
			w.WriteHeader(http.StatusInternalServerError)
		case "/rewritten":
			w.WriteHeader(http.StatusNotFound)
		case "/grpc":
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set("Grpc-Status", "13")
			w.Header().Set("Grpc-Message", "no session for "+r.Header.Get("Cookie")+" at "+r.RequestURI)
		}
	}
}

// useFiltersWithSecrets replaces the policies of h with some that compare
// secrets, and adds filters and routes that fail.
func useFiltersWithSecrets(t *testing.T, h *hcmv3.HttpConnectionManager) {
	rule := func(prefix, condition string) string {
		return fmt.Sprintf(`%q: {"principals": [%s], "permissions": [{"url_path": {"path": {"prefix": %[1]q}}}]}`,
			prefix, condition)
	}
	header := func(name, value string) string {
		return fmt.Sprintf(`{"header": {"name": %q, "string_match": {"exact": %q}}}`, name, value)
	}
	parse := func(name string, config proto.Message, text string) *hcmv3.HttpFilter {
		return httpFilter(t, name, filtertest.ParseJSON(t, config, text))
	}
	h.HttpFilters = append([]*hcmv3.HttpFilter{
		parse("deny", &httprbacv3.RBAC{}, `{"rules": {"action": "DENY", "policies": {`+
			rule("/equal", header("x-origin-verify", "MARKER-sent"))+","+
			rule("/different", `{"not_id": `+header("x-origin-verify", "MARKER-valid")+`}`)+","+
			rule("/missing", `{"not_id": `+header("x-absent", "MARKER-valid")+`}`)+","+
			rule("/parameter", `{"url_path": {"path": {"exact": "/parameter;jsessionid=MARKER-session"}}}`)+
			`}}, "shadow_rules_stat_prefix": "istio_dry_run_allow_", "shadow_rules": {"policies": {`+
			rule("/", header("x-origin-verify", "MARKER-next"))+`}}}`),
		parse("allow", &httprbacv3.RBAC{},
			`{"rules": {"policies": {`+rule("/", header("x-access-key", "MARKER-key"))+`}}}`),
		parse("csrf", &csrfv3.CsrfPolicy{}, `{"filter_enabled": {"default_value": {"numerator": 100}}}`),
		parse("authorizer", &extauthzv3.ExtAuthz{},
			`{"transport_api_version": "V3", "grpc_service": {"envoy_grpc": {"cluster_name": "authorizer"}, "timeout": "60s"}}`),
		parse("script", &luav3.Lua{}, fmt.Sprintf(`{"default_source_code": {"inline_string": %q}}`, `
			function envoy_on_request(h)
				local path = h:headers():get(":path")
				if not path:find("^/script") then return end
				local token = h:headers():get("authorization")
				h:headers():remove("authorization")
				h:headers():replace(":path", "/script")
				error("bad token " .. token .. " " .. path)
			end`)),
	}, h.HttpFilters...)
	route := func(prefix, fields string) *routev3.Route {
		return filtertest.ParseJSON(t, &routev3.Route{},
			fmt.Sprintf(`{"name": %q, "match": {"prefix": %[1]q}, "route": {"cluster": %q, %s}}`,
				prefix, httpClusterName, fields))
	}
	host := h.GetRouteConfig().GetVirtualHosts()[0]
	host.Routes = append([]*routev3.Route{
		route("/old", `"prefix_rewrite": "/rewritten"`),
		route("/retried", `"retry_policy": {"retry_on": "5xx"}`),
		route("/", `"timeout": "60s"`),
	}, host.Routes...)
}

// TestNoOutputRevealsCredentials sends denied, failed and retried requests that
// have a marker in every header, query value and path parameter, as do the
// policies. Each output must explain the requests without a marker.
func TestNoOutputRevealsCredentials(t *testing.T) {
	t.Parallel()
	accessLog := filepath.Join(t.TempDir(), "access.log")
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		useFiltersWithSecrets(t, h)
		h.AccessLog = []*accesslogv3.AccessLog{
			fileAccessLog(t, accessLog, "%DYNAMIC_METADATA(authz:reason)% %DYNAMIC_METADATA(failure:reason)% "+
				"%DYNAMIC_METADATA(failure:look_at)%\n"),
		}
		h.Tracing.RandomSampling = &typev3.Percent{Value: 100}
		h.Tracing.Provider = filtertest.ParseJSON(t, &tracev3.Tracing_Http{}, `{"name": "zipkin", "typed_config": {
			"@type": "type.googleapis.com/envoy.config.trace.v3.ZipkinConfig", "collector_cluster": "zipkin",
			"collector_endpoint": "/", "collector_endpoint_version": "HTTP_JSON"}}`)
	}))
	var log, spans, live testutil.Buffer
	m.logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	m.startSpanReasonCollector(&spans)
	m.startQuotingAuthorizer()
	m.startBackend(httpConnHandler(quotingApplication()))
	m.startWaypoint()
	adminURL := m.startAdmin()
	tap, err := http.Get(adminURL + "/tap")
	testutil.NoError(t, err)
	defer func() { _ = tap.Body.Close() }()
	go func() { _, _ = io.Copy(&live, tap.Body) }()

	cases := []struct {
		method, path, key string
		status            int
		reason            string
		tolerated         bool // access logs and spans have no reason for it
	}{
		{"GET", "/equal", "key", 403, "header x-origin-verify matches the rule's value", false},
		{"GET", "/different", "key", 403, "header x-origin-verify is different", false},
		{"GET", "/missing", "key", 403, "header x-absent is missing", false},
		{"GET", "/parameter", "key", 403, "/parameter;(redacted)", false},
		{"GET", "/allow", "old-key", 403, "header x-access-key is different", false},
		{"POST", "/csrf", "key", 403, "header origin is different", false},
		{"GET", "/failed", "key", 500, "status 500", false},
		{"GET", "/grpc", "key", 200, "no session for id=(redacted)", false},
		{"GET", "/retried", "key", 200, "status 502", true},
		{"GET", "/script", "key", 200, "bad token (redacted)", true},
		{"GET", "/old", "key", 404, "/rewritten", true},
		{"GET", "/authorizer", "key", 403, "no account for", false}, // last, so that the outage is reported
	}
	client := m.newHBONEClient("sleep").http2Client(httpServiceAddr)
	for _, c := range cases {
		r, err := http.NewRequestWithContext(t.Context(), c.method,
			"http://helloworld:5000"+c.path+";jsessionid=MARKER-session?code=MARKER-query&MARKER-flag", http.NoBody)
		testutil.NoError(t, err)
		r.Header = http.Header{
			"Authorization":   {"Bearer MARKER-token"},
			"Cookie":          {"id=MARKER-cookie"},
			"Origin":          {"https://MARKER.example"},
			"Referer":         {"https://example.com/?MARKER-referer"},
			"User-Agent":      {"MARKER-agent"},
			"X-Access-Key":    {"MARKER-" + c.key},
			"X-Origin-Verify": {"MARKER-sent"},
		}
		if c.path == "/grpc" {
			r.Header.Set("Content-Type", "application/grpc")
		}
		resp, err := client.Do(r)
		testutil.NoError(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if resp.StatusCode != c.status {
			t.Errorf("%s: status %d, want %d", c.path, resp.StatusCode, c.status)
		}
	}

	get := func(path string) func() string {
		return func() string {
			_, body := doRequest(t, http.DefaultClient, http.MethodGet, adminURL+path, "")
			return body
		}
	}
	outputs := map[string]func() string{
		"the process log": log.String,
		"the access log": func() string {
			b, _ := os.ReadFile(accessLog)
			return string(b)
		},
		"spans":   spans.String,
		"/recent": get("/recent"),
		"/top":    get("/top"),
		"/tap":    live.String,
	}
	for name, read := range outputs {
		for _, c := range cases {
			if c.tolerated && (name == "the access log" || name == "spans") {
				continue
			}
			testutil.Eventually(t, "the reason for "+c.path+" in "+name, func() error {
				if text := read(); !strings.Contains(text, c.reason) {
					return fmt.Errorf("no %q in\n%s", c.reason, text)
				}
				return nil
			})
		}
	}
	// The admin UI reads these too.
	for _, path := range []string{"/services", "/policies", "/census?format=json", "/history", "/stats/prometheus"} {
		outputs[path] = get(path)
	}
	for name, read := range outputs {
		for line := range strings.Lines(read()) {
			if strings.Contains(strings.ToUpper(line), secretMarker) {
				t.Errorf("%s has a marker: %s", name, line)
			}
		}
	}
}

// startSpanReasonCollector serves the cluster "zipkin", and writes the span tags
// that Envoy does not have to out.
func (m *fakeMeshEnvironment) startSpanReasonCollector(out io.Writer) {
	m.ads.Set(&clusterv3.Cluster{Name: "zipkin", LoadAssignment: newLoadAssignment("zipkin", "10.9.9.9", 9411)})
	m.startNonHBONEPod("10.9.9.9:9411", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var spans []struct{ Tags map[string]string }
		_ = json.NewDecoder(r.Body).Decode(&spans) // the test waits for the tags
		for _, s := range spans {
			for name, value := range s.Tags {
				if strings.HasPrefix(name, "authz.") || strings.HasPrefix(name, "failure.") {
					fmt.Fprintln(out, name, value)
				}
			}
		}
	}))
}

// startQuotingAuthorizer serves the cluster "authorizer".
func (m *fakeMeshEnvironment) startQuotingAuthorizer() {
	server := grpc.NewServer()
	authv3.RegisterAuthorizationServer(server, quotingAuthorizer{})
	m.startGRPCCluster("authorizer", "10.244.0.79", server)
}

// startAdmin serves the waypoint's admin port and returns its URL.
func (m *fakeMeshEnvironment) startAdmin() string {
	const anyPort = "127.0.0.1:0"
	a := admin.New(admin.DataSources{Proxy: m.server, LogLevel: new(slog.LevelVar)}, admin.Options{
		AdminAddr:      anyPort,
		StatusAddr:     anyPort,
		HealthAddr:     anyPort,
		PrometheusAddr: anyPort,
		Logger:         m.logger,
	})
	testutil.NoError(m.t, a.Listen())
	go func() { _ = a.Run(m.t.Context()) }()
	m.t.Cleanup(a.Close)
	return "http://" + a.AdminAddr().String()
}
