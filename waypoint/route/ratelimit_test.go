package route

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	"google.golang.org/protobuf/types/known/structpb"
)

// formatDescriptors formats list on one line.
func formatDescriptors(list []Descriptor) string {
	var all []string
	for _, d := range list {
		var s []string
		for _, e := range d.Entries {
			s = append(s, e.Key+"="+e.Value)
		}
		if d.HasHits {
			s = append(s, fmt.Sprintf("hits %d", d.Hits))
		}
		if d.NegativeHits {
			s = append(s, "given back")
		}
		if d.Limit != nil {
			s = append(s, fmt.Sprintf("limit %d per %v", d.Limit.Requests, d.Limit.Unit))
		}
		all = append(all, strings.Join(s, ", "))
	}
	return strings.Join(all, "; ")
}

// newRoutedExchange returns a sample request whose route is r and whose cluster
// is "c".
func newRoutedExchange(t *testing.T, r *Route) *filter.Exchange {
	t.Helper()
	x := filtertest.New("GET", "/a?user=j%6fe&empty=&user=second", "x-user: joe", "x-user: jim", "x-cost: 3",
		"x-free: 0", "x-debt: -1", "x-dear: 1000000001", ":authority: shop")
	x.Metadata.SetString("jwt", "sub", "joe")
	limit, err := structpb.NewStruct(map[string]any{"requests_per_unit": 42, "unit": "HOUR"})
	testutil.NoError(t, err)
	x.Metadata.Set("limits", "of", structpb.NewStructValue(limit))
	life := filtertest.GetFakeCallbacks(x)
	life.MatchedRoute = r
	life.Cluster = "c"
	return x
}

func TestRateLimitActionsProduceDescriptors(t *testing.T) {
	for action, want := range map[string]string{
		`"source_cluster":{}`:                                                                                                                                                           "source_cluster=waypoint.shop",
		`"destination_cluster":{}`:                                                                                                                                                      "destination_cluster=c",
		`"remote_address":{}`:                                                                                                                                                           "remote_address=10.0.0.1",
		`"masked_remote_address":{"v4_prefix_mask_len":8}`:                                                                                                                              "masked_remote_address=10.0.0.0/8",
		`"masked_remote_address":{}`:                                                                                                                                                    "masked_remote_address=10.0.0.1/32",
		`"generic_key":{"descriptor_value":"%a"}`:                                                                                                                                       "generic_key=%a",
		`"generic_key":{"descriptor_value":"a","descriptor_key":"k"}`:                                                                                                                   "k=a",
		`"request_headers":{"header_name":"X-User","descriptor_key":"user"}`:                                                                                                            "user=joe",
		`"request_headers":{"header_name":":path","descriptor_key":"path"}`:                                                                                                             "path=/a?user=j%6fe&empty=&user=second",
		`"request_headers":{"header_name":"x-no","descriptor_key":"user"}`:                                                                                                              "",
		`"request_headers":{"header_name":"x-no","descriptor_key":"u","skip_if_absent":true}`:                                                                                           "after=all",
		`"query_parameters":{"query_parameter_name":"user","descriptor_key":"user"}`:                                                                                                    "user=joe",
		`"query_parameters":{"query_parameter_name":"empty","descriptor_key":"e"}`:                                                                                                      "e=",
		`"query_parameters":{"query_parameter_name":"no","descriptor_key":"e"}`:                                                                                                         "",
		`"dynamic_metadata":{"descriptor_key":"sub","metadata_key":{"key":"jwt","path":[{"key":"sub"}]}}`:                                                                               "sub=joe",
		`"metadata":{"descriptor_key":"sub","metadata_key":{"key":"jwt","path":[{"key":"sub"}]}}`:                                                                                       "sub=joe",
		`"metadata":{"descriptor_key":"sub","metadata_key":{"key":"jwt","path":[{"key":"no"}]}}`:                                                                                        "",
		`"metadata":{"descriptor_key":"sub","metadata_key":{"key":"jwt","path":[{"key":"no"}]},"default_value":"d"}`:                                                                    "sub=d",
		`"metadata":{"descriptor_key":"sub","metadata_key":{"key":"jwt","path":[{"key":"no"}]},"skip_if_absent":true}`:                                                                  "after=all",
		`"metadata":{"descriptor_key":"sub","metadata_key":{"key":"jwt","path":[{"key":"sub"}]},"source":"ROUTE_ENTRY"}`:                                                                "",
		`"header_value_match":{"descriptor_value":"v","headers":[{"name":"x-cost","string_match":{"exact":"3"}}]}`:                                                                      "header_match=v",
		`"header_value_match":{"descriptor_value":"v","headers":[{"name":"x-cost","string_match":{"exact":"4"}}]}`:                                                                      "",
		`"header_value_match":{"descriptor_value":"v","expect_match":false,"headers":[{"name":"x-cost","string_match":{"exact":"4"}}]}`:                                                 "header_match=v",
		`"header_value_match":{"descriptor_value":"v","expect_match":false,"headers":[{"name":"x-cost"}]}`:                                                                              "",
		`"query_parameter_value_match":{"descriptor_value":"v","query_parameters":[{"name":"user","string_match":{"exact":"joe"}}]}`:                                                    "query_match=v",
		`"query_parameter_value_match":{"descriptor_value":"v","descriptor_key":"k","query_parameters":[{"name":"no"}]}`:                                                                "",
		`"remote_address_match":{"descriptor_value":"%REQ(x-user)%","address_matcher":{"ranges":[{"address_prefix":"10.0.0.0","prefix_len":8}]}}`:                                       "remote_address_match=joe",
		`"remote_address_match":{"descriptor_value":"v","address_matcher":{"ranges":[{"address_prefix":"10.0.0.0","prefix_len":8}],"invert_match":true}}`:                               "",
		`"remote_address_match":{"descriptor_value":"%REQ(x-no)%","default_value":"d","address_matcher":{"ranges":[{"address_prefix":"11.0.0.0","prefix_len":8}],"invert_match":true}}`: "remote_address_match=d",
	} {
		l := filtertest.ParseJSON(t, &routev3.RateLimit{},
			`{"actions":[{`+action+`},{"generic_key":{"descriptor_key":"after","descriptor_value":"all"}}]}`)
		limits, notes, err := CompileRateLimits([]*routev3.RateLimit{l}, Options{NodeCluster: "waypoint.shop"})
		if err != nil || len(notes) > 0 {
			t.Errorf("compiling %s: error = %v, warnings = %q, want neither", action, err, notes)
			continue
		}
		if want != "" && want != "after=all" {
			want += ", after=all"
		}
		x := newRoutedExchange(t, compileOneRoute(t, `route: {cluster: c}`))
		if got := formatDescriptors(limits[0].AppendDescriptor(nil, x)); got != want {
			t.Errorf("descriptors of %s = %q\nwant %q", action, got, want)
		}
	}
}

