package diagnosis

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	"google.golang.org/protobuf/encoding/protojson"
)

// routeJSON returns the JSON of a route as istiod generates it from the named
// VirtualService.
func routeJSON(object, name, match string) string {
	return fmt.Sprintf(
		`{"name":%q,"match":%s,"route":{"cluster":"c"},"metadata":{"filter_metadata":{"istio":{"config":"/apis/networking.istio.io/v1/namespaces/shop/virtual-service/%s"}}}}`,
		name, match, object)
}

func compileRoutes(t testing.TB, rules ...string) *route.Config {
	t.Helper()
	rc := &routev3.RouteConfiguration{}
	err := protojson.Unmarshal([]byte(`{"virtual_hosts":[{"name":"v","domains":["*"],"routes":[`+
		strings.Join(rules, ",")+`]}]}`), rc)
	testutil.NoError(t, err)
	c, _, err := route.Compile(rc, route.Options{})
	testutil.NoError(t, err)
	return c
}

// TestNoRouteListsNearestRules verifies that the reason for an unmatched
// request names the object whose rule nearly matches, or else all objects with
// rules for its host.
func TestNoRouteListsNearestRules(t *testing.T) {
	all := compileRoutes(t,
		routeJSON("cart", "", `{"prefix":"/cart"}`),
		routeJSON("cart", "", `{"path":"/pay","headers":[{"name":":method","string_match":{"exact":"POST"}}]}`),
		routeJSON("shop~80~cart.shop.svc.cluster.local", "shop.api.v2.0", `{"path_separated_prefix":"/api"}`),
		routeJSON("shop~80~cart.shop.svc.cluster.local", "shop.web.0", `{"safe_regex":{"regex":"/w[0-9]"}}`))
	for path, want := range map[string]string{
		"/catr": "no_route: no rule of VirtualService cart.shop and HTTPRoute api.v2.shop and HTTPRoute web.shop " +
			"matches the request path; the rules match /cart*, /pay, /api/*, regex /w[0-9]",
		"/pay": "no_match: a rule of VirtualService cart.shop matches the request path, but not the method, " +
			"headers or query parameters",
	} {
		failure := Facts{
			Cause:   failures.NoRoute,
			Record:  &telemetry.Record{},
			Routes:  all,
			Request: &message.Head{Method: "GET", Path: path},
		}
		if f := failure.DiagnoseFailure(); f.Cause.String()+": "+f.Reason() != want {
			t.Errorf("DiagnoseFailure() for %s = %s: %s, want %v", path, f.Cause, f.Reason(), want)
		}
	}
}

// TestMissingDestinationIsExplained verifies the logged explanation for a route
// to a cluster that does not exist. The explanation must not show the names of
// placeholder clusters that istiod generates, such as "UnknownService".
func TestMissingDestinationIsExplained(t *testing.T) {
	to := compileRoutes(t,
		routeJSON("shop~80~cart.shop.svc.cluster.local", "shop.api.0", `{"prefix":"/"}`)).VirtualHosts[0].Routes[0]
	for cluster, want := range map[string]string{
		"UnknownService": "no_destination: HTTPRoute api.shop sends the request to a Service or port that " +
			"does not exist; istiod does not say which",
		"inbound-vip|65535|http/zero-weight|internal.cluster.local": "configured_answer: HTTPRoute api.shop has no " +
			"backend for the request",
		"inbound-vip|80|http/v2|cart.shop.svc.cluster.local": "no_destination: HTTPRoute api.shop sends the " +
			"request to subset v2 of Service cart.shop, which no DestinationRule defines",
		"outbound|81||cart.shop.svc.cluster.local": "no_destination: HTTPRoute api.shop sends the " +
			"request to Service cart.shop port 81, but that service or port does not exist",
	} {
		r := &telemetry.Record{UpstreamCluster: cluster, FilterChain: "inbound-vip|80|http|cart.shop.svc.cluster.local"}
		failure := Facts{Cause: failures.NoDestination, Record: r, LocalReplyStatus: 500, Route: to}
		if f := failure.DiagnoseFailure(); f.Cause.String()+": "+f.Reason() != want {
			t.Errorf("DiagnoseFailure() for %s = %s: %s, want %v", cluster, f.Cause, f.Reason(), want)
		}
	}
}

// BenchmarkNoRoute measures the diagnosis of an unmatched request, which must
// be cheap because a client can trigger it at will.
func BenchmarkNoRoute(b *testing.B) {
	var rules []string
	for i := range 50 {
		rules = append(rules, routeJSON("cart", "", fmt.Sprintf(`{"prefix":"/cart%d/"}`, i)))
	}
	failure := Facts{
		Cause:   failures.NoRoute,
		Record:  &telemetry.Record{},
		Routes:  compileRoutes(b, rules...),
		Request: &message.Head{Method: "GET", Path: "/x"},
	}
	b.ReportAllocs()
	for b.Loop() {
		failure.DiagnoseFailure()
	}
}

func TestNamedHTTPRouteRuleIsIdentified(t *testing.T) {
	for _, name := range []string{"canary", "api.v2", "shop.api.reads"} {
		routes := compileRoutes(t, routeJSON("shop~80~cart.shop.svc.cluster.local", name, `{"prefix":"/cart"}`))
		failure := Facts{
			Cause:   failures.NoRoute,
			Record:  &telemetry.Record{},
			Routes:  routes,
			Request: &message.Head{Method: "GET", Path: "/"},
		}
		if got, want := failure.DiagnoseFailure().Rule.String(), "the HTTPRoute with the rule "+name; got != want {
			t.Errorf("diagnosed rule = %q, want %q", got, want)
		}
	}
}
