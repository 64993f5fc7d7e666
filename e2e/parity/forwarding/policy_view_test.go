//go:build envoy

package forwarding

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"

	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3" // to decode the filter's config
	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// A policyViewGrid is the content of testdata/policy-view.yaml, which explains it.
type policyViewGrid struct {
	Shapes []struct {
		headerCase
		Query string
	}
	AddedHeaders, ShapeHeaders map[string]string
}

const ordinaryHeader = "x-ordinary"

// The judges of a request: a DENY policy, and two healthy providers with failOpen.
const (
	denyPolicy   = "DENY"
	httpProvider = "HTTP-provider"
	grpcProvider = "gRPC-provider"
)

// A rule denies a request depending on one header. If a header differs between the
// proxies, one of the conditions allows in one proxy what it denies in the other.
type rule struct {
	judge, header, value string
	condition            string // present, absent or equal
}

// path is the path of the requests to which r applies.
func (r rule) path() string {
	return "/" + strings.Join([]string{h2, r.judge, strings.ReplaceAll(r.header, ":", "_"), r.condition}, "/")
}

// denies reports whether a provider that applies r denies a request with these values
// of the header.
func (r rule) denies(values []string) bool {
	switch r.condition {
	case "present":
		return len(values) > 0
	case "absent":
		return len(values) == 0
	}
	return slices.Contains(values, r.value)
}

// rbacPolicy returns r as istiod translates `values: ["*"]`, `notValues: ["*"]` and
// an exact value.
func (r rule) rbacPolicy() jsonObject {
	principal := jsonObject{"header": jsonObject{"name": r.header, "present_match": true}}
	switch r.condition {
	case "absent":
		principal = jsonObject{"not_id": principal}
	case "equal":
		principal = jsonObject{"header": jsonObject{"name": r.header, "string_match": jsonObject{"exact": r.value}}}
	}
	return jsonObject{
		"permissions": []any{jsonObject{"url_path": jsonObject{"path": jsonObject{"exact": r.path()}}}},
		"principals":  []any{principal},
	}
}

// A ruleSet holds rules by their path. It is also the gRPC provider.
type ruleSet map[string]rule

func (g *policyViewGrid) rules() ruleSet {
	headers := maps.Clone(g.AddedHeaders)
	maps.Copy(headers, g.ShapeHeaders)
	rules := ruleSet{}
	for header, value := range headers {
		for _, judge := range []string{denyPolicy, httpProvider, grpcProvider} {
			for _, condition := range []string{"present", "absent", "equal"} {
				r := rule{judge, header, value, condition}
				rules[r.path()] = r
			}
		}
	}
	return rules
}

// forTarget returns the rule for a path that may have a query.
func (rules ruleSet) forTarget(target string) rule {
	path, _, _ := strings.Cut(target, "?")
	return rules[path]
}

func (rules ruleSet) Check(_ context.Context, q *authv3.CheckRequest) (*authv3.CheckResponse, error) {
	request := q.GetAttributes().GetRequest().GetHttp()
	r := rules.forTarget(request.GetPath())
	var values []string
	if value, ok := request.GetHeaders()[r.header]; ok {
		values = append(values, value)
	}
	code := codes.OK
	if r.denies(values) {
		code = codes.PermissionDenied
	}
	return &authv3.CheckResponse{Status: &statuspb.Status{Code: int32(code)}}, nil
}

// checkOverHTTP is the HTTP provider.
func (rules ruleSet) checkOverHTTP(target string, request headerBlock) *headerCase {
	r := rules.forTarget(target)
	var values []string
	for _, line := range request {
		if name, value, _ := strings.Cut(line, ": "); name == r.header {
			values = append(values, value)
		}
	}
	if r.denies(values) {
		return &headerCase{Status: "403", Response: headerBlock{"Content-Length: 0"}}
	}
	return &headerCase{Status: "200", Response: headerBlock{"Content-Length: 0"}}
}

// applicationMarker is a header of the responses that come from the application.
const applicationMarker = "x-application"

func serveApplication(_ string, request headerBlock) *headerCase {
	c := &headerCase{Status: "200", Response: headerBlock{applicationMarker + ": 1"}}
	if request.get(":protocol") != "" {
		c.Status = "101"
	}
	return c
}