func TestRateLimitOptionsApplyToDescriptors(t *testing.T) {
	const key = `"actions":[{"generic_key":{"descriptor_value":"a"}}]`
	for limit, want := range map[string]string{
		`{` + key + `,"hits_addend":{"number":5}}`:                                       "generic_key=a, hits 5",
		`{` + key + `,"hits_addend":{"format":"%REQ(x-cost)%","is_negative_hits":true}}`: "generic_key=a, hits 3, given back",
		// Not a number.
		`{` + key + `,"hits_addend":{"format":"%REQ(x-user)%"}}`:                                                                        "",
		`{` + key + `,"hits_addend":{"format":"%REQ(x-free)%"}}`:                                                                        "generic_key=a, hits 0",
		`{` + key + `,"hits_addend":{"format":"%REQ(x-debt)%"}}`:                                                                        "",
		`{` + key + `,"hits_addend":{"format":"%REQ(x-dear)%"}}`:                                                                        "",
		`{` + key + `,"limit":{"rate_limit":{"requests_per_unit":7,"unit":"DAY"}}}`:                                                     "generic_key=a, limit 7 per DAY",
		`{` + key + `,"limit":{"dynamic_metadata":{"metadata_key":{"key":"limits","path":[{"key":"of"}]}}}}`:                            "generic_key=a, limit 42 per HOUR",
		`{` + key + `,"limit":{"dynamic_metadata":{"metadata_key":{"key":"limits","path":[{"key":"no"}]}}},"x_ratelimit_option":"OFF"}`: "generic_key=a",
	} {
		limits, _, err := CompileRateLimits([]*routev3.RateLimit{filtertest.ParseJSON(t, &routev3.RateLimit{}, limit)},
			Options{})
		if err != nil {
			t.Errorf("compiling %s: %v", limit, err)
			continue
		}
		got := formatDescriptors(limits[0].AppendDescriptor(nil,
			newRoutedExchange(t, compileOneRoute(t, `route: {cluster: c}`))))
		if got != want {
			t.Errorf("descriptors of %s = %q\nwant %q", limit, got, want)
		}
	}
	for limit, want := range map[string]string{
		`{` + key + `,"stage":1}`:                            "stage and disable_key",
		`{` + key + `,"hits_addend":{}}`:                     "either number or format",
		`{` + key + `,"hits_addend":{"format":"%NO_SUCH%"}}`: "NO_SUCH",
		`{"actions":[{"extension":{"name":"x","typed_config":{"@type":"type.googleapis.com/google.protobuf.Struct","value":{}}}}]}`: "actions[0]: extension: is not supported",
	} {
		_, _, err := CompileRateLimits([]*routev3.RateLimit{filtertest.ParseJSON(t, &routev3.RateLimit{}, limit)},
			Options{})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v, want %q", limit, err, want)
		}
	}
}

