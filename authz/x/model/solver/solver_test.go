package solver

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// A dimension is an attribute with clauses on it, and values to try by brute force.
type dimension struct {
	clauses []authz.Clause
	values  []string
	set     func(*query.Query, string)
}

// words returns all concatenations of one to n parts.
func words(n int, parts ...string) []string {
	all := slices.Clone(parts)
	if n > 1 {
		for _, w := range words(n-1, parts...) {
			for _, p := range parts {
				all = append(all, w+p)
			}
		}
	}
	return all
}

func dimensions() []dimension {
	path := func(p authz.Pattern) authz.Clause { return &authz.Path{Pattern: p} }
	template := func(text string) authz.Clause { return &authz.URITemplate{Template: must(authz.ParseTemplate(text))} }
	header := func(name string, p authz.Pattern) authz.Clause { return &authz.Header{Name: name, Pattern: p} }
	peer := func(p authz.Pattern) authz.Clause { return &authz.FilterStateIs{Key: authz.PeerPrincipal, Pattern: p} }
	ip := func(of authz.Address, r string) authz.Clause {
		return &authz.IP{Of: of, Range: netip.MustParsePrefix(r)}
	}
	claim := func(test authz.ValueTest, path ...string) authz.Clause {
		return &authz.MetadataIs{Filter: "envoy.filters.http.jwt_authn", Path: append([]string{"payload"}, path...), Value: test}
	}
	text := func(p authz.Pattern) authz.ValueTest { return &authz.ValueString{Pattern: p} }
	list := func(p authz.Pattern) authz.ValueTest { return &authz.ValueListHas{Element: text(p)} }
	group := func(p authz.Pattern) authz.Clause {
		return claim(authz.ValueAnyOf{list(p), text(p)}, "org", "groups")
	}
	tier := func(test authz.ValueTest) authz.Clause {
		return &authz.MetadataIs{Filter: "lua", Path: []string{"user", "tier"}, Value: test}
	}
	return []dimension{
		{
			[]authz.Clause{
				path(authz.Prefix("/a")), path(authz.Suffix("/b")), path(authz.Exact("/A/b").IgnoreCase()),
				path(must(authz.Regex(`^(/[ab]){2,3}$`))), template("/*/b/**"), template("/a/**/b"),
			},
			append(words(3, "/a", "/b", "/["), "/", "/A/b", "/a/B", "/ab/b", "/a//b", "/a/b/"),
			func(q *query.Query, v string) { q.Path = v },
		},
		{
			[]authz.Clause{header("host", authz.Contains("h")), header(":authority", authz.Suffix(":80")), header("host", authz.Prefix("_"))},
			[]string{"h", "H", "q", "h:80", "H:80", "q:80", "_h"},
			func(q *query.Query, v string) { q.Host = v },
		},
		{
			[]authz.Clause{header(":method", authz.Exact("GET")), header(":method", authz.Prefix("g").IgnoreCase())},
			[]string{"GET", "get", "PUT"},
			func(q *query.Query, v string) { q.Method = v },
		},
		{
			[]authz.Clause{
				header("x-a", authz.Exact("")), header("X-A", authz.Prefix("é")), header("x-a", authz.Suffix(" b")),
				&authz.Header{Name: "x-a", Test: authz.HeaderPresent}, &authz.Header{Name: "x-a", Test: authz.HeaderPresent, Present: true},
			},
			[]string{"none", "", "é", "é b", "a b", "a"},
			func(q *query.Query, v string) {
				if v != "none" {
					q.SetHeader("x-a", v)
				}
			},
		},
		{
			[]authz.Clause{
				peer(must(authz.Regex(".*/ns/a/.*"))), peer(must(authz.Regex("spiffe://.*/sa/b"))),
				peer(authz.Exact("spiffe://td/ns/a/sa/b")), peer(must(authz.Regex(".+"))),
			},
			[]string{"", "td/ns/a/sa/b", "q/ns/a/sa/b", "td/ns/q/sa/b", "td/ns/a/sa/q", "td/ns/q/sa/q"},
			func(q *query.Query, v string) { q.ClientIdentity = v },
		},
		{
			[]authz.Clause{
				group(authz.Prefix("g")), group(authz.Exact("g1")), group(authz.Exact("Büro")), claim(list(authz.Prefix("")), "org", "groups"),
				claim(text(authz.Exact("i")), "iss"), claim(list(authz.Exact("i")), "iss"), claim(list(authz.Exact("s")), "sub"),
			},
			append(words(2, " ", "g ", "g1 ", "Büro "), "g1", "g", "none"),
			func(q *query.Query, v string) {
				if v != "none" {
					q.Claims = map[string]any{"iss": "i", "org": map[string]any{"groups": textOrList(v)}}
				}
			},
		},
		{
			[]authz.Clause{tier(text(authz.Exact("a"))), tier(list(authz.Exact("a"))), tier(list(authz.Suffix("b")))},
			[]string{"a", "b", "a ", "b ", "a b"},
			func(q *query.Query, v string) {
				q.Metadata = map[string]map[string]any{"lua": {"user": map[string]any{"tier": textOrList(v)}}}
			},
		},
		{
			[]authz.Clause{
				&authz.ServerName{Pattern: authz.Exact("")}, &authz.ServerName{Pattern: authz.Suffix(".a")},
				&authz.ServerName{Pattern: authz.Prefix("B")}, &authz.ServerName{Pattern: authz.Prefix("_")},
			},
			[]string{"", "q.a", "B.a", "q", "_q"},
			func(q *query.Query, v string) { q.ServerName = v },
		},
		{
			[]authz.Clause{header(":scheme", authz.Exact("https"))},
			[]string{"http", "https"},
			func(q *query.Query, v string) { q.Scheme = v },
		},
		{
			[]authz.Clause{
				ip(authz.DestinationIP, "10.0.0.0/24"), ip(authz.DestinationIP, "10.0.0.0/26"), ip(authz.DestinationIP, "10.0.0.64/31"),
				ip(authz.DestinationIP, "10.0.0.67/32"), ip(authz.DestinationIP, "10.0.0.68/30"), ip(authz.DestinationIP, "10.0.0.64/29"),
				ip(authz.DestinationIP, "128.0.0.0/1"), ip(authz.DestinationIP, "::/0"),
			},
			[]string{"10.0.0.0", "10.0.0.65", "10.0.0.66", "10.0.0.67", "10.0.0.71", "10.0.0.72", "10.0.1.0", "255.0.0.0", "::1"},
			func(q *query.Query, v string) { q.DestinationIP = netip.MustParseAddr(v) },
		},
		{
			[]authz.Clause{ip(authz.RemoteIP, "10.0.0.0/8"), ip(authz.DirectRemoteIP, "10.0.0.0/16"), ip(authz.SourceIP, "0.0.0.0/0")},
			words(2, "9.0.0.1 ", "10.1.0.1 ", "10.0.0.1 ", "::1 ")[4:],
			func(q *query.Query, v string) {
				q.SourceIP = netip.MustParseAddr(strings.Fields(v)[0])
				q.RemoteIP = netip.MustParseAddr(strings.Fields(v)[1])
			},
		},
		{
			[]authz.Clause{
				&authz.DestinationPort{From: 80, To: 81}, &authz.DestinationPort{From: 2, To: 65536},
				&authz.DestinationPort{From: 0, To: 65535}, &authz.DestinationPort{From: 3, To: 9000},
			},
			[]string{"1", "2", "80", "81", "9000", "65535"},
			func(q *query.Query, v string) { must(fmt.Sscan(v, &q.Port)) },
		},
	}
}

