//go:build envoy

package bodyfilters

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/brotli/compressor/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/gzip/compressor/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/zstd/compressor/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/api_key_auth/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/compressor/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/csrf/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_web/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/header_mutation/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ip_tagging/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/set_metadata/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A filterChainCase is a test case that consists of a list of HTTP filters and
// the requests to send through them.
type filterChainCase struct {
	Name    string       `json:"name"`
	Filters []jsonObject `json:"filters"` // typed_config of filter-0, filter-1 and so on
	// PerRouteConfigs holds per-route filter configurations, keyed by path
	// prefix and then by filter name.
	PerRouteConfigs map[string]jsonObject `json:"routes"`
	// BackendUsesHTTP2 makes the backend use HTTP/2.
	BackendUsesHTTP2 bool `json:"http2"`
	// Requests have the form "header=value ... METHOD /path body", where body
	// may contain Go escapes. The query string sets the status, size and
	// headers of the backend's response, and echo=1 makes the backend echo the
	// request. Query parameters that begin with "trailer-" set trailers.
	Requests []string `json:"requests"`
}

func (cc *filterChainCase) applyToResources(r *testmesh.XDSResources) {
	hcm := sidebyside.QuietHCM(r)
	isRBAC := func(f any) bool { return f.(jsonObject)["name"] == "envoy.filters.http.rbac" }
	filters := slices.DeleteFunc(hcm["http_filters"].([]any), isRBAC) // allow every method
	for i, c := range cc.Filters {
		filters = slices.Insert(filters, len(filters)-1,
			any(jsonObject{"name": fmt.Sprint("filter-", i), "typed_config": c}))
	}
	hcm["http_filters"] = filters
	host := hcm["route_config"].(jsonObject)["virtual_hosts"].([]any)[0].(jsonObject)
	baseRoute := host["routes"].([]any)[0].(jsonObject)
	directResponse := jsonObject{"status": 503, "body": jsonObject{"inline_string": strings.Repeat("no ", 30)}}
	routes := []any{jsonObject{"match": jsonObject{"prefix": "/direct"}, "direct_response": directResponse}}
	for _, path := range slices.Sorted(maps.Keys(cc.PerRouteConfigs)) {
		r := maps.Clone(baseRoute)
		r["name"] = path
		r["match"] = jsonObject{"prefix": path}
		r["typed_per_filter_config"] = cc.PerRouteConfigs[path]
		routes = append(routes, r)
	}
	host["routes"] = append(routes, baseRoute)
}

// ServeHTTP implements the backend. It builds the response from the request's
// query string.
func (cc *filterChainCase) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	body := bytes.Repeat([]byte("hello world "), 10_000)
	if n, err := strconv.Atoi(q.Get("size")); err == nil {
		body = body[:n]
	} else {
		body = body[:1000]
	}
	if q.Has("echo") {
		got, err := io.ReadAll(r.Body)
		if r.Header.Get("Content-Encoding") == "gzip" && err == nil {
			got = gunzip(got)
		}
		body = fmt.Appendf(nil, "%s %q %v", formatHeaders(r.Header), got, err)
	}
	if q.Has("frame") { // wrap the body in a gRPC frame
		body = append([]byte{0, 0, 0, byte(len(body) >> 8), byte(len(body))}, body...)
	}
	for name, values := range q {
		if trailer, ok := strings.CutPrefix(name, "trailer-"); ok {
			name = http.TrailerPrefix + trailer
		} else if slices.Contains([]string{"size", "echo", "frame", "status", "chunked"}, name) {
			continue
		}
		w.Header()[http.CanonicalHeaderKey(name)] = values
	}
	if !q.Has("chunked") {
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	}
	if status, err := strconv.Atoi(q.Get("status")); err == nil {
		w.WriteHeader(status)
	}
	_, _ = w.Write(body) // the client may have disconnected
}

func gunzip(b []byte) []byte {
	r, err := gzip.NewReader(bytes.NewReader(b))
	if err == nil {
		b, err = io.ReadAll(r)
	}
	if err != nil {
		return []byte("not gzip: " + err.Error())
	}
	return b
}

// ignoredHeaders lists the headers that are excluded from comparisons, because
// they are added regardless of the filters. e2e/parity/routing,
// e2e/parity/accesslog and e2e/parity/tracing cover them.
var ignoredHeaders = []string{"Date", "X-Request-Id", "X-Forwarded-Proto", "X-Envoy-Upstream-Service-Time",
	"X-Envoy-Attempt-Count", "User-Agent",
	"X-Envoy-Expected-Rq-Timeout-Ms", "Server"}

