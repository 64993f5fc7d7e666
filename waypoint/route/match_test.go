package route

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// newLargeConfig returns a configuration with every kind of virtual host
// domain, and routes with every condition that istiod can send.
func newLargeConfig(t testing.TB) *Config {
	var b strings.Builder
	b.WriteString("name: large\nvirtual_hosts:\n")
	for i := range 20 {
		fmt.Fprintf(&b,
			"- {name: v%d, domains: [\"v%d.example\", \"*.v%d.example\", \"v%d.*\"], routes: [{name: r, match: "+
				"{prefix: /}, route: {cluster: c}}]}\n", i, i, i, i)
	}
	b.WriteString(`- name: rest
  domains: ["*"]
  routes:
  - {name: regex, match: {safe_regex: {regex: "/v[0-9]+/.*"}, headers: [{name: x-a, string_match: {safe_regex: {regex: "a+"}}}]}, route: {cluster: c}}
  - {name: fold, match: {path: /Fold, case_sensitive: false, query_parameters: [{name: q, string_match: {exact: "1"}}]}, route: {cluster: c}}
  - {name: cookie, match: {prefix: /, cookies: [{name: sid, string_match: {exact: x}}], runtime_fraction: {default_value: {numerator: 50}}}, route: {cluster: c}}
  - {name: range, match: {prefix: /, headers: [{name: x-n, range_match: {start: 1, end: 5}}, {name: ":method", string_match: {exact: GET}}]}, route: {cluster: c}}
  - {name: last, match: {path_separated_prefix: /hello}, route: {cluster: c}}
`)
	cfg, notes, err := compileYAML(t, b.String())
	if err != nil || len(notes) > 0 {
		t.Fatalf("compiling the routes: error = %v, warnings = %v, want neither", err, notes)
	}
	return cfg
}

func newRequest(authority, path string, fields ...string) *message.Head {
	h := &message.Head{Method: "GET", Scheme: "http", Authority: authority, Path: path}
	for i := 0; i+1 < len(fields); i += 2 {
		h.Fields.Append(fields[i], fields[i+1])
	}
	return h
}

func TestMatchDoesNotAllocate(t *testing.T) {
	cfg := newLargeConfig(t)
	for _, h := range []*message.Head{
		newRequest("V7.Example", "/"), newRequest("a.v7.example", "/"), newRequest("v7.other", "/"),
		newRequest("h", "/v1/x?q", "x-a", "aaa"), newRequest("h", "/FOLD?q=1"),
		newRequest("h", "/", "cookie", "a=b; sid=x"),
		newRequest("h", "/hello/x", "x-n", "7"), newRequest("h", "/none", "x-n", "many"),
	} {
		if n := testing.AllocsPerRun(100, func() { cfg.Match(&Request{Head: h}) }); n != 0 {
			t.Errorf("Match(%s%s): got %v allocations, want 0", h.Authority, h.Path, n)
		}
	}
}

