package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// This file is the whole definition of the mesh workload. A change to it makes
// results incomparable with earlier ones, and must be reflected in
// meshDefinition.

// These are the names of the scenarios that use the mesh workload.
const (
	ScenarioMesh             = "mesh"
	ScenarioMeshRate         = "mesh-rate"
	ScenarioMeshTwoCPUs      = "mesh-rate-2cpus"
	ScenarioDisturbed        = "disturbed-50"
	ScenarioDisturbedLarge   = "disturbed-1000"
	ScenarioDisturbedTwoCPUs = "disturbed-1000-2cpus"
)

const (
	meshSeed             = 1
	meshServices         = 50
	meshEndpoints        = 3
	meshClients          = 50
	meshTunnelsPerClient = 8
	meshTunnels          = meshClients * meshTunnelsPerClient
	// meshRate leaves Envoy enough of one core to apply updates to 1,000
	// services without being saturated.
	meshRate = 500

	endpointChangeInterval = time.Second
	policyChangeInterval   = 10 * time.Second
	scrapeInterval         = 10 * time.Second
)

// meshDefinition is the report's description of this file.
const meshDefinition = `
## The mesh workload

| Part | Definition |
|---|---|
| Services | 50, of which 40 use HTTP/1.1 and 10 use gRPC. Each has 3 endpoints with their own HBONE servers |
| Routes | 4 for each Service: two prefixes, a regular expression and a default. Each sets a request header |
| Policies | 1 DENY and 3 ALLOW policies for each Service, on client identities, methods and paths |
| Clients | 50 connections with different identities and addresses. Each has 8 tunnels to different Services |
| Requests | 60% GET, 20% POST and 20% unary gRPC, one at a time on each tunnel, from a seeded generator |
| Headers | 20 to 22. The path, the cookie, the trace ID and several other values vary between requests |
| Bodies | 200 bytes (40%), 1 KiB (30%), 4 KiB (20%), 16 KiB (8%) or 64 KiB (2%), in each direction. A GET sends none |
| Telemetry | Istio's defaults: standard metrics and request IDs, without an access log or a trace collector |
| Verification | The status, Service, route and request ID of every response, and every byte of both bodies |
| Disturbance | An endpoint is replaced every second. Every 10 s, a policy changes and the metrics are scraped |

A sample under disturbance counts only if the proxy acknowledged every update, sends requests to the new endpoints and
enforces the new policies. With 1,000 Services, the other 950 have the same kind of configuration and no traffic.
Envoy's scrape is much smaller than gowaypoint's. With one CPU, updates and requests compete for it.
`

func meshScenarios() []Scenario {
	scenario := func(name, description string, rate, services int, disturbed bool) Scenario {
		return Scenario{
			Name:        name,
			Description: description,
			OfferedRate: rate,
			customMeasureFunc: func(
				ctx context.Context, l *Lab, kind proxyproc.ProxyKind, s Scenario,
			) (*Sample, error) {
				if disturbed {
					longer := *l
					longer.LongDuration = max(l.LongDuration, time.Duration(l.TailRequests)*time.Second/meshRate)
					l = &longer
				}
				return l.measureMesh(ctx, kind, s, services, func(m *meshRun, ctx context.Context) error {
					return m.run(ctx, disturbed)
				})
			},
		}
	}
	const workload = "the [mesh workload](#the-mesh-workload)"
	saturated := scenario(ScenarioMesh, fmt.Sprintf("%s, closed loop on %d tunnels", workload, meshTunnels),
		0, meshServices, false)
	saturated.InShortSuite = true
	steady := scenario(ScenarioMeshRate, fmt.Sprintf("%s, open loop, %d requests/s", workload, meshRate),
		meshRate, meshServices, false)
	small := scenario(ScenarioDisturbed, "like mesh-rate, under disturbance", meshRate, meshServices, true)
	small.OnlyInFullSuite = true
	large := scenario(ScenarioDisturbedLarge, "like mesh-rate, under disturbance, with 1,000 Services",
		meshRate, 1000, true)
	return []Scenario{
		saturated,
		steady,
		onTwoCPUs(ScenarioMeshTwoCPUs, steady),
		small,
		large,
		onTwoCPUs(ScenarioDisturbedTwoCPUs, large),
	}
}

// meshTunnel returns the client and the service of a tunnel.
func meshTunnel(i int) (client, service int) { return i / meshTunnelsPerClient, i % meshServices }

func meshAccount(client int) string { return fmt.Sprintf("client-%02d", client) }

func meshUsesGRPC(service int) bool { return service%5 == 4 }

// A meshRoute is a route and the format of its request paths, which takes a
// random number.
type meshRoute struct {
	testmesh.Route
	pathFormat string
}

