package generated

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/demorun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDemo verifies that a request to "waypoint demo" gets the same status, and
// reaches the same pod in the same form, as with istiod. A difference needs a
// warning about an object that the request involves.
func TestDemo(t *testing.T) {
	var mu sync.Mutex
	counts := map[string]int{}
	forEachSeed(t, 4, func(t *testing.T, seed uint64) {
		m := demoMesh(seed)
		requests := demoRequests(m, seed)
		first := true
		failIf(t, m, func(m Mesh) string {
			results, problem := compareDemo(t, m, requests)
			mu.Lock()
			defer mu.Unlock()
			for _, r := range results {
				if first {
					counts["all"]++
					counts[r]++
				}
			}
			first = false
			return problem
		})
	})
	t.Logf("requests by result: %v", counts)
	if excused := counts["warned"] + counts["no waypoint"]; counts["all"] >= 200 && 2*excused > counts["all"] {
		t.Errorf("%d of %d requests were not compared, want at most half", excused, counts["all"])
	}
}

// compareDemo sends requests to the demo and to a cluster. It returns the kind
// of result for each request, and a description of the first difference.
func compareDemo(t *testing.T, m Mesh, requests []Request) (results []string, problem string) {
	t.Helper()
	warnings, err := demorun.Check(m.YAML())
	for err != nil {
		// An error that names an object counts as a warning.
		i := slices.IndexFunc(m, func(o Object) bool {
			return strings.Contains(err.Error(), nameInWarnings(o)+": the demo cannot call")
		})
		if i < 0 && regexp.MustCompile("no Service uses|requires a Gateway").MatchString(err.Error()) {
			return nil, ""
		} else if i < 0 {
			return nil, "the demo rejects a valid mesh: " + err.Error()
		}
		m = m.Without(m[i].ID())
		warnings, err = demorun.Check(m.YAML())
	}
	warned := func(o Object, phrases ...string) bool {
		return slices.ContainsFunc(warnings, func(w string) bool {
			return strings.HasPrefix(w, nameInWarnings(o)+": ") &&
				slices.ContainsFunc(phrases, func(p string) bool { return strings.Contains(w, p) })
		})
	}
	// Apart from the objects that it skips, the demo must match the cluster.
	// Warnings such as "not enforced" are predictions, and excuse nothing.
	simulated := slices.DeleteFunc(slices.Clone(m), func(o Object) bool {
		return o.Kind() != "ConfigMap" && o.Name() != "authz" && warned(o, "does not simulate this kind")
	})
	excused := func(r Request) bool {
		return slices.ContainsFunc(m, func(o Object) bool {
			switch o.Kind() {
			case "Deployment":
				return (o.ID() == r.Client && warned(o, "in a cluster")) ||
					(o.Namespace() == "shop" && warned(o, "sidecar"))
			case "Service":
				return o.ID() == r.Target && warned(o, "in a cluster", "cannot be called", "skipped")
			case "Namespace", "Gateway":
				return warned(o, "in a cluster", "uses this waypoint for all")
			}
			return warned(o, "a cluster may")
		})
	}
	d := demorun.Start(t, m.YAML(), nil)
	defer d.Stop()
	Run(t, simulated, func(c *Cluster) {
		for _, r := range requests {
			if m.Find(r.Client) == nil || m.Find(r.Target) == nil {
				continue
			}
			service, _ := c.lookup(c.addresses[r.Target])
			got := sendToDemo(t, d, r)
			switch {
			case got == notServed && service.GetWaypoint() == nil:
				results = append(results, "no waypoint")
			case excused(r):
				results = append(results, "warned")
			default:
				results = append(results, strings.Fields(got)[0])
				if problem = compareRequest(t, c, d, r, got); problem != "" {
					problem += "\nwarnings: " + strings.Join(warnings, "\n")
					return
				}
			}
		}
	})
	return results, problem
}

func nameInWarnings(o Object) string {
	return o.Kind() + " " + strings.TrimPrefix(o.Namespace()+"/"+o.Name(), "/")
}

// compareRequest describes how the demo, whose first result for r is first,
// differs from c. It returns "" if they agree.
func compareRequest(t *testing.T, c *Cluster, d *demorun.Demo, r Request, first string) string {
	t.Helper()
	got, want := map[string]bool{first: true}, map[string]bool{}
	for range 100 { // load balancing picks one of up to four destinations
		for _, o := range c.Send(r) {
			want[describeOutcome(o)] = true
		}
		if len(want) > 1 && want[failed] {
			got[failed] = true // only the demo's proxy sees ztunnel's denial, and retries
		}
		// Only port 80 is always HTTP. On a TCP port, the demo's client stays with
		// one pod, because it keeps its connection.
		if maps.Equal(got, want) || (r.Port != 80 && want[first]) {
			return ""
		}
		got[sendToDemo(t, d, r)] = true
	}
	return fmt.Sprintf("the demo's results for %v are\n%q, want\n%q", r, slices.Sorted(maps.Keys(got)),
		slices.Sorted(maps.Keys(want)))
}

