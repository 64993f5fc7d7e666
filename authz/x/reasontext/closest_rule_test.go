package reasontext_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

type (
	rule      = securityv1beta1.Rule
	source    = securityv1beta1.Source
	operation = securityv1beta1.Operation
)

func newRule(from *source, to *operation, when ...*securityv1beta1.Condition) *rule {
	r := &rule{When: when}
	if from != nil {
		r.From = []*securityv1beta1.Rule_From{{Source: from}}
	}
	if to != nil {
		r.To = []*securityv1beta1.Rule_To{{Operation: to}}
	}
	return r
}

func condition(key, value string) *securityv1beta1.Condition {
	return &securityv1beta1.Condition{Key: key, Values: []string{value}}
}

func identity(account string) string {
	return "cluster.local/ns/" + strings.Replace(account, "/", "/sa/", 1)
}

func fromAccount(account string) *source { return &source{Principals: []string{identity(account)}} }

func to(method, path string) *operation {
	return &operation{Methods: strings.Fields(method), Paths: strings.Fields(path)}
}

// compileRules compiles the ALLOW policy library/p for a waypoint.
func compileRules(t *testing.T, rules []*rule) *authz.PolicySet {
	t.Helper()
	spec := &securityv1beta1.AuthorizationPolicy{
		TargetRefs: []*typev1beta1.PolicyTargetReference{
			{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: "waypoint"},
		},
		Rules: rules,
	}
	compiled, err := istio.Compile([]istio.Policy{{Namespace: "library", Name: "p", Spec: spec}},
		istio.Target{Gateway: istio.Object{Namespace: "library", Name: "waypoint"}})
	testutil.NoError(t, err)
	chain, err := compiled.Chain()
	testutil.NoError(t, err)
	return chain[0].Enforced
}

func toRequest(t *testing.T, q *query.Query) *authz.Request {
	t.Helper()
	r, err := q.ToAuthzRequest(pathnorm.Options{})
	testutil.NoError(t, err)
	return r
}

// TestClosestRule verifies the explanations for common policies, with their
// rules in both orders.
func TestClosestRule(t *testing.T) {
	health := newRule(nil, to("", "/healthz"))
	backup := newRule(fromAccount("ops/backup"), nil)
	desk := newRule(fromAccount("library/desk"), to("GET", "/loans/*"))
	library := &source{Namespaces: []string{"library"}}
	const wrongNamespace = `source principal is "cluster.local/ns/web/sa/front", expected namespace "library"`
	for _, c := range []struct {
		name         string
		other, meant *rule
		request      string // client, method and path
		want, tied   string
	}{
		{"a rule per client", backup, desk, "library/desk POST /loans/1", `method is "POST", expected "GET"`, ""},
		{
			"another client may write", newRule(fromAccount("ops/admin"), to("POST", "/loans/*")), desk,
			"library/desk POST /loans/1", `method is "POST", expected "GET"`, "",
		},
		{
			"two mistakes in the client's own rule", backup, desk, "library/desk POST /books",
			`method is "POST", expected "GET"; path is "/books", expected "/loans/*"`, "",
		},
		{
			"another client's rule fits better than the client's own", desk,
			newRule(fromAccount("ops/batch"), to("POST", "/books")), "library/desk POST /books",
			`source principal is "cluster.local/ns/library/sa/desk", expected "cluster.local/ns/ops/sa/batch"`,
			`method is "POST", expected "GET"; path is "/books", expected "/loans/*"`,
		},
		{"a health check", health, newRule(library, to("GET", "/loans/*")), "web/front GET /loans/1", wrongNamespace, ""},
		{"only the method fits", health, newRule(library, to("GET", "")), "web/front GET /loans/1", wrongNamespace, ""},
		{
			"no token", health, newRule(&source{RequestPrincipals: []string{"*"}}, to("", "/loans/*")),
			"web/front GET /loans/1", "the request has no token", "",
		},
		{
			"no token for several issuers and a claim", health,
			newRule(&source{RequestPrincipals: []string{"a/x", "b/y"}}, to("", "/loans/*"),
				condition("request.auth.claims[role]", "clerk")),
			"web/front GET /loans/1", "the request has no token", "",
		},
		{
			"the closest operation of a rule", backup,
			&rule{To: []*securityv1beta1.Rule_To{{Operation: to("", "/healthz")}, {Operation: to("GET", "/loans/*")}}},
			"web/front POST /loans/1",
			`method is "POST", expected "GET" (the rule's other from and to entries did not match either)`, "",
		},
		{
			"a CORS preflight", health, newRule(&source{RequestPrincipals: []string{"*"}}, to("GET POST", "")),
			"web/front OPTIONS /loans/1", `method is "OPTIONS", expected "GET" or "POST"; the request has no token`,
			`path is "/loans/1", expected "/healthz"`,
		},
		{
			"a tie", health, newRule(library, nil), "web/front GET /loans/1", wrongNamespace,
			`path is "/loans/1", expected "/healthz"`,
		},
	} {
		for meant, rules := range [][]*rule{{c.meant, c.other}, {c.other, c.meant}} {
			fields := strings.Fields(c.request)
			r := toRequest(t, &query.Query{ClientIdentity: identity(fields[0]), Method: fields[1], Path: fields[2]})
			want := fmt.Sprintf("no ALLOW policy matched (2 rules): closest is library/p rules[%d]: %s", meant, c.want)
			if c.tied != "" {
				want += fmt.Sprintf("; also close is library/p rules[%d]: %s", 1-meant, c.tied)
			}
			if got := reasontext.Explain(compileRules(t, rules).Why(r, 1000)); got != want {
				t.Errorf("%s:\ngot  %s\nwant %s", c.name, got, want)
			}
		}
	}
}