var (
	meshHTTPRoutes = []meshRoute{
		{testmesh.Route{Name: "orders", Prefix: "/api/v1/orders/"}, "/api/v1/orders/%d/items"},
		{testmesh.Route{Name: "users", Regex: "/api/v1/users/[0-9]+/profile"}, "/api/v1/users/%d/profile"},
		{testmesh.Route{Name: "search", Prefix: "/api/v2/search"}, "/api/v2/search?q=item-%d&sort=price&limit=20"},
		{testmesh.Route{Name: "default", Prefix: "/"}, "/catalog/products/%d"},
	}
	// A gRPC service has few methods, so these formats take a digit.
	meshGRPCRoutes = []meshRoute{
		{testmesh.Route{Name: "orders", Prefix: "/shop.v1.Orders/"}, "/shop.v1.Orders/Update%d"},
		{testmesh.Route{Name: "users", Regex: `/shop\.v1\.Users/Get[0-9]+`}, "/shop.v1.Users/Get%d"},
		{testmesh.Route{Name: "search", Prefix: "/shop.v2.Search/"}, "/shop.v2.Search/Query%d"},
		{testmesh.Route{Name: "default", Prefix: "/"}, "/shop.v1.Catalog/List%d"},
	}
)

// meshDeniedPath is allowed by an ALLOW policy and denied by the DENY policy.
const meshDeniedPath = "/api/internal/keys"

// meshStatusPath returns the path that only the given version of a service's
// policies allows.
func meshStatusPath(version int) string { return "/status/" + strconv.Itoa(version) }

// meshService returns the configuration of a service. A policy change
// increases version.
func meshService(service, version int) testmesh.Service {
	var clients []string
	for i := range meshTunnels {
		if client, s := meshTunnel(i); s == service {
			clients = append(clients, "spiffe://cluster.local/ns/default/sa/"+meshAccount(client))
		}
	}
	get, post := []string{"GET", "HEAD"}, []string{"POST", "PUT"}
	paths := []string{"/api/*", "/catalog/*", "/shop.*"}
	s := testmesh.Service{
		Deny: []testmesh.Rule{{Name: "internal", Paths: []string{"/admin*", "/api/internal/*"}}},
		Allow: []testmesh.Rule{
			{Name: "read", Principals: clients, Methods: get, Paths: paths},
			{Name: "write", Principals: clients, Methods: post, Paths: paths},
			{Name: "status", Methods: get, Paths: []string{meshStatusPath(version)}},
		},
	}
	routes := meshHTTPRoutes
	if meshUsesGRPC(service) {
		s.Protocol = testmesh.HTTP2
		routes = meshGRPCRoutes
	}
	for _, r := range routes {
		s.Routes = append(s.Routes, r.Route)
	}
	return s
}

func meshBodySize(random *rand.Rand) int {
	percentile := random.IntN(100)
	switch {
	case percentile < 40:
		return 200
	case percentile < 70:
		return 1 << 10
	case percentile < 90:
		return 4 << 10
	case percentile < 98:
		return 16 << 10
	}
	return 64 << 10
}

// meshCalls returns a generator of the requests on a tunnel. Each result is
// valid until the next call.
func meshCalls(tunnel int) func() *load.Call {
	client, service := meshTunnel(tunnel)
	name, account := testmesh.ServiceName(service), meshAccount(client)
	random := rand.New(rand.NewPCG(meshSeed, uint64(tunnel)))
	var call load.Call
	add := func(name, value string) {
		call.Headers = append(call.Headers, hpack.HeaderField{Name: name, Value: value})
	}
	return func() *load.Call {
		call = load.Call{Method: "GET", Headers: call.Headers[:0], WantBodySize: meshBodySize(random)}
		routes, pathCount := meshHTTPRoutes, 1_000_000
		if meshUsesGRPC(service) {
			routes = meshGRPCRoutes
			pathCount = 10
			call.BodySize = meshBodySize(random)
			call.Method = "POST"
		} else if random.IntN(4) == 0 {
			call.BodySize = meshBodySize(random)
			call.Method = "POST"
			add("content-type", "application/octet-stream")
		}
		route := routes[random.IntN(len(routes))]
		call.Path = fmt.Sprintf(route.pathFormat, random.IntN(pathCount))
		hex := fmt.Sprintf("%016x%016x%016x%016x", random.Uint64(), random.Uint64(), random.Uint64(), random.Uint64())
		id := hex[48:]
		call.WantEcho = backend.Echo(name, route.Name, id)
		add("user-agent", "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0")
		add("accept", "application/json, text/plain, */*")
		add("accept-encoding", "gzip, deflate, br")
		add("accept-language", "en-US,en;q=0.9")
		add("cache-control", "no-cache")
		add("origin", "https://shop.example.com")
		add("referer", "https://shop.example.com/cart/"+hex[:6])
		add("cookie", "session="+hex[16:48]+"; cart="+hex[4:16]+"; theme=dark; consent=analytics")
		add("authorization", "Bearer "+hex[8:56])
		add("traceparent", "00-"+hex[:32]+"-"+hex[32:48]+"-00")
		add("tracestate", "shop="+hex[40:48])
		add("baggage", "tenant="+account+",region=west")
		add("x-forwarded-for", "203.0.113."+strconv.Itoa(1+random.IntN(250)))
		add("x-forwarded-host", "shop.example.com")
		add("x-client-name", account)
		add("x-client-version", "4.12.0")
		add("sec-fetch-mode", "cors")
		add(backend.IDHeader, id)
		add(backend.SizeHeader, strconv.Itoa(call.WantBodySize))
		return &call
	}
}
