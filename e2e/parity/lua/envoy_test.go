//go:build envoy

package lua

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	// This import registers a protobuf type that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A scriptCase is a Lua script from testdata/scripts.yaml with the requests to
// run it on. The default request is GET /.
type scriptCase struct {
	Name     string   `json:"name"`
	Script   string   `json:"script"`
	Requests []string `json:"requests"`
}

func hostForCase(i int) string { return fmt.Sprintf("case-%d.example:8080", i) }

// configureCases adds a Lua filter to r, and a virtual host with the case's
// script for each case.
func configureCases(t *testing.T, r *testmesh.XDSResources, service string, cases []scriptCase) {
	r.Clusters = append(r.Clusters, sidebyside.StaticCluster("service", service, false),
		sidebyside.StaticCluster("closed", testutil.ClosedAddress(t), false))
	hcm := sidebyside.QuietHCM(r)
	// Allow every method.
	filters := slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
	})
	rc := hcm["route_config"].(jsonObject)
	pod := rc["virtual_hosts"].([]any)[0].(jsonObject)["routes"].([]any)[0].(jsonObject)["route"].(jsonObject)["cluster"]
	const lua = "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua"
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1, any(jsonObject{
		"name": "envoy.filters.http.lua", "typed_config": jsonObject{"@type": lua},
	}))
	var hosts []any
	for i, c := range cases {
		hosts = append(hosts,
			jsonObject{"name": hostForCase(i), "domains": []any{hostForCase(i)}, "metadata": jsonObject{
				"filter_metadata": jsonObject{"envoy.filters.http.lua": jsonObject{"team": "blue"}},
			}, "routes": []any{jsonObject{
				"name": "plain", "match": jsonObject{"prefix": "/"}, "route": jsonObject{"cluster": pod},
				"metadata": jsonObject{
					"filter_metadata": jsonObject{"envoy.filters.http.lua": jsonObject{"plan": "gold"}},
				},
				"typed_per_filter_config": jsonObject{
					"envoy.filters.http.lua": jsonObject{
						"@type": lua + "PerRoute", "source_code": jsonObject{"inline_string": c.Script},
					},
				},
			}}})
	}
	rc["virtual_hosts"] = hosts
}

// serveScriptHTTPCall is the handler for the HTTP calls that scripts make.
func serveScriptHTTPCall(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/deny":
		w.Header().Set("X-Why", "because")
		http.Error(w, "no", http.StatusForbidden)
	case "/slow":
		<-r.Context().Done()
	case "/json":
		_, _ = io.WriteString(w, `{"plan": "gold", "seats": 3}`)
	case "/echo":
		body, err := io.ReadAll(r.Body)
		if err == nil {
			_, _ = fmt.Fprintf(w, "%s %s %s %s", r.Method, r.Host, r.Header.Get("X-Sent"), body)
		}
	}
}

// loadLuaExpressionTestCases returns a case for each expression in the Lua
// filter's testdata/language.txt.
func loadLuaExpressionTestCases(t *testing.T) (cases []scriptCase) {
	t.Helper()
	read := func(name string) string {
		return testutil.ReadFile(t, "../../../waypoint/filters/lua/testdata/"+name)
	}
	frame := read("language.lua")
	for line := range strings.Lines(read("language.txt")) {
		if expression, _, ok := strings.Cut(line, "  =>  "); ok {
			cases = append(cases, scriptCase{
				Name:   expression,
				Script: strings.Replace(frame, "EXPRESSION", expression, 1),
			})
		}
	}
	return cases
}

func TestLuaFilterMatchesEnvoy(t *testing.T) {
	var cases []scriptCase
	sidebyside.ReadYAML(t, "testdata/scripts.yaml", &cases)
	cases = append(cases, loadLuaExpressionTestCases(t)...)
	lab := sidebyside.Start(t, sidebyside.Options{
		ServeTunnel: sidebyside.ServeEcho,
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			l := ut.Listen()
			// Returns when the listener closes.
			go func() { _ = http.Serve(l, http.HandlerFunc(serveScriptHTTPCall)) }()
			configureCases(t, r, l.Addr().String(), cases)
		},
	})
	got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
	lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
		clients := []*http.Client{
			s.Client().NewHTTPClient(sidebyside.ServiceAuthority, false),
			s.Client().NewHTTPClient(sidebyside.ServiceAuthority, true),
		}
		for _, c := range clients {
			c.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
		}
		for i, c := range cases {
			if len(c.Requests) == 0 {
				c.Requests = []string{"GET /"}
			}
			for _, request := range c.Requests {
				for v, client := range clients {
					got[s] = append(got[s], sidebyside.RequestOutcome{
						CaseName:       c.Name,
						Request:        fmt.Sprintf("HTTP/%d %s", v+1, request),
						ObservedValues: sidebyside.SendRequest(client, hostForCase(i), request),
					})
				}
			}
		}
	})
	lab.CompareOutcomes(t, got, nil, "testdata/differences.txt")
}
