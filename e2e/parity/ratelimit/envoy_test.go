//go:build envoy

package ratelimit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/local_ratelimit/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ratelimit/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A rateLimitCase is an entry of testdata/cases.yaml. It has a route and the
// requests to send to it.
type rateLimitCase struct {
	Name string `json:"name"`
	// Route is merged into the route's action, and Host into its virtual host.
	Route, Host jsonObject
	// Local and Global are the per-route configurations of the local and global
	// rate limit filters.
	Local, Global jsonObject
	// Each request is a path on the case's host, optionally preceded by
	// headers, as in "x-user=joe /a?b".
	Requests []string `json:"requests"`
}

// A caseFile is the contents of testdata/cases.yaml.
type caseFile struct {
	// ResponsesByDomain holds the rate limit service's response for each
	// domain.
	ResponsesByDomain map[string]jsonObject `json:"answers"`
	Cases             []rateLimitCase       `json:"cases"`
}

// A rateLimitServer is a fake global rate limit service for one of the two
// compared proxies. It records the requests that it receives.
type rateLimitServer struct {
	servicev3.UnimplementedRateLimitServiceServer
	responses map[string]jsonObject
	mu        sync.Mutex
	// requestsByID is keyed by request ID, which is the last entry of the last
	// descriptor.
	requestsByID map[string]string
}

func (s *rateLimitServer) ShouldRateLimit(
	_ context.Context, q *servicev3.RateLimitRequest,
) (*servicev3.RateLimitResponse, error) {
	d := q.GetDescriptors()
	last := d[len(d)-1].GetEntries()
	id := last[len(last)-1].GetValue()
	text, err := protojson.Marshal(q)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	// Protojson inserts random spaces.
	s.requestsByID[id] = strings.Join(strings.Fields(strings.ReplaceAll(string(text), id, "ID")), "")
	s.mu.Unlock()
	response, ok := s.responses[q.GetDomain()]
	if !ok {
		return nil, errors.New("there is no such domain")
	}
	a := &servicev3.RateLimitResponse{}
	return a, sidebyside.ToProto(response, a)
}

// receivedRequests returns the requests that the service has received so far,
// keyed by request ID.
func (s *rateLimitServer) receivedRequests() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.requestsByID)
}

const (
	localRateLimitFilterName, globalRateLimitFilterName = "envoy.filters.http.local_ratelimit",
		"envoy.filters.http.ratelimit"
	localRateLimitTypeURL, globalRateLimitTypeURL = "type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit",
		"type.googleapis.com/envoy.extensions.filters.http.ratelimit.v3.RateLimit"
	// requestIDHeader carries the ID that identifies a request to the rate
	// limit service. Each case has a limit whose last action reads this header.
	requestIDHeader = "x-id"
)

// configureCases adds the two rate limit filters to r, and a virtual host with
// one route for each case.
func configureCases(r *testmesh.XDSResources, service string, cases []rateLimitCase) {
	r.Clusters = append(r.Clusters, sidebyside.StaticCluster("limits", service, true))
	hcm := sidebyside.QuietHCM(r)
	filters := hcm["http_filters"].([]any)
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1,
		any(jsonObject{
			"name":         localRateLimitFilterName,
			"typed_config": jsonObject{"@type": localRateLimitTypeURL, "stat_prefix": "local"},
		}),
		any(jsonObject{"name": globalRateLimitFilterName,
			"typed_config": jsonObject{"@type": globalRateLimitTypeURL, "domain": "ok", "timeout": "10s",
				"failure_mode_deny": true,
				"rate_limit_service": jsonObject{
					"transport_api_version": "V3",
					"grpc_service": jsonObject{
						"envoy_grpc": jsonObject{"cluster_name": "limits", "authority": "limits"},
					},
				}}}))
	rc := hcm["route_config"].(jsonObject)
	first := rc["virtual_hosts"].([]any)[0].(jsonObject)
	pod := first["routes"].([]any)[0].(jsonObject)["route"].(jsonObject)["cluster"]
	var hosts []any
	for i, c := range cases {
		action := jsonObject{"cluster": pod}
		maps.Copy(action, c.Route)
		route := jsonObject{
			"name": c.Name, "match": jsonObject{"prefix": "/"}, "route": action,
			"metadata": jsonObject{"filter_metadata": jsonObject{"plans": jsonObject{"plan": "gold"}}},
		}
		perRoute := jsonObject{}
		if c.Local != nil {
			perRoute[localRateLimitFilterName] = mergeObjects(jsonObject{
				"@type": localRateLimitTypeURL, "stat_prefix": fmt.Sprintf("case-%d", i),
			}, c.Local)
		}
		if c.Global != nil {
			perRoute[globalRateLimitFilterName] = mergeObjects(jsonObject{"@type": globalRateLimitTypeURL + "PerRoute"},
				c.Global)
		}
		if len(perRoute) > 0 {
			route["typed_per_filter_config"] = perRoute
		}
		hosts = append(hosts,
			mergeObjects(jsonObject{"name": c.Name, "domains": []any{hostForCase(i)}, "routes": []any{route}}, c.Host))
	}
	rc["virtual_hosts"] = hosts
}

