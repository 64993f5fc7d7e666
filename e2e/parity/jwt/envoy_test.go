//go:build envoy

package jwt

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A filterCase is one JWT authentication test case from testdata/cases.yaml. It
// holds a JWT filter configuration and the requests to send.
//
// Each case gets three dedicated routes, and its filter is enabled only on
// those:
//   - "forged" matches a header that should only be set from a token's claims.
//   - "admin" matches requests whose token has the admin role.
//   - "plain" matches all other requests.
type filterCase struct {
	Name         string     `json:"name"`
	FilterConfig jsonObject `json:"filter"`
	// PerRouteConfig is the filter's per-route configuration.
	PerRouteConfig jsonObject `json:"route"`
	// Requests have the form "METHOD /path | header: value | ...", where
	// ${NAME} is replaced with the named token. Each request is sent twice over
	// HTTP/1.1 and twice over HTTP/2, to also cover tokens that the proxy has
	// already seen.
	Requests []string `json:"requests"`
}

type caseFile struct {
	Tokens map[string]tokenSpec `json:"tokens"`
	Cases  []filterCase         `json:"cases"`
}

const jwtAuthnTypePrefix = "type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3."

func filterName(i int) string  { return fmt.Sprintf("jwt-%d", i) }
func hostForCase(i int) string { return fmt.Sprintf("case-%d:8080", i) }

// configureCases adds the JWKS server's cluster and an access log to r, and a
// filter and a virtual host for each case.
func configureCases(t *testing.T, r *testmesh.XDSResources, jwksAddr, log string, cases []filterCase) {
	r.Clusters = append(r.Clusters, sidebyside.StaticCluster("keys", jwksAddr, false),
		sidebyside.StaticCluster("closed", testutil.ClosedAddress(t), false))
	hcm := sidebyside.QuietHCM(r)
	hcm["access_log"] = []any{jsonObject{"name": "log", "typed_config": jsonObject{
		"@type": "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog", "path": log,
		"log_format": jsonObject{
			"text_format_source": jsonObject{
				"inline_string": "%REQ(X-REQUEST-ID)%\t%RESPONSE_CODE_DETAILS%\t%RESPONSE_FLAGS%\t%DYNAMIC_METADATA(envoy.filters.http.jwt_authn)%\n",
			},
		},
	}}}
	// Allow every method.
	filters := slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
	})
	rc := hcm["route_config"].(jsonObject)
	pod := rc["virtual_hosts"].([]any)[0].(jsonObject)["routes"].([]any)[0].(jsonObject)["route"].(jsonObject)["cluster"]
	var added, hosts []any
	for i, c := range cases {
		config := jsonObject{"@type": jwtAuthnTypePrefix + "JwtAuthentication"}
		maps.Copy(config, c.FilterConfig)
		added = append(added, jsonObject{"name": filterName(i), "typed_config": config})
		perRoute := jsonObject{}
		for k := range cases {
			if k != i {
				perRoute[filterName(k)] = jsonObject{"@type": jwtAuthnTypePrefix + "PerRouteConfig", "disabled": true}
			}
		}
		if c.PerRouteConfig != nil {
			routeConfig := jsonObject{"@type": jwtAuthnTypePrefix + "PerRouteConfig"}
			maps.Copy(routeConfig, c.PerRouteConfig)
			perRoute[filterName(i)] = routeConfig
		}
		route := func(name string, match jsonObject) jsonObject {
			return jsonObject{"name": name, "match": match, "route": jsonObject{"cluster": pod},
				"typed_per_filter_config": perRoute,
				"request_headers_to_add":  []any{jsonObject{"header": jsonObject{"key": "x-route", "value": name}}}}
		}
		admin := jsonObject{"filter": "envoy.filters.http.jwt_authn",
			"path":  []any{jsonObject{"key": "payload"}, jsonObject{"key": "role"}},
			"value": jsonObject{"string_match": jsonObject{"exact": "admin"}}}
		hosts = append(hosts, jsonObject{"name": c.Name, "domains": []any{hostForCase(i)}, "routes": []any{
			route("forged", jsonObject{
				"prefix":  "/",
				"headers": []any{jsonObject{"name": "x-sub", "string_match": jsonObject{"exact": "forged"}}},
			}),
			route("admin", jsonObject{"prefix": "/", "dynamic_metadata": []any{admin}}),
			route("plain", jsonObject{"prefix": "/"})}})
	}
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1, added...)
	rc["virtual_hosts"] = hosts
}

// ignoredHeaders lists the headers that are excluded from comparisons, because
// they are added regardless of the token. e2e/parity/accesslog and
// e2e/parity/tracing cover them.
var ignoredHeaders = []string{"X-Request-Id", "X-Forwarded-Proto", "X-Envoy-Upstream-Service-Time", "Traceparent",
	"Tracestate", "X-Envoy-Attempt-Count", "User-Agent", "Date",
	"X-B3-Traceid", "X-B3-Spanid", "X-B3-Sampled", "X-Envoy-Expected-Rq-Timeout-Ms"}