// textOrList returns the words of v as a JSON list if v has a space, and otherwise v.
func textOrList(v string) any {
	if !strings.Contains(v, " ") {
		return v
	}
	list := []any{}
	for word := range strings.FieldsSeq(v) {
		list = append(list, word)
	}
	return list
}

// setOf returns a policy set with one rule, which has only the clause c.
func setOf(action authz.Action, c authz.Clause) *authz.PolicySet {
	policy := authz.Policy{Name: "p", Permissions: []authz.Clause{c}, Principals: []authz.Clause{authz.Always{}}}
	return must(authz.Compile(action, []authz.Policy{policy}))
}

// For each attribute, the solver must find every combination of matching and failing
// clauses that some value has, and no other. A choice among combinations must then be
// possible if one of them is.
func TestCombinationsOfClauses(t *testing.T) {
	for i, d := range dimensions() {
		s := New(Options{Paths: pathnorm.Base})
		var sets []*authz.PolicySet
		for _, c := range d.clauses {
			sets = append(sets, setOf(authz.Allow, c))
		}
		matching := func(q query.Query) (bits int) {
			for j, set := range sets {
				if (authz.Chain{{Enforced: set}}).Decide(must(q.ToAuthzRequest(pathnorm.Base))).Allowed {
					bits |= 1 << j
				}
			}
			return bits
		}
		valueWith := map[int]string{}
		for _, v := range d.values {
			q := query.Query{Method: "GET", Path: "/"}
			d.set(&q, v)
			valueWith[matching(q)] = v
		}
		// combination says that the clauses in mask match as in bits.
		combination := func(bits, mask int) Formula {
			var parts []Formula
			for j, set := range sets {
				if mask>>j&1 == 1 {
					parts = append(parts, constant(bits>>j&1 == 1)*s.AnyRule(set, View{}))
				}
			}
			return s.And(parts...)
		}
		var possible []int
		for bits := range 1 << len(sets) {
			q, ok := s.Solve(combination(bits, 1<<len(sets)-1))
			if ok {
				possible = append(possible, bits)
			}
			if ok && matching(q) != bits {
				t.Errorf("dimension %d: %v matches the clauses %b, want %b", i, &q, matching(q), bits)
			}
			if v, exists := valueWith[bits]; exists && !ok {
				t.Errorf("dimension %d: the solver missed %q for the clauses %b", i, v, bits)
			}
		}
		for seed := range 100 {
			r := rand.New(rand.NewPCG(uint64(seed), 3))
			var goals []Formula
			remaining := slices.Clone(possible)
			for range 4 {
				a, b := r.Int(), r.Int()
				maskA := 1 << r.IntN(len(sets))
				maskB := 1 << r.IntN(len(sets))
				maskB |= 1 << r.IntN(len(sets))
				goals = append(goals, s.Or(combination(a, maskA), combination(b, maskB)))
				remaining = slices.DeleteFunc(remaining, func(bits int) bool {
					return (bits^a)&maskA != 0 && (bits^b)&maskB != 0
				})
			}
			if _, got := s.Solve(goals...); got != (len(remaining) > 0) {
				t.Errorf("dimension %d, seed %d: satisfiable = %t, but the combinations %b fit", i, seed, got, remaining)
			}
		}
		if s.Err() != nil {
			t.Errorf("dimension %d: %v", i, s.Err())
		}
	}
}

