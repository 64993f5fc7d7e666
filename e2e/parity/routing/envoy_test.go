//go:build envoy

package routing

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	// The control plane needs this type.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A routingScenario is an entry of testdata/cases.yaml. It configures one HTTP
// connection manager and lists the cases to run against it.
type routingScenario struct {
	Name string `json:"name"`
	// Manager and Routes hold fields to set on the connection manager and on
	// its route configuration.
	Manager, Routes jsonObject
	// DeniedPaths lists the paths that an authorization policy denies.
	DeniedPaths []string `json:"deny"`
	// Each case has a route match and requests of the form "header=value ...
	// /path". An underscore in a header value represents a space.
	Cases []struct {
		Name     string     `json:"name"`
		Match    jsonObject `json:"match"`
		Rewrite  string     `json:"rewrite"` // prefix_rewrite
		Requests []string   `json:"requests"`
	} `json:"cases"`
}

func hostForCase(i int) string { return fmt.Sprintf("case-%d:8080", i) }

func (s *routingScenario) applyToResources(r *testmesh.XDSResources) {
	hcm := sidebyside.QuietHCM(r)
	maps.Copy(hcm, s.Manager)
	rc := hcm["route_config"].(jsonObject)
	maps.Copy(rc, s.Routes)
	pod := rc["virtual_hosts"].([]any)[0].(jsonObject)["routes"].([]any)[0].(jsonObject)["route"].(jsonObject)["cluster"]
	var hosts []any
	for i, c := range s.Cases {
		route := func(name string, match jsonObject, rewrite string) jsonObject {
			action := jsonObject{"cluster": pod}
			if rewrite != "" {
				action["prefix_rewrite"] = rewrite
			}
			return jsonObject{"name": name, "match": match, "route": action, "request_headers_to_add": []any{
				jsonObject{"header": jsonObject{"key": "x-route", "value": name}},
				jsonObject{
					"header": jsonObject{"key": "x-client", "value": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"},
				}}}
		}
		hosts = append(hosts, jsonObject{"name": c.Name, "domains": []any{hostForCase(i)}, "routes": []any{
			route("wanted", c.Match, c.Rewrite), route("other", jsonObject{"prefix": "/"}, "")}})
	}
	rc["virtual_hosts"] = hosts
	if len(s.DeniedPaths) == 0 {
		return
	}
	var paths []any
	for _, p := range s.DeniedPaths {
		paths = append(paths, jsonObject{"url_path": jsonObject{"path": jsonObject{"exact": p}}})
	}
	filters := hcm["http_filters"].([]any)
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1,
		any(jsonObject{"name": "deny", "typed_config": jsonObject{
			"@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
			"rules": jsonObject{
				"action": "DENY",
				"policies": jsonObject{
					"paths": jsonObject{"permissions": paths, "principals": []any{jsonObject{"any": true}}},
				},
			}}}))
}

// comparedHeaders lists the request headers that are compared at the backend.
var comparedHeaders = []string{
	"X-Route", "X-Client", "X-Forwarded-For", "X-Forwarded-Proto", "X-Envoy-External-Address", "X-Envoy-Original-Path",
	"X-Envoy-Internal",
}

// serveEcho is a pod application that responds with each request's path and
// [comparedHeaders].
func serveEcho(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	c.ServeHTTP1(func(r *http.Request) bool {
		text := r.URL.RequestURI()
		for _, name := range comparedHeaders {
			if v, ok := r.Header[name]; ok {
				text += "\n" + name + ": " + strings.Join(v, "|")
			}
		}
		text += fmt.Sprintf("\nown id: %v", r.Header.Get("X-Request-Id") != "mine")
		_, err := fmt.Fprintf(c, "HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s", len(text), text)
		return err == nil
	})
}

func sendRequest(client *http.Client, host, request string) (map[string]string, error) {
	words := strings.Fields(request)
	req, err := http.NewRequest(http.MethodGet, "http://"+host, nil)
	if err != nil {
		return nil, err
	}
	req.URL.Opaque = "//" + host + words[len(words)-1]
	req.Header.Set("X-Request-Id", "mine")
	for _, w := range words[:len(words)-1] {
		name, value, _ := strings.Cut(w, "=")
		req.Header.Add(name, strings.ReplaceAll(value, "_", " "))
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	return map[string]string{"status": fmt.Sprint(resp.StatusCode), "body": string(text)}, err
}

func TestRoutingMatchesEnvoy(t *testing.T) {
	var settings []routingScenario
	sidebyside.ReadYAML(t, "testdata/cases.yaml", &settings)
	for _, s := range settings {
		t.Run(s.Name, func(t *testing.T) {
			lab := sidebyside.Start(t, sidebyside.Options{
				ServeTunnel:   serveEcho,
				EditResources: func(_ *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) { s.applyToResources(r) },
			})
			got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
			lab.ForEachSide(func(side *sidebyside.ProxyUnderTest) {
				clients := []*http.Client{
					side.Client().NewHTTPClient(sidebyside.ServiceAuthority, false),
					side.Client().NewHTTPClient(sidebyside.ServiceAuthority, true),
				}
				for k, c := range s.Cases {
					for _, request := range c.Requests {
						for v, client := range clients {
							o, err := sendRequest(client, hostForCase(k), request)
							if err != nil {
								t.Fatalf("%s: %s: request %s failed: %v", side.Name, c.Name, request, err)
							}
							got[side] = append(got[side], sidebyside.RequestOutcome{
								CaseName:       c.Name,
								Request:        fmt.Sprintf("HTTP/%d %s", v+1, request),
								ObservedValues: o,
							})
						}
					}
				}
			})
			lab.CompareOutcomes(t, got, nil, "testdata/"+s.Name+"-differences.txt")
		})
	}
}