// compileOneLimit compiles one filter-level rate limit from JSON.
func compileOneLimit(t *testing.T, json string) *RateLimit {
	t.Helper()
	limits, notes, err := CompileRateLimits([]*routev3.RateLimit{filtertest.ParseJSON(t, &routev3.RateLimit{}, json)},
		Options{})
	if err != nil || len(notes) > 0 {
		t.Fatalf("compiling %s: error = %v, warnings = %q, want neither", json, err, notes)
	}
	return &limits[0]
}

// fakeRouteMetadata returns the same string for every route metadata key, and
// nil for other metadata sources.
type fakeRouteMetadata string

func (m fakeRouteMetadata) Lookup(source telemetry.MetadataSource, _ string, _ []string) *structpb.Value {
	if source != telemetry.MetadataRoute {
		return nil
	}
	return structpb.NewStringValue(string(m))
}

// TestRateLimitDescriptorsWithIPv6OrMissingInputs verifies rate limit actions
// for IPv6 clients and for requests that lack an address, a route or metadata.
func TestRateLimitDescriptorsWithIPv6OrMissingInputs(t *testing.T) {
	const ofRoute = `"metadata":{"descriptor_key":"k","metadata_key":{"key":"a","path":[{"key":"b"}]},"source":"ROUTE_ENTRY"}`
	from := func(a string) func(*filter.Exchange) {
		return func(x *filter.Exchange) { x.Record.DownstreamRemote, _ = netip.ParseAddrPort(a) }
	}
	to := func(r any) func(*filter.Exchange) {
		return func(x *filter.Exchange) { filtertest.GetFakeCallbacks(x).MatchedRoute = r }
	}
	same := func(*filter.Exchange) {}
	for i, c := range []struct {
		action string
		change func(*filter.Exchange)
		want   string // empty if there is no descriptor
	}{
		{`"remote_address":{}`, from(""), ""},
		{`"masked_remote_address":{}`, from(""), ""},
		{`"masked_remote_address":{}`, from("[fd00::1]:1"), "masked_remote_address=fd00::1/128"},
		{`"masked_remote_address":{"v6_prefix_mask_len":16}`, from("[fd00::1]:1"), "masked_remote_address=fd00::/16"},
		{`"destination_cluster":{}`, to(nil), ""},
		{`"destination_cluster":{}`, to(&Route{Direct: &DirectResponse{}}), ""},
		{ofRoute, same, "k=gold"},
		{ofRoute, to(nil), ""},
		{ofRoute, func(x *filter.Exchange) { x.Record.Metadata = nil }, ""},
		{`"dynamic_metadata":{"descriptor_key":"k","metadata_key":{"key":"a","path":[{"key":"b"}]}}`, same, ""},
		{
			`"remote_address_match":{"descriptor_value":"%REQ(x-no)%","address_matcher":{"ranges":[{"address_prefix":"10.0.0.0","prefix_len":8}]}}`, same, "",
		},
	} {
		x := newRoutedExchange(t, compileOneRoute(t, `route: {cluster: c}`))
		x.Record.Metadata = fakeRouteMetadata("gold")
		c.change(x)
		got := compileOneLimit(t, `{"actions":[{`+c.action+`}]}`).AppendDescriptor(nil, x)
		if formatDescriptors(got) != c.want || (c.want == "" && got != nil) {
			t.Errorf("case %d, %s: descriptors = %+v, want %q", i, c.action, got, c.want)
		}
	}
}