// install puts the judges in front of an application that speaks HTTP/2, to which
// each proxy can forward every request.
func (rules ruleSet) install(t *testing.T, side *sidebyside.ProxyUnderTest, resources *testmesh.XDSResources) {
	routeToRawBackends(side, resources, serveApplication)

	server := grpc.NewServer()
	authv3.RegisterAuthorizationServer(server, rules)
	l := side.Listen()
	go func() { _ = server.Serve(l) }() // returns after Stop
	t.Cleanup(server.Stop)
	resources.Clusters = append(resources.Clusters,
		sidebyside.StaticCluster(grpcProvider, l.Addr().String(), true),
		sidebyside.StaticCluster(httpProvider, startRawBackend(side, http11, rules.checkOverHTTP), false))

	// As in istiod's configuration, a shadow rule selects the provider.
	denials := jsonObject{}
	for path, r := range rules {
		if r.judge == denyPolicy {
			denials[path] = r.rbacPolicy()
		}
	}
	selections := jsonObject{}
	for _, judge := range []string{httpProvider, grpcProvider} {
		selections[judge] = jsonObject{
			"permissions": []any{jsonObject{"url_path": jsonObject{"path": jsonObject{"prefix": "/" + h2 + "/" + judge}}}},
			"principals":  []any{jsonObject{"any": true}},
		}
	}
	provider := func(judge string, config jsonObject) jsonObject {
		config["transport_api_version"] = "V3"
		config["failure_mode_allow"] = true
		config["filter_enabled_metadata"] = jsonObject{
			"filter": "envoy.filters.http.rbac",
			"path":   []any{jsonObject{"key": "istio_ext_authz_shadow_effective_policy_id"}},
			"value":  jsonObject{"string_match": jsonObject{"prefix": judge}},
		}
		return httpFilter("ext_authz", "ExtAuthz", config)
	}
	judges := []any{
		httpFilter("rbac", "RBAC", jsonObject{
			"shadow_rules":             jsonObject{"action": "DENY", "policies": selections},
			"shadow_rules_stat_prefix": "istio_ext_authz_",
		}),
		provider(httpProvider, jsonObject{
			"http_service": jsonObject{
				"server_uri": jsonObject{"uri": "http://provider", "cluster": httpProvider, "timeout": "600s"},
			},
			"allowed_headers": jsonObject{"patterns": []any{jsonObject{"safe_regex": jsonObject{"regex": ".+"}}}},
		}),
		provider(grpcProvider, jsonObject{
			"grpc_service": jsonObject{"envoy_grpc": jsonObject{"cluster_name": grpcProvider}, "timeout": "600s"},
		}),
		httpFilter("rbac", "RBAC", jsonObject{"rules": jsonObject{"action": "DENY", "policies": denials}}),
	}
	hcm := sidebyside.QuietHCM(resources)
	hcm["http_filters"] = append(judges, hcm["http_filters"].([]any)...)
}

// A probe is one request, and the rule that judges it.
type probe struct {
	rule
	shape   string
	gateway string // the HTTP version that the gateway speaks, or "" without one
	client  string // the HTTP version that the client speaks
	listed  bool   // Connection lists the header
	target  string
	request headerCase
}

func (p *probe) caseName() string {
	name := p.shape
	if p.listed {
		name += ", listed"
	}
	if p.gateway == "" {
		return name + ", direct"
	}
	return name + ", gateway to " + p.gateway
}

func (p *probe) ruleName() string { return p.judge + " if " + p.header + " " + p.condition }

// probes returns the requests for all cells of the grid.
func (g *policyViewGrid) probes(rules ruleSet) (probes []*probe) {
	for _, shape := range g.Shapes {
		for _, path := range slices.Sorted(maps.Keys(rules)) {
			p := probe{
				rule:    rules[path],
				shape:   shape.Name,
				client:  shape.Clients[0],
				target:  path + shape.Query,
				request: shape.headerCase,
			}
			if _, ok := g.AddedHeaders[p.header]; ok {
				p.request.Request = append(slices.Clone(shape.Request), p.header+": "+p.value)
			}
			variants := []probe{p}
			if p.client != h2 {
				p.listed = true
				p.request.Request = listInConnection(p.request.Request, p.header)
				variants = append(variants, p)
			}
			for _, p := range variants {
				for _, gateway := range []string{"", http11, h2} {
					p.gateway = gateway
					probes = append(probes, new(p))
				}
			}
		}
	}
	return probes
}

// listInConnection returns headers with name added to the Connection header.
func listInConnection(headers headerBlock, name string) headerBlock {
	i := slices.IndexFunc(headers, func(line string) bool { return strings.HasPrefix(line, "Connection: ") })
	if i < 0 {
		return append(slices.Clone(headers), "Connection: "+name)
	}
	headers = slices.Clone(headers)
	headers[i] += ", " + name
	return headers
}