// A user's other roles and scopes must not draw the blame to the rules that they satisfy.
func TestClosestRuleHasPathWhoseRoleIsMissing(t *testing.T) {
	role := func(name string) *securityv1beta1.Condition { return condition("request.auth.claims[roles]", name) }
	scope := func(name string) *securityv1beta1.Condition { return condition("request.auth.claims[scp]", name) }
	plan := func(name string) *securityv1beta1.Condition { return condition("request.auth.claims[plan]", name) }
	orders, admin := to("", "/orders/*"), to("", "/admin/*")
	for name, c := range map[string]struct {
		other, meant *rule
		want         string
	}{
		"a role":         {newRule(nil, orders, role("user")), newRule(nil, admin, role("admin")), "JWT claim roles"},
		"a single value": {newRule(nil, orders, plan("free")), newRule(nil, admin, plan("paid")), "JWT claim plan"},
		"a role and a scope": {
			newRule(nil, orders, role("user"), scope("read")), newRule(nil, admin, role("admin"), scope("write")), "JWT claim scp",
		},
		"a role and the method": {
			newRule(nil, orders, role("user")), newRule(nil, to("POST", "/admin/*"), role("admin")), "JWT claim roles",
		},
	} {
		claims := map[string]any{"iss": "login", "sub": "ann", "plan": "free", "roles": []any{"user"}, "scp": []any{"read"}}
		r := toRequest(t, &query.Query{Method: "GET", Path: "/admin/users", Claims: claims})
		for meant, rules := range [][]*rule{{c.meant, c.other}, {c.other, c.meant}} {
			got := reasontext.Explain(compileRules(t, rules).Why(r, 1000))
			closest, _, _ := strings.Cut(got, "also close")
			if !strings.Contains(closest, fmt.Sprintf("closest is library/p rules[%d]", meant)) || !strings.Contains(closest, c.want) {
				t.Errorf("%s: got %s\nwant rules[%d] as the closest, with %s", name, got, meant, c.want)
			}
		}
	}
}

func explainRequest(t *testing.T, request string, rules ...*rule) string {
	t.Helper()
	fields := strings.Fields(request)
	r := toRequest(t, &query.Query{ClientIdentity: identity(fields[0]), Method: fields[1], Path: fields[2]})
	return reasontext.Explain(compileRules(t, rules).Why(r, 1000))
}

func TestUnrelatedRulesAreNotCalledClosest(t *testing.T) {
	health := newRule(nil, to("", "/healthz"))
	monitoring := newRule(&source{Namespaces: []string{"monitoring"}}, to("GET", "/metrics"))
	for name, c := range map[string]struct {
		rules []*rule
		want  string
	}{
		"another client and path": {[]*rule{monitoring}, reasontext.NoRelatedRule},
		"a public path":           {[]*rule{health}, reasontext.NoRelatedRule},
		"both":                    {[]*rule{health, monitoring}, reasontext.NoRelatedRule},
		"a similar path":          {[]*rule{health, monitoring, newRule(nil, to("", "/loan/*"))}, `expected "/loan/*"`},
		"an excluded path":        {[]*rule{newRule(nil, &operation{NotPaths: []string{"*1"}})}, `expected not "*1"`},
		"the client's rule":       {[]*rule{monitoring, newRule(fromAccount("web/front"), to("", "/x"))}, `expected "/x"`},
		"a rule for every path":   {[]*rule{health, newRule(fromAccount("web/frnt"), to("PUT", ""))}, "web/sa/frnt"},
	} {
		if got := explainRequest(t, "web/front GET /loans/1", c.rules...); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s\nwant it to contain %s", name, got, c.want)
		}
	}
}