// TestLimitOverrideFromMetadata verifies that a limit in dynamic metadata is
// used only if it has a known unit and a count that fits in 32 bits.
func TestLimitOverrideFromMetadata(t *testing.T) {
	l := compileOneLimit(t,
		`{"actions":[{"remote_address":{}}],"limit":{"dynamic_metadata":{"metadata_key":{"key":"limits","path":[{"key":"of"}]}}}}`)
	for fields, want := range map[string]string{
		`"unit":"DAY","requests_per_unit":0`:          ", limit 0 per DAY",
		`"unit":"DAY","requests_per_unit":4294967295`: ", limit 4294967295 per DAY",
		`"unit":"DAY","requests_per_unit":4294967296`: "",
		`"unit":"DAY","requests_per_unit":-1`:         "",
		`"unit":"DAY","requests_per_unit":"1"`:        "",
		`"unit":"AGE","requests_per_unit":1`:          "",
	} {
		x := filtertest.New("GET", "/")
		x.Metadata.Set("limits", "of", filtertest.ParseJSON(t, &structpb.Value{}, "{"+fields+"}"))
		if got := formatDescriptors(l.AppendDescriptor(nil, x)); got != "remote_address=10.0.0.1"+want {
			t.Errorf("%s: descriptor = %q, want %q", fields, got, "remote_address=10.0.0.1"+want)
		}
	}
}

func TestMaximumHitsAddendIsAccepted(t *testing.T) {
	l := compileOneLimit(t, `{"actions":[{"remote_address":{}}],"hits_addend":{"format":"%REQ(x-cost)%%REQ(x-no)%"}}`)
	got := l.AppendDescriptor(nil, filtertest.New("GET", "/", "x-cost: 1000000000"))
	if len(got) != 1 || got[0].Hits != 1e9 {
		t.Errorf("AppendDescriptor() = %+v, want one descriptor with 1e9 hits", got)
	}
}

// TestUnsupportedFormatOperatorInHitsAddendIsRejected verifies that an
// unsupported %OPERATOR% in hits_addend.format is a compile error. This must
// hold even with format options under which unsupported operators are normally
// only warnings. Without a hit count, the rate limit would never apply.
func TestUnsupportedFormatOperatorInHitsAddendIsRejected(t *testing.T) {
	l := filtertest.ParseJSON(t, &routev3.RateLimit{},
		`{"actions":[{"remote_address":{}}],"hits_addend":{"format":"%COMMON_DURATION(X:Y)%"}}`)
	_, _, err := CompileRateLimits([]*routev3.RateLimit{l}, Options{Format: format.Options{Report: func(string) {}}})
	if !errors.Is(err, errUnsupported) {
		t.Errorf("CompileRateLimits() error = %v, want errUnsupported", err)
	}
}

func TestRateLimitStageAndHeaderMode(t *testing.T) {
	for option, want := range map[string]LimitHeaderMode{
		"UNSPECIFIED": LimitHeadersDefault, `"OFF"`: LimitHeadersOff, "DRAFT_VERSION_03": LimitHeadersOn,
	} {
		l := compileOneRoute(t,
			`route: {cluster: c, rate_limits: [{actions: [{remote_address: {}}], stage: 10, x_ratelimit_option: `+
				option+
				`}]}`).Forward.RateLimits[0]
		got := l.AppendDescriptor(nil, filtertest.New("GET", "/"))
		if l.Stage != 10 {
			t.Errorf("%s: Stage = %d, want 10", option, l.Stage)
		}
		if len(got) != 1 {
			t.Errorf("%s: descriptors = %+v, want one", option, got)
			continue
		}
		if got[0].HeaderMode != want {
			t.Errorf("%s: HeaderMode = %v, want %v", option, got[0].HeaderMode, want)
		}
	}
}

