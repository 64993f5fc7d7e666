package route

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

func TestIndexReturnsFirstMatchingRoute(t *testing.T) {
	var b strings.Builder
	b.WriteString("name: many\nvirtual_hosts:\n- name: v\n  domains: [\"*\"]\n  routes:\n")
	add := func(name, match string) {
		fmt.Fprintf(&b, "  - {name: %s, match: {%s}, route: {cluster: c}}\n", name, match)
	}
	add("staff", `prefix: /, headers: [{name: x-staff, present_match: true}]`)
	for i := range 100 {
		add(fmt.Sprint("tenant-", i),
			fmt.Sprintf(`prefix: /, headers: [{name: x-tenant, string_match: {exact: t%d}}]`, i))
	}
	add("again", `prefix: /, headers: [{name: x-tenant, string_match: {exact: t7}}]`)
	add("fold", `path: /Fold, case_sensitive: false`)
	add("user", `safe_regex: {regex: "/users/[0-9]+"}`)
	add("beta", `prefix: /, query_parameters: [{name: v, string_match: {exact: beta}}]`)
	add("shop", `path_separated_prefix: /shop`)
	add("shopping", `prefix: /shop`)
	add("via", `prefix: /, headers: [{name: accept, string_match: {exact: "a,b"}}]`)
	add("get", `prefix: /, headers: [{name: ":method", string_match: {exact: PUT}}]`)
	cfg, notes, err := compileYAML(t, b.String())
	if err != nil || len(notes) > 0 {
		t.Fatalf("compiling the routes: error = %v, warnings = %v, want neither", err, notes)
	}
	for _, c := range []struct {
		head *message.Head
		want string
	}{
		{newRequest("h", "/", "x-tenant", "t7"), "tenant-7"},
		{newRequest("h", "/", "x-tenant", "T7"), ""},
		{newRequest("h", "/", "x-tenant", "t99", "x-staff", ""), "staff"},
		{newRequest("h", "/", "x-tenant", "t99", "x-tenant", "t3"), "tenant-3"},
		{newRequest("h", "/shop", "x-tenant", "t100"), "shop"},
		{newRequest("h", "/shops"), "shopping"},
		{newRequest("h", "/fOLD?x"), "fold"},
		{newRequest("h", "/users/17"), "user"},
		{newRequest("h", "/users/me"), ""},
		{newRequest("h", "/users/17?v=beta", "x-tenant", "t0"), "tenant-0"},
		{newRequest("h", "/shop?v=beta"), "beta"},
		{newRequest("h", "/", "accept", "a", "accept", "b"), "via"},
		{&message.Head{Method: "PUT", Path: "/"}, "get"},
		{&message.Head{Method: "CONNECT", Authority: "h:80"}, ""},
	} {
		got := ""
		if r := cfg.Match(&Request{Head: c.head}); r != nil {
			got = r.Name
		}
		if got != c.want {
			t.Errorf("%s %s %v: route %q, want %q", c.head.Method, c.head.Path, c.head.Fields, got, c.want)
		}
		if n := testing.AllocsPerRun(100, func() { cfg.Match(&Request{Head: c.head}) }); n != 0 && c.want != "via" {
			t.Errorf("%s: got %v allocations, want 0", c.head.Path, n)
		}
	}
}