func TestSimilarPathsAreShown(t *testing.T) {
	for _, c := range []struct {
		pattern, path string
		similar       bool
	}{
		{"/users/{*}/orders/{**}", "/users/12345678/order/1", true},
		{"/users/{*}/orders/{**}", "/healthz", false},
		{"*.png", "/logo.PNG", true},
		{"*.png", "/loans/1", false},
		{"/api/v1/cart/*", "/cart/1", true},
		{"/api/v1/cart/*", "/loans/1", false},
	} {
		got := explainRequest(t, "web/front GET "+c.path, newRule(nil, to("", c.pattern)))
		if shown := strings.Contains(got, c.pattern); shown != c.similar {
			t.Errorf("the reason for %s shows %s: %v, want %v: %s", c.path, c.pattern, shown, c.similar, got)
		}
	}
}

// TestLongListsShowNearMiss puts a misspelled value at each position of a list.
func TestLongListsShowNearMiss(t *testing.T) {
	const long = "platform-production-europe-west/"
	others := []string{"audit", "mail", "ops", "tax", "web-frontend", "warehouse", "w"}
	for _, c := range []struct {
		request, typo string
		format        func(string) string
		rule          func([]string) *rule
	}{
		{
			"web/portal GET /", "protal", func(s string) string { return identity("web/" + s) },
			func(list []string) *rule { return newRule(&source{Principals: list}, nil) },
		},
		{
			long + "portal GET /", "portl", func(s string) string { return identity(long + s) },
			func(list []string) *rule { return newRule(&source{Principals: list}, nil) },
		},
		{
			"web/portal GET /", "wbe", strings.Clone,
			func(list []string) *rule { return newRule(&source{Namespaces: list}, nil) },
		},
		{
			"web/portal GET /", "Portal", func(s string) string { return "web/" + s },
			func(list []string) *rule { return newRule(&source{ServiceAccounts: list}, nil) },
		},
		{
			"web/portal GET /api/orders/17", "order", func(s string) string { return "/api/" + s + "/*" },
			func(list []string) *rule { return newRule(nil, &operation{Paths: list}) },
		},
	} {
		for _, n := range []int{3, len(others)} {
			for at := range n + 1 {
				var list []string
				for _, s := range slices.Insert(slices.Clone(others[:n]), at, c.typo) {
					list = append(list, c.format(s))
				}
				if got := explainRequest(t, c.request, c.rule(list)); !strings.Contains(got, c.format(c.typo)) {
					t.Errorf("the reason for %s with %q lacks the near miss: %s", c.request, list, got)
				}
			}
		}
	}
}

// A mutation changes one attribute of a request. An explanation that names the
// attribute contains text.
type mutation struct {
	text  string
	apply func(*query.Query)
}

// A generatedRule is a rule, a request that it allows, and a mutation for each
// attribute that it tests.
type generatedRule struct {
	rule      *rule
	request   query.Query
	mutations []mutation
}

var (
	accounts  = []string{"web/front", "web/admin", "library/desk", "library/kiosk", "ops/backup", "billing/api", "jobs/cron"}
	resources = []string{"/loans", "/books", "/members", "/fines", "/admin", "/reports"}
	methods   = []string{"GET", "GET", "POST", "PUT", "DELETE"}
	roles     = []string{"admin", "clerk", "member"}
)

