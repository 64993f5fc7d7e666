//go:build envoy

package extauthz

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A filterCase is an entry of testdata/cases.yaml. It has a filter, which is
// enabled only on the case's routes, and the requests to send to those routes.
type filterCase struct {
	Name         string     `json:"name"`
	FilterConfig jsonObject `json:"filter"`
	// Route and Host are the filter's configurations for the route and the
	// virtual host.
	Route, Host jsonObject
	// Requests have the form "header=value ... METHOD /path body", where the
	// method and body are optional. The last path segment selects the service's
	// response. A body such as "1000bytes" is replaced with that many bytes.
	// Each request is sent over HTTP/1.1 and HTTP/2.
	Requests []string `json:"requests"`
}

type caseFile struct {
	// GRPCResponses and HTTP hold the authorization service's responses, keyed
	// by name.
	GRPCResponses map[string]jsonObject        `json:"grpc"`
	HTTPResponses map[string]httpCheckResponse `json:"http"`
	Cases         []filterCase                 `json:"cases"`
}

const extAuthzTypeURL = "type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz"

func filterName(i int) string  { return fmt.Sprintf("authz-%d", i) }
func hostForCase(i int) string { return fmt.Sprintf("case-%d:8080", i) }

// shadowRBACFilter is an RBAC filter like the one that istiod puts before
// ext_authz. Its shadow rules match requests that have an x-mark header.
var shadowRBACFilter = jsonObject{"name": "envoy.filters.http.rbac", "typed_config": jsonObject{
	"@type":                    "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
	"shadow_rules_stat_prefix": "istio_ext_authz_",
	"shadow_rules": jsonObject{"action": "DENY",
		"policies": jsonObject{"istio-ext-authz-opa-ns[shop]-policy[ask]-rule[0]": jsonObject{
			"permissions": []any{jsonObject{"header": jsonObject{"name": "x-mark", "present_match": true}}},
			"principals":  []any{jsonObject{"any": true}}}}}}}

// addXDSResourcesForTestCases adds the clusters of the authorization services
// to r, and a filter and a virtual host for each case.
func addXDSResourcesForTestCases(
	t *testing.T, r *testmesh.XDSResources, overGRPC, overHTTP string, cases []filterCase,
) {
	r.Clusters = append(r.Clusters, sidebyside.StaticCluster("authz", overGRPC, true),
		sidebyside.StaticCluster("authz-http", overHTTP, false),
		sidebyside.StaticCluster("closed", testutil.ClosedAddress(t), true))
	hcm := sidebyside.QuietHCM(r)
	// Allow every method.
	filters := slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
	})
	added := []any{shadowRBACFilter}
	rc := hcm["route_config"].(jsonObject)
	pod := rc["virtual_hosts"].([]any)[0].(jsonObject)["routes"].([]any)[0].(jsonObject)["route"].(jsonObject)["cluster"]
	var hosts []any
	for i, c := range cases {
		added = append(added, jsonObject{
			"name": filterName(i),
			"typed_config": mergeObjects(jsonObject{"@type": extAuthzTypeURL, "transport_api_version": "V3"},
				c.FilterConfig),
		})
		perRoute, perHost := jsonObject{}, jsonObject{}
		for k := range cases {
			if k != i {
				perRoute[filterName(k)] = jsonObject{"@type": extAuthzTypeURL + "PerRoute", "disabled": true}
			}
		}
		if c.Route != nil {
			perRoute[filterName(i)] = mergeObjects(jsonObject{"@type": extAuthzTypeURL + "PerRoute"}, c.Route)
		}
		if c.Host != nil {
			perHost[filterName(i)] = mergeObjects(jsonObject{"@type": extAuthzTypeURL + "PerRoute"}, c.Host)
		}
		route := func(name string, match jsonObject) jsonObject {
			return jsonObject{"name": name, "match": match, "route": jsonObject{"cluster": pod},
				"typed_per_filter_config": perRoute,
				"request_headers_to_add": []any{jsonObject{"header": jsonObject{"key": "x-route", "value": name}},
					jsonObject{
						"header": jsonObject{
							"key": "x-shadow", "value": "%FILTER_STATE(" + filterName(i) + ".shadow:PLAIN)%",
						},
					}},
				"metadata": jsonObject{"filter_metadata": jsonObject{"plans": jsonObject{"plan": "gold"}}}}
		}
		hosts = append(hosts,
			jsonObject{"name": c.Name, "domains": []any{hostForCase(i)}, "typed_per_filter_config": perHost,
				"routes": []any{
					route("special", jsonObject{
						"prefix": "/", "headers": []any{jsonObject{"name": "x-special", "present_match": true}},
					}), route("plain", jsonObject{"prefix": "/"})}})
	}
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1, added...)
	rc["virtual_hosts"] = hosts
}