// The clauses are nested and ordered as in xDS, which is more than Istio's
// policies can express. Each example must be real, and none may be missed.
func TestAgreesWithBruteForce(t *testing.T) {
	found := map[bool]int{}
	for seed := range testutil.Scaled(600) {
		r := rand.New(rand.NewPCG(uint64(seed), 1))
		base := query.Query{Method: "GET", Path: "/", IsTCPConnection: seed%8 == 0}
		universe := []query.Query{base}
		var leaves []authz.Clause
		all := dimensions()
		for _, i := range r.Perm(len(all))[:1+r.IntN(3)] {
			leaves = append(leaves, all[i].clauses...)
			var product []query.Query
			for _, v := range all[i].values {
				for _, q := range universe {
					all[i].set(&q, v)
					product = append(product, q)
				}
			}
			universe = product
		}
		var clause func(depth int) authz.Clause
		clause = func(depth int) authz.Clause {
			if depth == 0 {
				return leaves[r.IntN(len(leaves))]
			}
			a, b := clause(depth-1), clause(r.IntN(depth))
			return []authz.Clause{authz.And{a, b}, authz.Or{a, b}, &authz.Not{Clause: a}}[r.IntN(3)]
		}
		p := make([]authz.Policy, 7)
		for i := range p {
			p[i] = authz.Policy{Name: fmt.Sprint(i), Permissions: []authz.Clause{clause(3)}, Principals: []authz.Clause{clause(1)}}
		}
		var chains [2]authz.Chain
		for i := range chains {
			p[r.IntN(len(p))].Principals = []authz.Clause{clause(2)}
			ordered := []authz.Rule{{Policy: p[1]}, {Action: authz.Deny, Policy: p[2]}, {Policy: p[3]}}
			chains[i] = authz.Chain{
				{Shadow: must(authz.Compile(authz.Deny, p[4:5])), Provider: "opa"},
				{Enforced: must(authz.Compile(authz.Deny, p[:1]))},
				{Enforced: must(authz.Compile(authz.Log, p[5:6])), Shadow: must(authz.Compile(authz.Deny, p[6:]))},
				{Enforced: must(authz.CompileOrdered(ordered))},
				{Enforced: must(authz.Compile(authz.Allow, p[5:]))},
			}[:2+r.IntN(4)]
			setup.Of(chains[i][1].Enforced).HasTCPRules = true
		}
		isStopped := func(q query.Query) bool {
			request := must(q.ToAuthzRequest(pathnorm.Base))
			a := chains[0].Decide(request).IfProviderAllows()
			b := chains[1].Decide(request).IfProviderAllows()
			return a.Allowed && (!b.Allowed || (a.Custom == nil && b.Custom != nil))
		}
		s := New(Options{Default: base, Paths: pathnorm.Base})
		examples := slices.Collect(s.Stopped(s.Gate(chains[0], View{}), s.Gate(chains[1], View{}), True))
		if s.Err() != nil {
			t.Fatalf("seed %d: %v", seed, s.Err())
		}
		for _, q := range examples {
			if !isStopped(q) {
				t.Fatalf("seed %d: the evaluator does not confirm %v", seed, &q)
			}
		}
		if examples == nil {
			if i := slices.IndexFunc(universe, isStopped); i >= 0 {
				t.Fatalf("seed %d: the solver missed %v", seed, &universe[i])
			}
		}
		found[examples != nil]++
	}
	if found[true] < found[false]/4 || found[false] < found[true]/4 {
		t.Errorf("%d pairs differ and %d do not, want many of each", found[true], found[false])
	}
}