// TestIndexNarrowsCandidates verifies that the route index skips routes that
// cannot match. A route is tried only if the request contains the path, header
// or query value by which the route is indexed.
func TestIndexNarrowsCandidates(t *testing.T) {
	for match, h := range map[string]*message.Head{
		`path: /p%d`:                      newRequest("h", "/p12"),
		`prefix: /p%d/`:                   newRequest("h", "/p12/a"),
		`safe_regex: {regex: "^/p%d/.*"}`: newRequest("h", "/p12/a"),
		`prefix: /, headers: [{name: x-a, string_match: {exact: v%d}}]`:        newRequest("h", "/", "x-a", "v12"),
		`prefix: /, query_parameters: [{name: q, string_match: {exact: v%d}}]`: newRequest("h", "/?q=v12"),
	} {
		var b strings.Builder
		for i := range minRoutesForIndexing {
			fmt.Fprintf(&b, `{match: {%s}, route: {cluster: c}},`, fmt.Sprintf(match, i))
		}
		cfg, _, err := compileYAML(t, `{virtual_hosts: [{name: v, domains: ["*"], routes: [`+b.String()+`]}]}`)
		testutil.NoError(t, err)
		f := cfg.VirtualHosts[0].routeIndex
		if f == nil {
			t.Fatalf("%s: the virtual host has no route index", match)
		}
		if len(f.unindexedRoutes) > 0 {
			t.Fatalf("%s: unindexed routes = %d, want 0", match, len(f.unindexedRoutes))
		}
		if got := len(f.indexes); got != 1 {
			t.Fatalf("%s: indexed attributes = %d, want 1", match, got)
		}
		if got := fmt.Sprint(f.indexes[0].appendRoutesThatMayMatch(h, trimQuery(h.Path), nil)); got != "[[12]]" {
			t.Errorf("%s: candidate routes = %s, want [[12]]", match, got)
		}
	}
}

// TestIndexWithTooManyHeaders verifies matching when routes use more headers
// than the index covers, and when a header has many values.
func TestIndexWithTooManyHeaders(t *testing.T) {
	var b strings.Builder
	for i := range 2 * maxIndexedAttributes {
		fmt.Fprintf(&b,
			`{name: r%d, match: {prefix: /, headers: [{name: x-%[1]d, string_match: {exact: wanted}}]}, route: {cluster: c}},`, i)
	}
	cfg, _, err := compileYAML(t, `{virtual_hosts: [{name: v, domains: ["*"], routes: [`+b.String()+`]}]}`)
	testutil.NoError(t, err)
	f := cfg.VirtualHosts[0].routeIndex
	if f == nil {
		t.Fatal("the virtual host has no route index")
	}
	if got := len(f.indexes); got != maxIndexedAttributes {
		t.Fatalf("indexed attributes = %d, want %d", got, maxIndexedAttributes)
	}
	if got := len(f.unindexedRoutes); got != maxIndexedAttributes {
		t.Fatalf("unindexed routes = %d, want %d", got, maxIndexedAttributes)
	}
	for i := range 2 * maxIndexedAttributes {
		h := newRequest("h", "/")
		for range i % 5 {
			h.Fields.Append(fmt.Sprint("x-", i), "other")
		}
		h.Fields.Append(fmt.Sprint("x-", i), "wanted")
		if got := cfg.Match(&Request{Head: h}); got != cfg.VirtualHosts[0].Routes[i] {
			t.Errorf("Match(%q) = %+v, want route %v", formatHeaders(h), got, i)
		}
	}
}