func mergeObjects(a, b jsonObject) jsonObject {
	maps.Copy(a, b)
	return a
}

// ignoredHeaders lists the headers that are excluded from comparisons, because
// they are added regardless of external authorization. e2e/parity/accesslog and
// e2e/parity/tracing cover them.
var ignoredHeaders = []string{
	"X-Request-Id", "X-Forwarded-Proto", "X-Envoy-Upstream-Service-Time", "Traceparent", "Tracestate",
	"X-Envoy-Attempt-Count", "User-Agent",
}

func formatHeaders(h http.Header) string {
	var lines []string
	for _, k := range slices.Sorted(maps.Keys(h)) {
		zeroLength := k == "Content-Length" && h.Get(k) == "0" // Envoy omits it in HTTP/2
		if (k == "Date" && len(h[k]) == 1 && h.Get(k) != "now") || zeroLength || slices.Contains(ignoredHeaders, k) {
			continue
		}
		lines = append(lines, k+"="+strings.Join(h[k], "|"))
	}
	return strings.Join(lines, ";")
}

// serveEcho is a pod application that responds with a description of each
// request that it receives.
func serveEcho(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	c.ServeHTTP1(func(r *http.Request) bool {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return false
		}
		text := r.Method + " " + r.URL.RequestURI() + " " + formatHeaders(r.Header) + " " + string(body)
		_, err = fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nx-pod: 1\r\ncontent-length: %d\r\n\r\n%s", len(text), text)
		return err == nil
	})
}

// sendRequest sends a request in the format of [filterCase.Requests] and
// returns the response's status, headers and body. The id identifies the
// request to the authorization service.
func sendRequest(client *http.Client, host, request, id string) (map[string]string, error) {
	method, path, body := http.MethodGet, "", ""
	header := http.Header{}
	for _, w := range strings.Fields(request) {
		name, value, ok := strings.Cut(w, "=")
		switch {
		case path != "":
			body = w
		case w[0] == '/':
			path = w
		case ok:
			header.Add(name, value)
		default:
			method = w
		}
	}
	separator := "?"
	if strings.Contains(path, "?") {
		separator = "&"
	}
	var reader io.Reader
	if n, err := strconv.Atoi(strings.TrimSuffix(body, "bytes")); err == nil && strings.HasSuffix(body, "bytes") {
		body = strings.Repeat("0123456789", n/10)
	}
	if body != "" {
		reader = strings.NewReader(body)
	}
	req, err := http.NewRequest(method, "http://"+host+path+separator+"id="+id,
		reader)
	if err != nil {
		return nil, err
	}
	req.Header = header
	header.Set("X-Request-Id", id)
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	return map[string]string{
		"status": fmt.Sprint(resp.StatusCode), "body": strings.ReplaceAll(string(text), id, "ID"),
		"headers": formatHeaders(resp.Header),
	}, err
}