// generateRule returns a rule of a kind that is common in real policies. All
// rules draw from the same few clients, paths and methods. If overlap is true,
// the mutations do too. Otherwise, they pick clients, paths and roles that no
// rule names.
func generateRule(rng *rand.Rand, overlap bool) generatedRule {
	pick := func(list []string) string { return list[rng.IntN(len(list))] }
	pickOther := func(list []string, unknown string) string {
		if overlap {
			return pick(list)
		}
		return unknown
	}
	account, resource, method := pick(accounts), pick(resources), pick(methods)
	g := generatedRule{request: query.Query{
		ClientIdentity: identity(account),
		Method:         method,
		Path:           resource + "/1",
		Host:           "loans.library",
		Port:           80,
		SourceIP:       netip.MustParseAddr("10.1.0.1"),
	}}
	mutate := func(text string, apply func(*query.Query)) { g.mutations = append(g.mutations, mutation{text, apply}) }
	otherClient := func(q *query.Query) { q.ClientIdentity = identity(pickOther(accounts, "test/debug")) }
	var from *source
	var op operation
	var when []*securityv1beta1.Condition

	kind := rng.IntN(10)
	switch kind {
	case 0: // a public endpoint
		g.request.Path = pick([]string{"/healthz", "/metrics", "/ready"})
		op.Paths = []string{g.request.Path}
	case 1, 2, 3, 4, 5:
		from = fromAccount(account)
		mutate("source principal is", otherClient)
	case 6, 7:
		namespace, _, _ := strings.Cut(account, "/")
		from = &source{Namespaces: []string{namespace}}
		mutate("source principal is", otherClient)
	default:
		from = &source{RequestPrincipals: []string{pick([]string{"*", "https://sso.example/*"})}}
		role := pick(roles)
		g.request.Claims = map[string]any{"iss": "https://sso.example", "sub": "user", "role": role}
		mutate(reasontext.NoToken, func(q *query.Query) { q.Claims = nil })
		if rng.IntN(2) == 0 {
			when = append(when, condition("request.auth.claims[role]", role))
			mutate("JWT claim role is", func(q *query.Query) {
				q.Claims = maps.Clone(q.Claims)
				q.Claims["role"] = pickOther(roles, "guest")
			})
		}
	}
	restricted := kind != 1 // kind 1 is an administrator, who may do anything
	if restricted && op.Paths == nil && rng.IntN(5) > 0 {
		op.Paths = []string{resource + "/*"}
	}
	if op.Paths != nil {
		mutate("path is", func(q *query.Query) { q.Path = pickOther(resources, "/other") + "/1" })
	}
	if restricted && rng.IntN(3) > 0 {
		op.Methods = []string{method}
		mutate("method is", func(q *query.Query) { q.Method = pick(methods) })
	}
	extra := rng.IntN(15)
	switch {
	case !restricted || kind == 0:
	case extra == 0:
		op.Ports = []string{"80"}
		mutate("port is", func(q *query.Query) { q.Port = 9090 })
	case extra == 1:
		op.Hosts = []string{"loans.library"}
		mutate("host is", func(q *query.Query) { q.Host = "loans.example" })
	case extra == 2:
		when = append(when, condition("request.headers[x-version]", "v2"))
		g.request.SetHeader("x-version", "v2")
		mutate("header x-version is", func(q *query.Query) { q.Headers = nil })
	case extra == 3:
		op.NotPaths = []string{"*/secret"}
		mutate("path is", func(q *query.Query) { q.Path = resource + "/secret" })
	}
	g.rule = newRule(from, &op, when...)
	if op.String() == "" {
		g.rule.To = nil
	}
	return g
}

// TestExplanationNamesChangedAttribute takes a request that a rule allows, and
// changes one attribute so that the policy denies it. The explanation should
// name that rule and attribute.
func TestExplanationNamesChangedAttribute(t *testing.T) {
	t.Run("new values", func(t *testing.T) { checkExplanationRate(t, false, 95) })
	// A request that gets the client or the path of another rule is often one
	// change away from that rule too, which is then the better explanation.
	t.Run("values of other rules", func(t *testing.T) { checkExplanationRate(t, true, 90) })
}

func checkExplanationRate(t *testing.T, overlap bool, wantPercent float64) {
	rng := rand.New(rand.NewPCG(1, 2))
	var total, named, first, tied int
	for range 300 {
		generated := make([]generatedRule, 2+rng.IntN(5))
		var rules []*rule
		for i := range generated {
			generated[i] = generateRule(rng, overlap) // independent of i, so any order is equally likely
			rules = append(rules, generated[i].rule)
		}
		set := compileRules(t, rules)
		for i, g := range generated {
			if !set.Decide(toRequest(t, &g.request)).Allowed {
				t.Fatalf("the rule %v denies its own request %s", g.rule, &g.request)
			}
			for _, m := range g.mutations {
				q := g.request
				m.apply(&q)
				r := toRequest(t, &q)
				why := set.Why(r, 1000)
				if why.Decision.Allowed {
					continue
				}
				text := reasontext.Explain(why)
				x := set.Explain(r)
				long := why
				long.Policy = x.Policies[x.Nearest]
				if other := reasontext.Explain(long); other != text {
					t.Fatalf("Why and Explain disagree:\n%s\n%s", text, other)
				}
				parts := strings.Split(text, "; also close is ")
				at := slices.IndexFunc(parts, func(part string) bool {
					return strings.Contains(part, fmt.Sprintf("rules[%d]: %s", i, m.text)) ||
						(m.text == "path is" && strings.Contains(part, reasontext.NoRelatedRule))
				})
				total++
				if at >= 0 {
					named++
				}
				if at == 0 {
					first++
				}
				if len(parts) > 1 {
					tied++
				}
			}
		}
	}
	percent := func(n int) float64 { return 100 * float64(n) / float64(total) }
	t.Logf("of %d denials, %.1f%% name the rule and attribute, %.1f%% name them first, and %.1f%% name several rules",
		total, percent(named), percent(first), percent(tied))
	if percent(named) < wantPercent {
		t.Errorf("%.1f%% of the explanations name the rule and attribute, want at least %v%%", percent(named), wantPercent)
	}
}