const (
	failed    = "failed" // status 503, or a closed connection
	notServed = "not-served"
)

func describeOutcome(o Outcome) string {
	switch {
	case o.Status == 0, o.Status == http.StatusServiceUnavailable:
		return failed
	case o.Pod == "":
		return fmt.Sprint(o.Status)
	}
	return describeArrival(strings.TrimPrefix(o.Pod, "shop/"), o.Host, o.Path, o.Header)
}

func describeArrival(pod, host, path string, h http.Header) string {
	h = h.Clone()
	// The demo traces requests, and the two clients frame them differently.
	for _, name := range []string{"X-Request-Id", "Traceparent", "Tracestate", "Content-Length"} {
		h.Del(name)
	}
	return fmt.Sprint("forwarded to ", pod, ": ", host, " ", path, " ", h)
}

func sendToDemo(t *testing.T, d *demorun.Demo, r Request) string {
	t.Helper()
	request := testutil.Must(http.NewRequestWithContext(t.Context(), r.Method, "http://"+r.Host+r.Path, http.NoBody))
	request.Header = r.Header.Clone()
	request.Header.Set("User-Agent", "")
	identity, target := strings.Split(r.Identity, "/"), strings.Split(r.Target, "/")
	request.Header.Set("X-Demo-As", identity[2]+"/"+identity[4])
	request.Header.Set("X-Demo-To", fmt.Sprintf("%s.%s:%d", target[2], target[1], r.Port))
	response, err := d.Send(request, false)
	testutil.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	body := string(testutil.Must(io.ReadAll(response.Body)))
	pod := strings.TrimSuffix(response.Header.Get("X-Hello-Instance"), "-0")
	status := response.StatusCode
	switch {
	case strings.HasPrefix(body, "X-Demo-To: no service"):
		return notServed
	case status == http.StatusBadGateway, status == http.StatusServiceUnavailable:
		return failed
	case pod == "":
		return fmt.Sprint(status)
	}
	// The application echoes the request after a greeting.
	lines := strings.Split(strings.TrimSuffix(body, "\n"), "\n")
	h := http.Header{}
	for _, line := range lines[3:] {
		name, value, _ := strings.Cut(line, ": ")
		h.Add(name, value)
	}
	return describeArrival(pod, strings.TrimPrefix(lines[2], "host: "), strings.Fields(lines[1])[1], h)
}

// demoRequests returns the HTTP requests from pods to Services, some with parts
// that a front end could change.
func demoRequests(m Mesh, seed uint64) []Request {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 56))}
	all := slices.DeleteFunc(Requests(m, seed, 80), func(r Request) bool {
		return r.TCP || !strings.HasPrefix(r.Target, "Service/") || !strings.HasPrefix(r.Client, "Deployment/")
	})
	for i := range all {
		r := &all[i]
		if !strings.Contains(r.Path, "?") {
			r.Path += g.maybe(25, "?b=1;2&v=a+b", "?", "/%2e%2e/admin", "//a", "?v=%zz")
		}
		name, value, ok := strings.Cut(g.maybe(35, "X-Forwarded-For: 203.0.113.7", "X-Forwarded-Proto: https",
			"X-Forwarded-Host: a.example", "Forwarded: for=203.0.113.7", "Proxy-Authorization: x"), ": ")
		if ok {
			r.Header.Set(name, value)
		}
	}
	return all
}

