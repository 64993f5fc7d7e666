package policydiff

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// requestsFor returns a set of queries for a policy that has the given values.
func requestsFor(values []string, limit int, queries ...query.Query) *requestSet {
	rule := &securityv1beta1.Rule{When: []*securityv1beta1.Condition{{Values: values}}}
	policy := istio.Policy{Spec: &securityv1beta1.AuthorizationPolicy{Rules: []*securityv1beta1.Rule{rule}}}
	s := newRequestSet([]istio.Policy{policy}, nil, limit)
	for _, q := range queries {
		s.add(q)
	}
	return s
}

// Only one of two requests is varied, unless a value of a policy tells them apart.
func TestSeedsKeepWhatPoliciesTellApart(t *testing.T) {
	values := []string{"/a", "/b*", "*.c", "/t/{*}/x", "PUT", "web", "jobs/batch", "td", "td/ns/x/sa/y"}
	path := func(p string) query.Query { return query.Query{Path: p} }
	client := func(identity string) query.Query { return query.Query{ClientIdentity: "spiffe://" + identity} }
	header := func(value string) query.Query { return query.Query{Headers: []query.Header{{Name: "h", Value: value}}} }
	for _, test := range []struct {
		a, b query.Query
		want int
	}{
		{path("/x"), path("/y"), 1},
		{path("/x"), path("/a?q"), 2},
		{path("/x"), path("/b1"), 2},
		{path("/b2"), path("/b1"), 1},
		{path("/x"), path("/x.c"), 2},
		{path("/t/1/x"), path("/t/1/y"), 2},
		{query.Query{Method: "GET"}, query.Query{Method: "PUT"}, 2},
		{query.Query{Host: "a.b"}, query.Query{Host: "a.c"}, 2},
		{query.Query{Port: 1}, query.Query{Port: 2}, 2},
		{header("x"), header("y"), 1},
		{header("x"), header("PUT"), 2},
		{client("a/ns/a/sa/a"), client("b/ns/b/sa/b"), 1},
		{client("a/ns/a/sa/a"), client("td/ns/a/sa/a"), 2},
		{client("a/ns/a/sa/a"), client("a/ns/web/sa/a"), 2},
		{client("a/ns/a/sa/a"), client("a/ns/a/sa/web"), 2},
		{client("a/ns/jobs/sa/a"), client("a/ns/jobs/sa/batch"), 2},
		{client("td/ns/x/sa/a"), client("td/ns/x/sa/y"), 2},
	} {
		if got := len(requestsFor(values, 10, test.a, test.b).seeds(true)); got != test.want {
			t.Errorf("%v and %v: got %d seeds, want %d", &test.a, &test.b, got, test.want)
		}
	}
}

func TestVariations(t *testing.T) {
	const web, other = "td/ns/web/sa/a", "td/ns/other/sa/a"
	for name, test := range map[string]struct {
		vary func(*requestSet)
		want []string // port, client, issuer and audience
	}{
		"ports":       {func(s *requestSet) { s.varyPorts(&Options{Ports: []uint16{80, 81}}) }, []string{"80", "81"}},
		"extra ports": {func(s *requestSet) { s.varyPorts(&Options{ExtraPorts: []uint16{90}}) }, []string{"0", "90"}},
		"identities":  {func(s *requestSet) { s.addIdentities(web) }, []string{"0", "0 " + web}},
		"accounts":    {func(s *requestSet) { s.varyAccounts([]AccountChange{{other, web}}) }, []string{"0", "0 " + web}},
		"clients": {
			func(s *requestSet) { s.varyClients([][]string{{other, "td/ns/alike/sa/a", web}, {"td/ns/b/sa/a"}}) },
			[]string{"0", "0 td/ns/b/sa/a", "0 " + other, "0 " + web},
		},
		"tokens": {
			func(s *requestSet) {
				s.varyTokens([]jwtsim.JWTRuleSettings{{Issuer: "login", Audiences: []string{"cli"}}})
			},
			[]string{"0", "0 https://other.example", "0 login cli"},
		},
	} {
		s := requestsFor([]string{"web"}, 10, query.Query{Path: "/"})
		test.vary(s)
		var got []string
		for _, q := range s.all {
			issuer, _ := q.Claims["iss"].(string)
			audience, _ := q.Claims["aud"].(string)
			text := fmt.Sprintln(q.Port, strings.TrimPrefix(q.ClientIdentity, "spiffe://"), issuer, audience)
			got = append(got, strings.Join(strings.Fields(text), " "))
		}
		slices.Sort(got)
		if got = slices.Compact(got); !slices.Equal(got, test.want) {
			t.Errorf("%s: requests = %q, want %q", name, got, test.want)
		}
	}
}

// The policies of /admin are reached through the rewrites of a waypoint, or of a gateway too.
func TestVariationsUndoRewrites(t *testing.T) {
	const route = `---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: %[1]s}, spec: {hosts: [%[2]s], gateways: [%[1]s],
  http: [{match: [{uri: {prefix: /%[1]s/}}], rewrite: {uri: /}, route: [{destination: {host: cart}}]}]}}
`
	text := fmt.Sprintf(route, "edge", "shop.example") + fmt.Sprintf(route, "mesh", "cart")
	set := testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "routes.yaml", Data: []byte(text)}}, manifest.Options{}))
	s := requestsFor([]string{"/admin"}, 100, query.Query{Method: "GET", Host: "cart", Path: "/admin"})
	for _, r := range set.Routes() {
		s.rules = append(s.rules, r.Rules...)
	}
	s.varyRoutes(Pair[editedResources]{})
	for _, want := range []string{"cart/mesh/admin", "shop.example/edge/admin", "shop.example/edge/mesh/admin"} {
		if !slices.ContainsFunc(s.all, func(q query.Query) bool { return q.Host+q.Path == want }) {
			t.Errorf("no request for %s among %v", want, s.all)
		}
	}
}

func TestRequestSetReportsItsLimit(t *testing.T) {
	for limit, want := range map[int]bool{1: true, 2: false} {
		s := requestsFor(nil, limit, query.Query{Port: 1}, query.Query{Port: 2})
		if s.truncated != want || len(s.all) != limit {
			t.Errorf("limit %d: got %d requests and truncated = %t, want %t", limit, len(s.all), s.truncated, want)
		}
	}
}