func TestExtAuthzMatchesEnvoy(t *testing.T) {
	var f caseFile
	sidebyside.ReadYAML(t, "testdata/cases.yaml", &f)
	for _, c := range f.Cases {
		extendExtAuthzTimeouts(c.FilterConfig)
	}
	services := map[string]*authzServer{}
	lab := sidebyside.Start(t, sidebyside.Options{
		ServeTunnel: serveEcho,
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			if services[ut.Name] == nil {
				services[ut.Name] = &authzServer{
					grpcResponses:     f.GRPCResponses,
					httpResponses:     f.HTTPResponses,
					checkRequestsByID: map[string]string{},
				}
			}
			server := grpc.NewServer()
			service := services[ut.Name]
			servicev3.RegisterAuthorizationServer(server, service)
			l, l2 := ut.Listen(), ut.Listen()
			t.Cleanup(server.Stop)
			go func() { _ = server.Serve(l) }()         // returns when Stop is called
			go func() { _ = http.Serve(l2, service) }() // returns when the listener closes
			addXDSResourcesForTestCases(t, r, l.Addr().String(), l2.Addr().String(), f.Cases)
		},
	})
	var outcomes [2][2][]sidebyside.RequestOutcome // indexed by side and HTTP version
	// Run concurrently, so that the waits for a hanging service overlap.
	var all sync.WaitGroup
	sides := []*sidebyside.ProxyUnderTest{lab.Envoy, lab.Waypoint}
	for i, s := range sides {
		for v := range 2 {
			client := s.Client().NewHTTPClient(sidebyside.ServiceAuthority, v == 1)
			all.Go(func() {
				outcomes[i][v] = sendAllRequests(t, client, v, f.Cases, services[s.Name], s == lab.Waypoint)
			})
		}
	}
	all.Wait()
	got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
	for i, s := range sides {
		got[s] = slices.Concat(outcomes[i][:]...)
	}
	lab.CompareOutcomes(t, got, []string{".ext_authz."}, "testdata/differences.txt")
}

// sendAllRequests sends the requests of all cases with client and returns their
// outcomes. v is 0 for HTTP/1.1 and 1 for HTTP/2.
func sendAllRequests(
	t *testing.T, client *http.Client, v int, cases []filterCase, authz *authzServer, isWaypoint bool,
) (got []sidebyside.RequestOutcome) {
	for i, c := range cases {
		for k, request := range c.Requests {
			id := fmt.Sprintf("id-%d-%d-%d", i, k, v)
			o, err := sendRequest(client, hostForCase(i), request, id)
			if err != nil {
				t.Errorf("%s: request %s failed (waypoint = %t): %v", c.Name, request, isWaypoint, err)
				o = map[string]string{}
			}
			if o["asked"] = authz.receivedRequests()[id]; isWaypoint {
				o["asked"] = stripPrincipals(o["asked"])
			}
			got = append(got, sidebyside.RequestOutcome{
				CaseName:       c.Name,
				Request:        fmt.Sprintf("HTTP/%d %s", v+1, request),
				ObservedValues: o,
			})
		}
	}
	return got
}

// extendExtAuthzTimeouts lengthens the timeouts in the ext_authz configuration
// o. The original values are meant for in-process tests and are too short for a
// separate proxy process on a busy machine.
func extendExtAuthzTimeouts(o jsonObject) {
	for name, v := range o {
		if inner, ok := v.(jsonObject); ok {
			extendExtAuthzTimeouts(inner)
		} else if name == "timeout" && v == "0.3s" {
			o[name] = "2s"
		}
	}
}

// stripPrincipals removes the principals from an ext_authz check request that
// gowaypoint sent, so that it can be compared with Envoy's. Envoy does not know
// the principals of a request that arrives inside a tunnel.
func stripPrincipals(checkRequest string) string {
	for _, account := range []string{"client", "waypoint"} {
		checkRequest = strings.Replace(checkRequest,
			`,"principal":"spiffe://cluster.local/ns/default/sa/`+account+`"`, "", 1)
	}
	return checkRequest
}