// send sends p on conn, and returns "allowed" if it reached the application, or else
// the status of its response.
func (p *probe) send(conn net.Conn) (decision string, err error) {
	defer func() { _ = conn.Close() }()
	if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		return "", err
	}
	var responses []headerBlock
	if p.client == h2 {
		responses, err = sendHTTP2(conn, p.target, &p.request)
	} else {
		responses, err = sendHTTP1(conn, p.client, p.target, &p.request)
	}
	if err != nil {
		return "", err
	}
	response := responses[len(responses)-1]
	switch {
	case response.get(applicationMarker) != "":
		return "allowed", nil
	case response.get("grpc-status") == fmt.Sprint(int(codes.PermissionDenied)):
		return fmt.Sprint(http.StatusForbidden), nil
	case response.get("grpc-status") != "":
		return "", fmt.Errorf("unexpected response %q", response)
	}
	return response.get(":status"), nil
}

// decide sends all probes to the waypoint of side, and returns its decisions.
func decide(t *testing.T, side *sidebyside.ProxyUnderTest, gateway map[string]string, probes []*probe) []string {
	client := side.Client()
	dial := func(p *probe) (net.Conn, error) {
		if p.gateway != "" {
			return net.Dial("tcp", gateway[p.gateway])
		}
		return client.OpenTunnel(sidebyside.ServiceAuthority)
	}
	const workers = 16
	decisions := make([]string, len(probes))
	var wg sync.WaitGroup
	for first := range workers {
		wg.Go(func() {
			for i := first; i < len(probes); i += workers {
				p := probes[i]
				conn, err := dial(p)
				if err == nil {
					decisions[i], err = p.send(conn)
				}
				if err != nil {
					t.Errorf("%s: %s: %s: %v", side.Name, p.caseName(), p.ruleName(), err)
					return
				}
			}
		})
	}
	wg.Wait()
	return decisions
}

// TestPolicyViewMatchesEnvoy fails if gowaypoint allows a request that Envoy denies
// or rejects, for each shape of request and each header, with and without a gateway.
// If the proxy starts to add or remove a header before authorization, add that header
// to testdata/policy-view.yaml.
func TestPolicyViewMatchesEnvoy(t *testing.T) {
	var grid policyViewGrid
	sidebyside.ReadYAML(t, "testdata/policy-view.yaml", &grid)
	rules := grid.rules()
	probes := grid.probes(rules)
	lab := sidebyside.Start(t, sidebyside.Options{
		EditResources: func(side *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) { rules.install(t, side, r) },
	})
	var envoy, waypoint []string
	envoyGateway, waypointGateway := startGateway(t, lab.Envoy), startGateway(t, lab.Waypoint)
	var wg sync.WaitGroup
	wg.Go(func() { envoy = decide(t, lab.Envoy, envoyGateway, probes) })
	waypoint = decide(t, lab.Waypoint, waypointGateway, probes)
	wg.Wait()
	if t.Failed() {
		return
	}

	known := sidebyside.ReadExpectedDifferences(t, "testdata/policy-view-differences.txt")
	counts := map[string]int{}
	for i, p := range probes {
		counts[envoy[i]+" and "+waypoint[i]]++
		isBypass := waypoint[i] == "allowed" && envoy[i] != "allowed"
		// A proxy that allows nothing has no bypass, so an ordinary request must get
		// the same decision, whichever it is.
		isOrdinary := p.header == ordinaryHeader
		// A server error could hide a request that the policies have allowed.
		hasFailed := strings.HasPrefix(waypoint[i], "5") || strings.HasPrefix(envoy[i], "5")
		if (isBypass || hasFailed || (isOrdinary && waypoint[i] != envoy[i])) &&
			!known.MarkSeenIfExpected(p.caseName(), p.ruleName(), envoy[i], waypoint[i]) {
			t.Errorf("unlisted difference: %s | %s | %s | %s", p.caseName(), p.ruleName(), envoy[i], waypoint[i])
		}
	}
	known.CheckAllSeen(t)
	t.Logf("%d decisions of Envoy and gowaypoint: %v", len(probes), counts)
	// Of the conditions "present" and "absent", one allows and the other denies.
	for _, decisions := range []string{"allowed and allowed", "403 and 403"} {
		if counts[decisions] < len(probes)/4 {
			t.Errorf("only %d of %d requests are %s, so the rules are not being tested", counts[decisions], len(probes), decisions)
		}
	}
}
