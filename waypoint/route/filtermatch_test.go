package route

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

func TestNameMatcher(t *testing.T) {
	n, err := CompileNameMatcher(filtertest.ParseJSON(t, &matcherv3.ListStringMatcher{},
		`{"patterns": [{"exact": "cookie"}, {"prefix": "x-"}]}`))
	if err != nil || n.IsEmpty() {
		t.Fatalf("CompileNameMatcher() = %+v, %v, want a nonempty matcher", n, err)
	}
	for name, want := range map[string]bool{"cookie": true, "x-a": true, "cookies": false} {
		if got := n.Match(name); got != want {
			t.Errorf("Match(%q) = %t, want %v", name, got, want)
		}
	}
	if none := (NameMatcher{}); !none.IsEmpty() || none.Match("") {
		t.Error("the zero NameMatcher is not empty or matches, want neither")
	}
	for pattern, want := range map[string]string{
		`{"safe_regex": {"regex": "("}}`: "patterns[0]: safe_regex: error parsing regexp: missing closing ): `(`",
		`{}`:                             "patterns[0]: custom: is not supported",
	} {
		_, err := CompileNameMatcher(filtertest.ParseJSON(t, &matcherv3.ListStringMatcher{},
			`{"patterns": [`+pattern+`]}`))
		if fmt.Sprint(err) != want {
			t.Errorf("compiling %s: error = %v, want %s", pattern, err, want)
		}
	}
}

// TestCompileFilterMatch tests a RouteMatch that is part of an HTTP filter's
// configuration instead of a route. Its conditions on the path, headers and
// query must apply. Other conditions, such as grpc, must be ignored.
func TestCompileFilterMatch(t *testing.T) {
	m, _, err := CompileFilterMatch(filtertest.ParseJSON(t, &routev3.RouteMatch{},
		`{"path": "/a", "case_sensitive": false, "headers": [{"name": "x-a"}], "query_parameters": [{"name": "q"}], "grpc": {}}`))
	testutil.NoError(t, err)
	for h, want := range map[*message.Head]bool{
		newRequest("h", "/A?q", "x-a", "1"): true, newRequest("h", "/b?q", "x-a", "1"): false,
		newRequest("h", "/a", "x-a", "1"): false, newRequest("h", "/a?q"): false,
	} {
		if got := m.Matches(h); got != want {
			t.Errorf("Matches(%s %q) = %t, want %v", h.Path, formatHeaders(h), got, want)
		}
	}
	const extension = `{"name": "x", "typed_config": {"@type": "type.googleapis.com/google.protobuf.StringValue", "value": "x"}}`
	for rule, want := range map[string]string{
		`{}`:                             "invalid RouteMatch.PathSpecifier",
		`{"safe_regex": {"regex": "("}}`: "safe_regex: error parsing regexp",
		`{"path_match_policy": ` + extension +
			`}`: "path_match_policy: is not supported",
		`{"prefix": "/", "headers": [{"name": "x-a", "string_match": {"custom": ` + extension +
			`}}]}`: "headers[0]: string_match: custom: is not supported",
	} {
		_, _, err := CompileFilterMatch(filtertest.ParseJSON(t, &routev3.RouteMatch{}, rule))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v, want %q", rule, err, want)
		}
	}
}

// TestFilterConfigsOfAllScopes verifies the order of the
// typed_per_filter_config entries returned for a route. They must go from least
// specific (the route configuration) to most specific (the route). Entries for
// a filter that is not in the chain must be omitted.
func TestFilterConfigsOfAllScopes(t *testing.T) {
	cors := func(methods string) string {
		return `typed_per_filter_config: {other: {"@type": type.googleapis.com/google.protobuf.Duration, value: 1s},
			cors: {"@type": type.googleapis.com/envoy.extensions.filters.http.cors.v3.CorsPolicy, allow_methods: ` +
			methods + `}}`
	}
	rc := parseYAML(t, `{`+cors("CONFIG")+`, virtual_hosts: [{name: v, domains: ["*"], routes: [{match: {prefix: /}, `+
		cors("ROUTE")+`, route: {cluster: c}}]}]}`)
	cfg, _, err := Compile(rc, testOptions())
	testutil.NoError(t, err)
	of := func(name string, choice *WeightedCluster) []any {
		r, x := cfg.VirtualHosts[0].Routes[0], filtertest.New("GET", "/")
		filtertest.GetFakeCallbacks(x).MatchedRoute = r
		filtertest.GetFakeCallbacks(x).PerRouteConfig = r.FilterConfig(name, choice)
		return FilterConfigs(x, name)
	}
	weighted := &WeightedCluster{}
	weighted.FilterConfigs = map[string]any{"cors": "own"}
	got, want := of("cors", weighted), []any{"cors for CONFIG", "cors for ROUTE", "own"}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("with a weighted cluster: %q, want %q", got, want)
	}
	if got, want := of("cors", nil), []any{"cors for CONFIG", "cors for ROUTE"}; !reflect.DeepEqual(got, want) {
		t.Errorf("filter configs = %q, want %q", got, want)
	}
	if got := of("other", nil); got != nil {
		t.Errorf("configs of an unknown filter = %v, want nil", got)
	}
	if cfg, _, err = Compile(rc, Options{}); err != nil || of("cors", nil) != nil {
		t.Errorf("Compile() without filters = %+v, %v, want no filter configs", cfg, err)
	}
}