// TestRouteAndVirtualHostRateLimits verifies which limits apply for each
// combination of route, virtual host and HostLimitMode.
func TestRouteAndVirtualHostRateLimits(t *testing.T) {
	const text = `{name: rc, virtual_hosts: [{name: v, domains: ["*"], rate_limits: [{actions: [{generic_key: {descriptor_value: host}}]}], routes: [
		{name: own, match: {path: /own}, route: {cluster: c, rate_limits: [{actions: [{generic_key: {descriptor_value: route}}], stage: 1}]}},
		{name: both, match: {path: /both}, route: {cluster: c, include_vh_rate_limits: true, rate_limits: [{actions: [{generic_key: {descriptor_value: route}}]}]}},
		{name: none, match: {path: /none}, route: {cluster: c}},
		{name: direct, match: {path: /direct}, direct_response: {status: 200}}]}]}`
	cfg, notes, err := compileYAML(t, text)
	if err != nil || len(notes) > 0 {
		t.Fatalf("compiling the routes: error = %v, warnings = %v, want neither", err, notes)
	}
	for i, want := range [][3][2]int{ // route and host counts, by mode
		{{1, 0}, {1, 1}, {1, 0}}, {{1, 1}, {1, 1}, {1, 1}}, {{0, 1}, {0, 1}, {0, 0}}, {},
	} {
		r := cfg.VirtualHosts[0].Routes[i]
		for o := range want {
			own, host := r.RateLimits(HostLimitMode(o))
			if got := [2]int{len(own), len(host)}; got != want[o] {
				t.Errorf("route %s, option %d: %v, want %v", r.Name, o, got, want[o])
			}
		}
	}
	if s := cfg.VirtualHosts[0].Routes[0].Forward.RateLimits[0].Stage; s != 1 {
		t.Errorf("Stage = %d, want 1", s)
	}
	_, notes, err = compileYAML(t, strings.Replace(text, "stage: 1", "hits_addend: {number: 5}", 1))
	if err != nil {
		t.Fatalf("hits_addend on a route: %v", err)
	}
	if len(notes) != 1 || !strings.HasPrefix(notes[0], "virtual_hosts[0].routes[0].route.rate_limits[0].hits_addend") {
		t.Errorf("hits_addend on a route: warnings = %q, want one that names the field", notes)
	}
}

// TestUnsupportedRateLimitFailsClosed verifies that an unsupported rate limit
// fails only the routes that it applies to.
func TestUnsupportedRateLimitFailsClosed(t *testing.T) {
	const extension = `rate_limits: [{actions: [{extension: {name: x, typed_config: {"@type": type.googleapis.com/google.protobuf.Struct, value: {}}}}]}]`
	cfg, _, err := compileYAML(t, `{name: rc, virtual_hosts: [
		{name: v, domains: ["a"], routes: [{match: {path: /a}, route: {cluster: c, `+extension+
		`}}, {match: {prefix: /}, route: {cluster: c}}]},
		{name: w, domains: ["b"], `+extension+`, routes: [{match: {prefix: /}, route: {cluster: c}}]}]}`)
	testutil.NoError(t, err)
	for i, want := range []bool{true, false} {
		if r := cfg.VirtualHosts[0].Routes[i]; errors.Is(r.ConfigErr, errUnsupported) != want {
			t.Errorf("route %d: ConfigErr = %v, want unsupported = %v", i, r.ConfigErr, want)
		}
	}
	if r := cfg.VirtualHosts[1].Routes[0]; !errors.Is(r.ConfigErr, errUnsupported) {
		t.Errorf("ConfigErr for a virtual host's limit = %v, want errUnsupported", r.ConfigErr)
	}
}

func TestCompileHeadersForLocalReply(t *testing.T) {
	r := filtertest.ParseJSON(t, &routev3.Route{},
		`{"response_headers_to_add":[{"header":{"key":"X-A","value":"%REQ(:method)%"}},
		{"header":{"key":"x-b","value":"1"},"append":false},{"header":{"key":"content-length","value":"9"}}]}`)
	ops, notes, err := CompileHeaders("response_headers", r.GetResponseHeadersToAdd(),
		Options{Format: format.Options{}})
	if err != nil {
		t.Fatalf("CompileHeaders(): %v", err)
	}
	if len(notes) != 1 || !strings.Contains(notes[0], "response_headers_to_add[2]") {
		t.Fatalf("warnings = %q, want one about response_headers_to_add[2]", notes)
	}
	got, want := ops.HeaderPairs(filtertest.New("PUT", "/").Record), []string{"x-b", "1", "x-a", "PUT"}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("HeaderPairs() = %q, want %q", got, want)
	}
}

// TestMissingOperatorValueIsOmitted verifies that an operator without a value
// does not write "-" to a header that a filter adds.
func TestMissingOperatorValueIsOmitted(t *testing.T) {
	r := filtertest.ParseJSON(t, &routev3.Route{},
		`{"response_headers_to_add":[{"header":{"key":"x-a","value":"a%REQ(x-no)%"}}]}`)
	ops, _, err := CompileHeaders("response_headers", r.GetResponseHeadersToAdd(), Options{})
	got := ops.HeaderPairs(filtertest.New("GET", "/").Record)
	if err != nil || !reflect.DeepEqual(got, []string{"x-a", "a"}) {
		t.Errorf("HeaderPairs() = %q, %v, want only x-a: a", got, err)
	}
}