func formatHeaders(h http.Header) string {
	var lines []string
	for _, k := range slices.Sorted(maps.Keys(h)) {
		if !slices.Contains(ignoredHeaders, k) {
			lines = append(lines, k+"="+strings.Join(h[k], "|"))
		}
	}
	return strings.Join(lines, ";")
}

// serveBackend runs the backend's HTTP server on the tunnel c. It uses HTTP/2
// if cc.BackendUsesHTTP2 is set, and HTTP/1.1 otherwise.
func (cc *filterChainCase) serveBackend(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	if cc.BackendUsesHTTP2 {
		(&http2.Server{}).ServeConn(c.AsNetConn(), &http2.ServeConnOpts{Handler: cc})
		return
	}
	l := &singleConnListener{conn: c.AsNetConn(), connClosed: make(chan struct{})}
	// Returns when the connection closes.
	_ = (&http.Server{Handler: cc, ReadHeaderTimeout: time.Minute, ConnState: l.onConnState}).Serve(l)
}

// A singleConnListener is a net.Listener that accepts one existing connection.
type singleConnListener struct {
	conn       net.Conn
	connClosed chan struct{}
}

func (l *singleConnListener) Accept() (net.Conn, error) {
	if c := l.conn; c != nil {
		l.conn = nil
		return c, nil
	}
	<-l.connClosed
	return nil, net.ErrClosed
}

func (l *singleConnListener) onConnState(_ net.Conn, s http.ConnState) {
	if s == http.StateClosed {
		close(l.connClosed)
	}
}
func (l *singleConnListener) Close() error   { return nil }
func (l *singleConnListener) Addr() net.Addr { return &net.TCPAddr{} }

// sendRequest sends a request in the format of [filterChainCase.Requests] and
// returns the response's status, headers, trailers and body.
func sendRequest(client *http.Client, request string) (map[string]string, error) {
	method, path, body := http.MethodGet, "", ""
	header := http.Header{}
	for _, w := range strings.Fields(request) {
		name, value, ok := strings.Cut(w, "=")
		switch {
		case path != "":
			var err error
			if body, err = strconv.Unquote(`"` + w + `"`); err != nil {
				return nil, err
			}
		case w[0] == '/':
			path = w
		case ok:
			header.Add(name, value)
		default:
			method = w
		}
	}
	req, err := http.NewRequest(method, "http://a"+path,
		strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header = header
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	switch resp.Header.Get("Content-Encoding") {
	case "gzip":
		text = gunzip(text)
	case "br", "zstd": // the filter's unit tests decode these
		text = []byte("compressed")
	}
	return map[string]string{
		"status": strconv.Itoa(resp.StatusCode), "headers": formatHeaders(resp.Header),
		"trailers": formatHeaders(resp.Trailer), "body": string(text),
	}, err
}

func TestBodyFiltersMatchEnvoy(t *testing.T) {
	var groups []filterChainCase
	sidebyside.ReadYAML(t, "testdata/groups.yaml", &groups)
	for _, cc := range groups {
		t.Run(cc.Name, func(t *testing.T) {
			port := testmesh.HTTP
			if cc.BackendUsesHTTP2 {
				port = testmesh.HTTP2
			}
			lab := sidebyside.Start(t, sidebyside.Options{
				ServeTunnel:   cc.serveBackend,
				PortProtocol:  port,
				EditResources: func(_ *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) { cc.applyToResources(r) },
			})
			got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
			lab.ForEachSide(func(ut *sidebyside.ProxyUnderTest) {
				for v, client := range []*http.Client{
					ut.Client().NewHTTPClient(sidebyside.ServiceAuthority, false),
					ut.Client().NewHTTPClient(sidebyside.ServiceAuthority, true),
				} {
					for _, request := range cc.Requests {
						o, err := sendRequest(client, request)
						if err != nil {
							o = map[string]string{"error": "some"}
							t.Logf("%s: %s: %v", ut.Name, request, err)
						}
						got[ut] = append(got[ut], sidebyside.RequestOutcome{
							CaseName:       cc.Name,
							Request:        fmt.Sprintf("HTTP/%d %s", v+1, request),
							ObservedValues: o,
						})
					}
				}
			})
			lab.CompareOutcomes(t, got, []string{
				".compressor.", "csrf.", "api_key_auth.", "set_metadata.", "json_to_metadata.", "ip_tagging.",
			}, "testdata/differences-"+cc.Name+".txt")
		})
	}
}