// TestIndexMatchesLinearSearch verifies, for random routes and requests, that
// the index selects the same route as trying every route in order.
func TestIndexMatchesLinearSearch(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(of ...string) string { return of[random.IntN(len(of))] }
	texts := []string{"", "a", "A", "ab", "abc", "b", "a,b", "ba"}
	someText := func() stringMatcher {
		v, ignoreCase := pick(texts...), random.IntN(3) == 0
		m := &matcherv3.StringMatcher{IgnoreCase: ignoreCase}
		switch random.IntN(5) {
		case 0:
			m.MatchPattern = &matcherv3.StringMatcher_Exact{Exact: v}
		case 1:
			m.MatchPattern = &matcherv3.StringMatcher_Prefix{Prefix: v}
		case 2:
			m.MatchPattern = &matcherv3.StringMatcher_Suffix{Suffix: v}
		case 3:
			m.MatchPattern = &matcherv3.StringMatcher_Contains{Contains: v}
		default:
			re := pick("a.*", "ab", "(a|b)c", "b+", ".*", "^a")
			m.MatchPattern = &matcherv3.StringMatcher_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: re}}
		}
		compiled, err := compileStringMatcher(m)
		testutil.NoError(t, err)
		return compiled
	}
	names := []string{"x-a", "x-b", "accept", ":method", ":authority"}
	for range testutil.Scaled(300) {
		var routes []*Route
		for i := range minRoutesForIndexing + random.IntN(20) {
			re, err := compileRegexMatcher(pick("/a.*", "/(a|b)", "/ab", ".*b"))
			testutil.NoError(t, err)
			m := Match{
				Kind:       PathKind(random.IntN(int(PathConnect) + 1)),
				Path:       "/" + pick(texts...),
				IgnoreCase: random.IntN(3) == 0,
				regex:      re,
			}
			for range random.IntN(3) {
				h := newHeaderMatch(pick(names...))
				h.valueMatcher = someText()
				h.Invert = random.IntN(4) == 0
				h.TreatMissingAsEmpty = random.IntN(4) == 0
				m.Headers = append(m.Headers, h)
			}
			if random.IntN(4) == 0 {
				v := someText()
				m.Query = append(m.Query, QueryMatch{Name: pick("p", "q"), valueMatcher: &v})
			}
			routes = append(routes, &Route{Name: fmt.Sprint(i), Match: m})
		}
		host := &VirtualHost{Routes: routes}
		cfg := &Config{virtualHosts: virtualHostTable{catchAll: host}}
		for range 100 {
			h := newRequest(pick(texts...), "/"+pick(texts...)+pick("", "", "?p=a", "?q=ab&p=b", "#a"))
			h.Method = pick("GET", "a", "ab")
			for range random.IntN(4) {
				h.Fields.Append(pick("x-a", "x-b", "accept"), pick(texts...))
			}
			host.routeIndex = nil
			want := cfg.Match(&Request{Head: h})
			host.routeIndex = newRouteIndex(routes)
			if got := cfg.Match(&Request{Head: h}); got != want {
				t.Fatalf("Match(%s %s%s %v) = %v, want the linear search's %v",
					h.Method, h.Authority, h.Path, h.Fields, got, want)
			}
		}
	}
}

// BenchmarkRoutesByHeader measures matching when each of many tenants has a
// route that is selected by a header.
func BenchmarkRoutesByHeader(b *testing.B) {
	for _, n := range []int{50, 500, 5000} {
		var y strings.Builder
		y.WriteString("name: tenants\nvirtual_hosts:\n- name: v\n  domains: [\"*\"]\n  routes:\n")
		for i := range n {
			fmt.Fprintf(&y,
				"  - {match: {prefix: /, headers: [{name: x-tenant, string_match: {exact: tenant-%d}}]}, route: "+
					"{cluster: c}}\n", i)
		}
		cfg, _, err := compileYAML(b, y.String())
		if err != nil {
			b.Fatal(err)
		}
		h := newRequest("h", "/", "accept", "*/*", "x-tenant", fmt.Sprint("tenant-", n-1))
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				if cfg.Match(&Request{Head: h}) == nil {
					b.Fatal("Match() = nil, want a route")
				}
			}
		})
	}
}

// BenchmarkRoutesByRegex measures matching when many routes test the same 50 KB
// header with regular expressions, none of which match.
func BenchmarkRoutesByRegex(b *testing.B) {
	for _, n := range []int{5, 50, 500} {
		var y strings.Builder
		y.WriteString("name: versions\nvirtual_hosts:\n- name: v\n  domains: [\"*\"]\n  routes:\n")
		for i := range n {
			fmt.Fprintf(&y,
				"  - {match: {prefix: /, headers: [{name: cookie, string_match: {safe_regex: {regex: "+
					"\".*user=anna-%d(;.*)?\"}}}]}, route: {cluster: c}}\n", i)
		}
		cfg, _, err := compileYAML(b, y.String())
		if err != nil {
			b.Fatal(err)
		}
		h := newRequest("h", "/", "cookie", strings.Repeat("version=12345; ", 50<<10/15))
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				if cfg.Match(&Request{Head: h}) != nil {
					b.Fatal("Match() found a route, want nil")
				}
			}
		})
	}
}