func TestConstantHeadersDoNotAllocate(t *testing.T) {
	r := compileOneRoute(t,
		`request_headers_to_add: [{header: {key: x-a, value: v}, append_action: OVERWRITE_IF_EXISTS_OR_ADD}],
		response_headers_to_remove: [x-b], route: {cluster: c}`)
	h, rec := newRequest("h", "/"), &telemetry.Record{}
	r.ApplyRequest(h, nil, rec)
	if n := testing.AllocsPerRun(100, func() {
		r.ApplyRequest(h, nil, rec)
		r.ApplyResponse(h, nil, rec)
	}); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

func TestHeaderRangeMatch(t *testing.T) {
	for v, n := range map[string]int64{
		"0": 0, "-10": -10, "+7": 7, " 5 ": 5, "9223372036854775806": 1<<63 - 2, "-9223372036854775808": -1 << 63,
	} {
		m := HeaderMatch{intRange: &typev3.Int64Range{Start: n, End: n + 1}}
		if !m.matchesValue(v) {
			t.Errorf("matchesValue(%q) = false, want a match for the range that holds %d", v, n)
		}
	}
	m := HeaderMatch{intRange: &typev3.Int64Range{Start: -1 << 63, End: 1<<63 - 1}}
	for _, v := range []string{
		"", "-", "+-1", "1.0", "0x1", "9223372036854775808", "-9223372036854775809", "99999999999999999999", "1 2",
	} {
		if m.matchesValue(v) {
			t.Errorf("matchesValue(%q) = true, want false for a value that is not a number", v)
		}
	}
}

// TestFindRouteByPath verifies the path-only lookup and the path descriptions
// that are used to explain a 404.
func TestFindRouteByPath(t *testing.T) {
	cfg, _, err := compileYAML(t,
		`{ignore_path_parameters_in_path_matching: true, virtual_hosts: [{name: v, domains: [h], routes: [
		{match: {path: /a, headers: [{name: x-missing}]}, route: {cluster: c}},
		{match: {path_separated_prefix: /a}, route: {cluster: c}},
		{match: {prefix: /a}, route: {cluster: c}},
		{match: {safe_regex: {regex: "/b+"}}, route: {cluster: c}},
		{match: {connect_matcher: {}}, route: {cluster: c}}]},
		{name: refused, domains: [refused], matcher: {}}]}`)
	testutil.NoError(t, err)
	for h, want := range map[*message.Head]string{
		newRequest("h", "/a;v=1?q"): "/a", newRequest("h", "/a/b"): "/a/*", newRequest("h", "/ab"): "/a*",
		newRequest("h", "/bb"):              "regex /b+",
		{Method: "CONNECT", Authority: "h"}: "CONNECT", newRequest("refused", "/"): "*", newRequest("h", "/c"): "",
	} {
		got := ""
		if r := cfg.FindVirtualHost(h).FindRouteByPath(h); r != nil {
			got = r.Match.DescribePath()
		}
		if got != want {
			t.Errorf("route for %s%s = %q, want %q", h.Authority, h.Path, got, want)
		}
	}
}

// TestRequestUsesSameRandomNumberForAllRoutes verifies that a request without a
// random number receives one and keeps it for all routes.
func TestRequestUsesSameRandomNumberForAllRoutes(t *testing.T) {
	cfg := newLargeConfig(t)
	r := &Request{Head: newRequest("h", "/")}
	cfg.Match(r)
	drawn := r.Random
	cfg.Match(r)
	if drawn == 0 || r.Random != drawn {
		t.Errorf("Random = %d after the first Match and %d after the second, want the same nonzero value",
			drawn, r.Random)
	}
}

// TestStatusHeaderMatch verifies that :status has one value in a response and
// none in a request.
func TestStatusHeaderMatch(t *testing.T) {
	m := newHeaderMatch(":status")
	m.valueMatcher = exactMatcher("503")
	for status, want := range map[int]bool{503: true, 502: false, 0: false} {
		if got := m.Match(&message.Head{Status: status}); got != want {
			t.Errorf("Match(status %d) = %t, want %v", status, got, want)
		}
	}
}

// FuzzMatch verifies that no request causes a panic, and that redirect
// locations and rewritten requests are well-formed.
func FuzzMatch(f *testing.F) {
	var configs []*Config
	for _, name := range []string{"hosts", "paths", "conditions", "rewrites", "headers", "redirects"} {
		for _, s := range golden.Read(f, "testdata/"+name+".txt").Sections {
			if s.Name != "config" {
				continue
			}
			cfg, _, err := compileYAML(f, s.Text)
			testutil.NoError(f, err)
			configs = append(configs, cfg)
		}
	}
	f.Add("GET", "shop.example:80", "/exact?q=1", "x-exact", "a", "b")
	f.Add("CONNECT", "[::1]:80", "", "cookie", "user=\"", ";;=;")
	f.Add("GET", "", "/root", "x-host", "a\r\n", "")
	f.Add("GET", ":", "/user/1?", "x-range", "-", "99999999999999999999")
	f.Add("POST", "*.example", "/\xff;?#", "content-type", "application/grpc+", "x")
	f.Fuzz(func(t *testing.T, method, authority, path, name, first, second string) {
		if (path != "" && path[0] != '/') || name == "" {
			return // rejected before routing
		}
		for _, cfg := range configs {
			h := &message.Head{Method: method, Scheme: "http", Authority: authority, Path: path}
			h.Fields.Append(strings.ToLower(name), first)
			h.Fields.Append(strings.ToLower(name), second)
			r := cfg.Match(&Request{Head: h, Random: 1})
			if r == nil {
				continue
			}
			rec := &telemetry.Record{RequestHeaders: h}
			if r.Redirect != nil {
				if l := r.Redirect.Location(h); !strings.Contains(l, "://") {
					t.Errorf("Location() = %q, want an absolute URL", l)
				}
				continue
			}
			if r.Forward == nil {
				continue
			}
			var choice *WeightedCluster
			if len(r.Forward.Clusters) > 0 {
				choice = r.Forward.PickCluster(uint64(len(path)))
			}
			r.ApplyRequest(h, choice, rec)
			if path != "" && !strings.HasPrefix(h.Path, "/") {
				t.Errorf("path %q was rewritten to %q, want a leading slash", path, h.Path)
			}
			if h.Authority != authority && strings.ContainsAny(h.Authority, "\r\n") {
				t.Errorf("rewritten authority = %q, want no line breaks", h.Authority)
			}
			r.ApplyResponse(&message.Head{Status: 200}, choice, rec)
		}
	})
}

func BenchmarkMatch(b *testing.B) {
	cfg := newLargeConfig(b)
	for name, h := range map[string]*message.Head{
		"exact host": newRequest("v7.example", "/"),
		"wildcard":   newRequest("a.v7.example", "/"),
		"last route": newRequest("h", "/hello/x"),
		"regex":      newRequest("h", "/v1/x", "x-a", "aaa"),
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if cfg.Match(&Request{Head: h}) == nil {
					b.Fatal("Match() = nil, want a route")
				}
			}
		})
	}
}

// BenchmarkApplyRequest measures the common case of a route without header
// operations or rewrites.
func BenchmarkApplyRequest(b *testing.B) {
	r := compileOneRoute(b, `route: {cluster: c}`)
	h, rec := newRequest("h", "/"), &telemetry.Record{}
	b.ReportAllocs()
	for b.Loop() {
		r.ApplyRequest(h, &r.Forward.Clusters[0], rec)
	}
}