// Random 3-SAT near its threshold needs far deeper backjumps than policies do.
func TestSearchAgreesWithTruthTable(t *testing.T) {
	const variables = 11
	s := New(Options{})
	for seed := range testutil.Scaled(1000) {
		r := rand.New(rand.NewPCG(uint64(seed), 2))
		var clauses []Formula
		var excluded [1 << variables]bool
		for range 52 {
			var parts []Formula
			mask, negated := 0, r.Int()
			for _, i := range r.Perm(variables)[:3] {
				mask |= 1 << i
				parts = append(parts, Formula(1-2*(negated>>i&1))*s.Has(View{}, Header(fmt.Sprint(i))))
			}
			clauses = append(clauses, s.Or(parts...))
			for row := range excluded {
				excluded[row] = excluded[row] || row&mask == negated&mask
			}
		}
		_, got := s.Solve(s.And(clauses...))
		if want := slices.Contains(excluded[:], false); got != want || s.Err() != nil {
			t.Fatalf("seed %d: satisfiable = %t (%v), want %t", seed, got, s.Err(), want)
		}
	}
}

// The solver must consider every result of normalization, and must know a path to send
// for each path that it considers.
func TestPathsAreThoseThatNormalizationProduces(t *testing.T) {
	paths := words(4, "/", ".", ";", "a", "%", "2f", "%2e", "%32", `\`)
	for c := range 256 {
		paths = append(paths, fmt.Sprintf("%%%02x", c), fmt.Sprintf("a%%%02X", c))
		if c > ' ' && c != '?' && c != '#' {
			paths = append(paths, string(rune(c)))
		}
	}
	for _, o := range []pathnorm.Options{
		pathnorm.None, pathnorm.Base, pathnorm.MergeSlashes, pathnorm.DecodeAndMergeSlashes,
	} {
		excluded := regexp.MustCompile("^(" + unnormalizedPaths(o) + ")$")
		for _, p := range paths {
			p = "/" + p
			if got, _, ok := pathnorm.Normalize(p, o); ok && excluded.MatchString(got) {
				t.Errorf("%+v: %q becomes %q, which the solver rules out", o, p, got)
			}
			if excluded.MatchString(p) {
				continue
			}
			sent := pathToSend(p, o)
			if got, _, ok := pathnorm.Normalize(sent, o); !ok || got != p {
				t.Errorf("%+v: the solver sends %q for %q, but it becomes %q", o, sent, p, got)
			}
		}
	}
}

func TestFindsDotSegmentWithParameters(t *testing.T) {
	s := New(Options{Paths: pathnorm.Base})
	q, ok := s.Solve(s.Matches(View{}, Path, new(authz.Prefix("/..;/"))))
	if want := "/.%2e;/x"; !ok || q.Path != want {
		t.Errorf("got %q, %t; want %q", q.Path, ok, want)
	}
}

func TestSolvesOnlyForPossibleRequests(t *testing.T) {
	s := New(Options{Paths: pathnorm.Base})
	prefix := func(a Attribute, text string) Formula { return s.Matches(View{}, a, new(authz.Prefix(text))) }
	for name, test := range map[string]struct {
		goal Formula
		want bool
	}{
		"two ports":                   {s.And(s.PortIs(80), s.PortIs(81)), false},
		"the port after another":      {s.And(-s.PortIs(90), s.PortIs(91)), true},
		"dot segment":                 {prefix(Path, "/../"), false},
		"query in the path":           {prefix(Path, "/?"), false},
		"query in :path":              {prefix(Header(":path"), "/?"), true},
		"relative :path":              {prefix(Header(":path"), "a"), false},
		"no :path":                    {-s.Has(View{}, Header(":path")), false},
		"empty method":                {s.Is(Method, ""), false},
		"empty host":                  {s.Is(Host, ""), false},
		"space around a header":       {s.Is(Header("a"), " b", "b "), false},
		"space around a claim":        {s.Is(Claim("a"), " b"), true},
		"identity in another format":  {s.Is(Identity, "spiffe://td/vm/a"), true},
		"identity without its scheme": {s.Is(Identity, "td/ns/a/sa/b"), false},
		"namespace with a slash":      {s.And(prefix(Identity, "spiffe://td/ns/a/"), -prefix(Identity, "spiffe://td/ns/a/sa/")), false},
		"list and string":             {s.And(s.Contains(View{}, Claim("a"), new(authz.Exact("b"))), s.Is(Claim("a"), "b")), false},
	} {
		if q, got := s.Solve(test.goal); got != test.want || s.Err() != nil {
			t.Errorf("%s: got %v, %t, %v; want %t", name, &q, got, s.Err(), test.want)
		}
	}
	if q, _ := New(Options{}).Solve(); q.Method != "GET" || q.Path != "/" {
		t.Errorf("request without goals = %v, want GET /", &q)
	}
	q, _ := s.Solve(s.Is(Path, "/p"), s.Is(Param("a"), "1"), s.Is(Param("b"), "2"), -s.Has(View{}, Param("c")))
	if want := "/p?a=1&b=2"; q.Path != want {
		t.Errorf("path = %q, want %q", q.Path, want)
	}
}

func TestConnectionMeetsTCPStage(t *testing.T) {
	onPort := func(port uint32) *authz.PolicySet {
		return setOf(authz.Allow, &authz.DestinationPort{From: port, To: port + 1})
	}
	chain := authz.Chain{{Enforced: onPort(80), TCP: &authz.Stage{Enforced: onPort(5432)}}}
	for isTCP, want := range map[bool]uint16{false: 80, true: 5432} {
		s := New(Options{})
		if q, _ := s.Solve(s.Gate(chain, View{TCP: isTCP}).Passes()); q.Port != want {
			t.Errorf("TCP = %t: the gate admits port %d, want %d", isTCP, q.Port, want)
		}
	}
}

func TestGatesCombineProviders(t *testing.T) {
	s := New(Options{})
	asking := func(provider, path string) *Gate {
		custom := setOf(authz.Deny, &authz.Path{Pattern: authz.Exact(path)})
		return s.Gate(authz.Chain{{Shadow: custom, Provider: provider}}, View{})
	}
	gates := []*Gate{s.Join(), s.Denying(True), asking("opa", "/a"), asking("opa", "/b"), asking("sso", "/a")}
	for i, a := range gates {
		for j, b := range gates {
			if isEqual := a.Key() == b.Key(); isEqual != (i == j) {
				t.Errorf("gates %d and %d have the keys %q and %q", i, j, a.Key(), b.Key())
			}
		}
	}
	both := s.Join(asking("opa", "/a"), asking("sso", "/b"))
	for path, want := range map[string]bool{"/a": true, "/b": true, "/c": false} {
		if _, got := s.Solve(s.Is(Path, path), both.Passes(), both.Asks()); got != want {
			t.Errorf("%s: asks a provider = %t, want %t", path, got, want)
		}
	}
}

func TestIndependentListsAreNotMultiplied(t *testing.T) {
	s := New(Options{Steps: 1})
	var narrow, wide []Formula
	for _, name := range words(3, "a", "b") {
		narrow = append(narrow, s.Is(Header(name), words(3, "v1", "v2", "v3")...))
		wide = append(wide, s.Matches(View{}, Header(name), new(authz.Prefix("v"))))
	}
	if q, ok := s.Solve(s.And(narrow...), -s.And(wide...)); ok || s.Err() != nil {
		t.Errorf("got %v, %t, %v; want a proof that there is no request", &q, ok, s.Err())
	}
}

func TestPuzzleStopsAtLimit(t *testing.T) {
	s := New(Options{Steps: 1000})
	holes := words(2, "a", "b", "c")
	var goals []Formula
	for i := range len(holes) + 1 {
		goals = append(goals, s.Is(Header(fmt.Sprint(i)), holes...))
		for j := range i {
			for _, hole := range holes {
				goals = append(goals, -s.And(s.Is(Header(fmt.Sprint(i)), hole), s.Is(Header(fmt.Sprint(j)), hole)))
			}
		}
	}
	if _, ok := s.Solve(goals...); ok || !errors.Is(s.Err(), ErrLimit) {
		t.Errorf("got %t, %v; want %v", ok, s.Err(), ErrLimit)
	}
	if _, ok := s.Solve(goals[0]); !ok {
		t.Error("an easy search failed after the puzzle")
	}
}

func TestDeclinedClauseIsNoProof(t *testing.T) {
	for _, c := range []authz.Clause{
		&authz.Authenticated{},
		&authz.Header{Name: "a", Test: authz.HeaderInRange, To: 5},
		&authz.Header{Name: "a", Pattern: authz.AddressIn(netip.MustParsePrefix("10.0.0.0/8"))},
		&authz.Header{Name: "a", Pattern: authz.Exact("b"), Invert: true},
		&authz.Header{Name: "a", Pattern: authz.Exact("b"), MissingIsEmpty: true},
		&authz.FilterStateIs{Key: "other", Pattern: authz.Exact("b")},
		&authz.Path{Pattern: must(authz.Regex(`/a\b.*`))},
		&authz.Path{Pattern: must(authz.Regex(`/a^b`))},
		&authz.Path{Pattern: must(authz.Regex(`/(a$)b`))},
		&authz.MetadataIs{Filter: "f", Path: []string{"k"}, Value: &authz.ValueString{Pattern: authz.Exact("b")}, Invert: true},
		&authz.MetadataIs{Filter: "f", Path: []string{"k"}, Value: authz.ValueBool(true)},
	} {
		s := New(Options{})
		s.Solve(s.AnyRule(setOf(authz.Deny, c), View{}))
		if s.Err() == nil {
			t.Errorf("%+v: got no error", c)
		}
	}
}

func TestDisjointTestsHaveNoCommonValue(t *testing.T) {
	s := New(Options{})
	var tests []Formula
	for _, ns := range []string{"a", "ab", "ns", "sa"} {
		for _, p := range []authz.Pattern{
			must(authz.Regex(".*/ns/" + ns + "/.*")), must(authz.Regex(".*/ns/" + ns + ".*/.*")),
			must(authz.Regex("spiffe://.+/ns/" + ns + "/(.+/|)sa/b(/.+)?")), must(authz.Regex(".*/ns/" + ns + "/.*|.*b")),
			authz.Prefix("spiffe://td/ns/" + ns), authz.Prefix("spiffe://td/ns/" + ns + "/sa/b"),
			authz.Exact("spiffe://td/ns/" + ns + "/sa/b.c"), authz.Exact("spiffe://td/ns/" + ns + "/sa/c"),
		} {
			tests = append(tests, s.Matches(View{}, Identity, &p))
		}
	}
	for _, a := range tests {
		for _, b := range tests {
			if q, ok := s.Solve(a, b); ok && s.areDisjoint(s.node(a).test, s.node(b).test) {
				t.Errorf("%s matches both %s and %s", q.ClientIdentity, s.node(a).test.expr, s.node(b).test.expr)
			}
		}
	}
	for i := range 3 {
		if a, b := s.node(tests[2*i]).test, s.node(tests[16+2*i]).test; !s.areDisjoint(a, b) {
			t.Errorf("%s and %s are not recognized as disjoint", a.expr, b.expr)
		}
	}
}