func mergeObjects(a, b jsonObject) jsonObject {
	maps.Copy(a, b)
	return a
}

func hostForCase(i int) string { return fmt.Sprintf("case-%d:8080", i) }

// echoRateLimitRequestHeaders is a pod application that responds with the
// request headers that the rate limit filters added.
func echoRateLimitRequestHeaders(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	c.ServeHTTP1(func(r *http.Request) bool {
		body := ""
		for _, name := range []string{"X-Limited", "X-Plan"} {
			if v := r.Header.Get(name); v != "" {
				body += name + "=" + v + ";"
			}
		}
		_, err := fmt.Fprintf(c, "HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s", len(body), body)
		return err == nil
	})
}

// comparedHeaders lists the response headers that are compared.
var comparedHeaders = []string{"X-Ratelimit-Limit", "X-Ratelimit-Remaining", "X-Ratelimit-Reset", "X-Envoy-Ratelimited",
	"Retry-After", "Content-Type",
	"Grpc-Status", "Grpc-Message", "X-Added", "X-Service"}

// sendRequest sends a request in the format of [rateLimitCase.Requests], tagged
// with id, and returns the response's status, body and [comparedHeaders].
func sendRequest(client *http.Client, host, request, id string) (map[string]string, error) {
	words := strings.Fields(request)
	req, err := http.NewRequest(http.MethodGet, "http://"+host+words[len(words)-1],
		nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set(requestIDHeader, id)
	for _, w := range words[:len(words)-1] {
		name, value, _ := strings.Cut(w, "=")
		req.Header.Add(name, value)
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	out := map[string]string{"status": fmt.Sprint(resp.StatusCode), "body": string(body)}
	for _, name := range comparedHeaders {
		out[strings.ToLower(name)] = strings.Join(resp.Header.Values(name), "|")
	}
	return out, err
}

func TestRateLimitingMatchesEnvoy(t *testing.T) {
	var f caseFile
	sidebyside.ReadYAML(t, "testdata/cases.yaml", &f)
	services := map[string]*rateLimitServer{}
	lab := sidebyside.Start(t, sidebyside.Options{
		ServeTunnel:   echoRateLimitRequestHeaders,
		AllowedMethod: "GET",
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			if services[ut.Name] == nil {
				services[ut.Name] = &rateLimitServer{responses: f.ResponsesByDomain, requestsByID: map[string]string{}}
			}
			server := grpc.NewServer()
			servicev3.RegisterRateLimitServiceServer(server, services[ut.Name])
			l := ut.Listen()
			t.Cleanup(server.Stop)
			go func() { _ = server.Serve(l) }() // returns when Stop is called
			configureCases(r, l.Addr().String(), f.Cases)
		},
	})
	got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
	lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) { // sequential, because limits are stateful
		client := s.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
		for i, c := range f.Cases {
			for k, request := range c.Requests {
				id := fmt.Sprintf("id-%d-%d", i, k)
				o, err := sendRequest(client, hostForCase(i), request, id)
				if err != nil {
					t.Fatalf("%s: %s: request %s failed: %v", s.Name, c.Name, request, err)
				}
				o["id"] = id
				got[s] = append(got[s],
					sidebyside.RequestOutcome{CaseName: c.Name, Request: request, ObservedValues: o})
			}
		}
	})
	// Limits with apply_on_stream_done reach the service shortly after the
	// request finishes.
	envoyRequests, waypointRequests := services["Envoy"].receivedRequests(), services["ours"].receivedRequests()
	for end := time.Now().Add(testutil.WaitLimit); len(envoyRequests) != len(waypointRequests) &&
		time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
		envoyRequests = services["Envoy"].receivedRequests()
		waypointRequests = services["ours"].receivedRequests()
	}
	for i := range got[lab.Envoy] {
		a, b := got[lab.Envoy][i].ObservedValues, got[lab.Waypoint][i].ObservedValues
		a["asked"] = envoyRequests[a["id"]]
		b["asked"] = waypointRequests[b["id"]]
	}
	lab.CompareOutcomes(t, got, []string{".http_local_rate_limit.", ".ratelimit."}, "testdata/differences.txt")
}