// demoMesh returns a generated mesh with more of the features that only the
// demo simulates. Most meshes have a waypoint that clients use.
func demoMesh(seed uint64) Mesh {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 57))}
	m := Generate(seed, optionsFor(seed))
	add := func(percent int, kind, name, labels, spec string) {
		if g.chance(percent) {
			m = m.With(NewObject(kind, name, labels, spec))
		}
	}
	const listener = "gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE"
	add(100, "Gateway", "shop/waypoint", "", listener+"}]")
	if g.chance(85) {
		add(100, "Gateway", "infra/shared", "", listener+", allowedRoutes: {namespaces: {from: All}}}]")
		add(100, "Namespace", "shop", join(ambient, g.pick(useWaypoint, useWaypoint, useShared)), "")
		add(100, "Namespace", "web", ambient, "")
		for _, o := range m.OfKind("Deployment") {
			o = o.Clone()
			delete(o.Map("spec.template.metadata.labels"), "sidecar.istio.io/inject")
			m = m.With(o)
		}
	}
	// Fewer denials let more requests reach the routes.
	for _, o := range m.OfKind("AuthorizationPolicy") {
		if g.chance(50) {
			m = m.Without(o.ID())
		}
	}
	const cart = "cart.shop.svc.cluster.local"
	namespace := func() string { return g.pick("shop", "shop", "shop", "infra", "web", "istio-system") }
	exportTo := func() string { return g.maybe(25, "exportTo: [.]", "exportTo: [infra]", "exportTo: [shop, infra]") }
	for _, name := range []string{"/one", "/two"} {
		add(35, "DestinationRule", namespace()+name, "", join("host: "+cart, exportTo(),
			"subsets: [{name: v1, labels: {version: "+g.pick("v1", "v2")+"}}]"))
		add(30, "VirtualService", namespace()+name, "", join("hosts: ["+g.pick(cart, cart, "'*.svc.cluster.local'")+"]",
			exportTo(), "http: ["+g.several(3, g.demoVirtualServiceRule)+"]"))
		add(30, "HTTPRoute", namespace()+name, "",
			"parentRefs: [{group: '', kind: Service, namespace: shop, name: cart"+
				g.maybe(40, ", port: 80", ", port: 9000")+"}], rules: ["+g.several(3, g.demoHTTPRouteRule)+"]")
		at, attachment := g.attachment()
		add(30, "TrafficExtension", g.pick(at, at, at, "web")+name, "", join(attachment,
			g.maybe(50, "phase: AUTHN", "phase: AUTHZ", "phase: STATS"), g.maybe(40, "priority: 1", "priority: -1"),
			`lua: {inlineCode: 'function envoy_on_request(h) h:headers():add("x-role", "`+name+`") end'}`))
	}
	add(15, "AuthorizationPolicy", "shop/address", "", "targetRefs: [{kind: Service, name: cart}], action: DENY, "+
		"rules: [{from: [{source: {remoteIpBlocks: [203.0.113.0/24]}}]}]")
	// The age of an object decides its precedence.
	for _, o := range m.OfKind("VirtualService", "HTTPRoute", "DestinationRule", "TrafficExtension") {
		o = o.Clone()
		o.Map("metadata")["creationTimestamp"] = fmt.Sprintf("2020-01-0%dT00:00:00Z", 1+g.IntN(3))
		m = m.With(o)
	}
	return m
}

func (g *generator) demoVirtualServiceRule() string {
	if g.chance(30) {
		return g.virtualServiceRule(true)
	}
	match := g.maybe(75, "headers: {x-forwarded-proto: {exact: http}}", "headers: {X-Role: {}}",
		"withoutHeaders: {x-role: {}}", "withoutHeaders: {x-role: {regex: '.*'}}", "queryParams: {v: {}}",
		"sourceLabels: {app: front}", "sourceNamespace: shop", "sourceNamespace: web", "gateways: [edge/edge]",
		"port: 9000", "authority: {prefix: cart}", "scheme: {exact: http}", "uri: {prefix: /a}")
	if match != "" {
		match = "match: [{" + match + "}]"
	}
	to := func() string {
		return "{weight: 1, destination: {host: " + g.pick("admin.shop.svc.cluster.local",
			"cart.shop.svc.cluster.local",
			"cart.shop.svc.cluster.local, subset: v1", "cart.shop.svc.cluster.local, port: {number: 5432}",
			"admin.shop.svc.cluster.local, port: {number: 8080}") + "}}"
	}
	return "{" + join(match, "route: ["+g.several(2, to)+"]", g.maybe(60, "fault: {abort: {httpStatus: 418}}",
		"fault: {abort: {httpStatus: 418, percentage: {value: 100}}}", "headers: {request: {set: {host: api.example}}}",
		"headers: {request: {add: {x-t: '%REQ(x-role)%'}}}", "headers: {request: {remove: [x-role], set: {a: '1%%'}}}",
		"timeout: 30s", "retries: {attempts: 1, retryOn: '5xx,409'}")) + "}"
}

func (g *generator) demoHTTPRouteRule() string {
	if g.chance(50) {
		return g.httpRouteRule(false)
	}
	match := g.maybe(75, "{headers: [{name: x-role, value: admin}]}", "{method: POST}", "{path: {value: /}}",
		"{path: {value: /a}}, {queryParams: [{name: v, type: RegularExpression, value: 'a.*'}]}")
	if match != "" {
		match = "matches: [" + match + "]"
	}
	headers := g.maybe(50, "set: [{name: Host, value: api.example}]", "add: [{name: X-Role, value: '%REQ(:method)%'}]",
		"add: [{name: a, value: first}, {name: A, value: second}]")
	if headers != "" {
		headers = "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {" + headers + "}}]"
	}
	return "{" + join(match, headers, "backendRefs: [{namespace: shop, "+g.pick("name: cart, port: 80",
		"name: admin, port: 80", "name: admin, port: 8080", "name: admin, port: 80, weight: 0", "name: gone, port: 80")+
		"}]") + "}"
}