func formatHeaders(h http.Header) string {
	var lines []string
	for _, k := range slices.Sorted(maps.Keys(h)) {
		zeroLength := k == "Content-Length" && h.Get(k) == "0" // Envoy omits it in HTTP/2
		if !zeroLength && !slices.Contains(ignoredHeaders, k) {
			lines = append(lines, k+"="+strings.Join(h[k], "|"))
		}
	}
	return strings.Join(lines, ";")
}

// serveEcho is a pod application that responds with a description of each
// request that it receives.
func serveEcho(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	c.ServeHTTP1(func(r *http.Request) bool {
		text := r.Method + " " + r.URL.RequestURI() + " " + formatHeaders(r.Header)
		_, err := fmt.Fprintf(c, "HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s", len(text), text)
		return err == nil
	})
}

// sendRequest sends a request in the format of [filterCase.Requests], tagged
// with id, and returns the response's status, headers and body.
func sendRequest(client *http.Client, host, request, id string) (map[string]string, error) {
	parts := strings.Split(request, " | ")
	method, path, _ := strings.Cut(parts[0], " ")
	r, err := http.NewRequest(method, "http://"+host+path, nil)
	if err != nil {
		return nil, err
	}
	for _, line := range parts[1:] {
		name, value, _ := strings.Cut(line, ": ")
		r.Header.Add(name, value)
	}
	r.Header.Set("X-Request-Id", id)
	resp, err := client.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	for name, value := range resp.Trailer {
		resp.Header["Trailer-"+name] = value
	}
	return map[string]string{
		"status": fmt.Sprint(resp.StatusCode), "body": string(body), "headers": formatHeaders(resp.Header),
	}, err
}

// addAccessLogValues reads the access log at path and adds each request's
// response code details, response flags and metadata to outcomes. It waits for
// the log to be complete, because Envoy flushes it only every ten seconds.
func addAccessLogValues(t *testing.T, path string, outcomes map[string]sidebyside.RequestOutcome) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		text, err := os.ReadFile(path)
		if err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		if len(lines) < len(outcomes) && time.Now().Before(end) {
			continue
		}
		for _, line := range lines {
			f := strings.Split(line, "\t")
			if len(f) != 4 || outcomes[f[0]].ObservedValues == nil {
				t.Fatalf("log line = %q, want four fields and a known request ID", line)
			}
			v := outcomes[f[0]].ObservedValues
			v["details"] = f[1]
			v["flags"] = f[2]
			v["metadata"] = f[3]
			var m any
			if json.Unmarshal([]byte(f[3]), &m) == nil {
				sorted, err := json.Marshal(m)
				testutil.NoError(t, err)
				v["metadata"] = string(sorted)
			}
		}
		return
	}
}

func TestJWTAuthenticationMatchesEnvoy(t *testing.T) {
	var f caseFile
	sidebyside.ReadYAML(t, "testdata/cases.yaml", &f)
	issuer, tokens := newIssuer(t), map[string]string{}
	for name, k := range f.Tokens {
		tokens[name] = issuer.issue(t, k)
	}
	for i := range f.Cases {
		issuer.expandNestedPlaceholders(t, f.Cases[i].FilterConfig)
	}
	servers := map[string]*jwksServer{}
	logOf := func(ut *sidebyside.ProxyUnderTest) string { return filepath.Join(ut.TempDir, "access.log") }
	lab := sidebyside.Start(t, sidebyside.Options{
		ServeTunnel: serveEcho,
		EditResources: func(s *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			if servers[s.Name] == nil {
				servers[s.Name] = &jwksServer{
					validJWKS:          issuer.jwks(t, "RS256 ES256"),
					firstRequestByPath: map[string]string{},
				}
			}
			l, server := s.Listen(), servers[s.Name]
			go func() { _ = http.Serve(l, server) }() // returns when the listener closes
			configureCases(t, r, l.Addr().String(), logOf(s), f.Cases)
		},
	})
	got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
	lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
		clients := []*http.Client{
			s.Client().NewHTTPClient(sidebyside.ServiceAuthority, false),
			s.Client().NewHTTPClient(sidebyside.ServiceAuthority, true),
		}
		byID := map[string]sidebyside.RequestOutcome{}
		for i, c := range f.Cases {
			for k, request := range c.Requests {
				for v := range 4 {
					id := fmt.Sprintf("id-%d-%d-%d", i, k, v)
					values, err := sendRequest(clients[v%2], hostForCase(i),
						issuer.expandPlaceholders(t, request, tokens), id)
					if err != nil {
						t.Fatalf("%s: %s: request %s failed: %v", s.Name, c.Name, request, err)
					}
					o := sidebyside.RequestOutcome{
						CaseName:       c.Name,
						Request:        fmt.Sprintf("HTTP/%d %s", v%2+1, request),
						ObservedValues: values,
					}
					byID[id] = o
					got[s] = append(got[s], o)
				}
			}
		}
		addAccessLogValues(t, logOf(s), byID)
		server := servers[s.Name]
		server.mu.Lock()
		defer server.mu.Unlock()
		got[s] = append(got[s], sidebyside.RequestOutcome{
			CaseName:       "keys",
			Request:        "requests to JWKS servers",
			ObservedValues: server.firstRequestByPath,
		})
	})
	lab.CompareOutcomes(t, got, []string{"jwt_authn.allowed", "jwt_authn.denied", "jwt_authn.cors"},
		"testdata/differences.txt")
}
