package authz

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// newHeaderEqualsOneClause returns a clause that requires the named header to
// have the value "1".
func newHeaderEqualsOneClause(name string) Clause { return &Header{Name: name, Pattern: Exact("1")} }

// newOrOfHeaderClauses returns an Or of newHeaderEqualsOneClause clauses for
// the headers named "0" to n-1.
func newOrOfHeaderClauses(n int) Or {
	var all Or
	for i := range n {
		all = append(all, newHeaderEqualsOneClause(fmt.Sprint(i)))
	}
	return all
}

// requestWithHeaders returns a GET request in which each named header has the
// value "1".
func requestWithHeaders(names ...string) *Request {
	h := fakeHeaders{}
	for _, name := range names {
		h[name] = []string{"1"}
	}
	return &Request{HTTP: true, Method: "GET", Path: "/", Headers: h}
}

func exactMethodClause(name string) Clause { return &Header{Name: ":method", Pattern: Exact(name)} }

// TestExplainPolicyReasons verifies that the reasons of a matching policy are
// the clauses that made it match, and that the reasons of any other policy are
// the clauses that would have to change.
func TestExplainPolicyReasons(t *testing.T) {
	a, b, c, d := newHeaderEqualsOneClause("a"), newHeaderEqualsOneClause("b"), newHeaderEqualsOneClause("c"),
		newHeaderEqualsOneClause("d")
	var methods Or
	for i := range minIndexedOperands {
		methods = append(methods, exactMethodClause(fmt.Sprint(i)))
	}
	for _, row := range []struct {
		name    string
		clause  Clause
		request *Request
		want    string
	}{
		{"what holds for all has no reason", Always{}, requestWithHeaders(), ``},
		{"all of an And", And{a, b}, requestWithHeaders("a", "b"), `
header a is "1"
header b is "1"`},
		{"the first of an Or that holds", Or{a, b, c}, requestWithHeaders("b", "c"), `
header b is "1"`},
		{"… of a long one too", newOrOfHeaderClauses(minIndexedOperands), requestWithHeaders("3", "4"), `
header 3 is "1"`},
		{"the first of an And that fails, below Not", &Not{And{a, b, c}}, requestWithHeaders("a"), `
header b is none, which is not "1"`},
		{"all of an Or, below Not", &Not{Or{exactMethodClause("PUT"), exactMethodClause("POST"), a}},
			requestWithHeaders(), `
method is "GET", which is not "PUT" and not "POST"
header a is none, which is not "1"`},

		{"what fails of an And", And{a, b, c}, requestWithHeaders("b"), `
header a is none, expected "1"
header c is none, expected "1"`},
		{"one attribute is one reason", And{exactMethodClause("PUT"), a, exactMethodClause("POST")},
			requestWithHeaders(), `
method is "GET", expected "PUT" and "POST"
header a is none, expected "1"`},
		{"the same clause twice", And{a, b, b}, requestWithHeaders(), `
header a is none, expected "1"
header b is none, expected "1"`},
		{"a choice of values", Or{
			exactMethodClause("PUT"), exactMethodClause("POST"), exactMethodClause("HEAD"),
		}, requestWithHeaders(), `
method is "GET", expected "PUT" or "POST" or "HEAD"`},
		{"… a long one", methods, requestWithHeaders(), `
method is "GET", expected "0" or "1" or "2" or "3" or "4" or "5" or "6" or "7" or "8" or "9"`},
		{"what holds of an Or, below Not", &Not{Or{a, b, c}}, requestWithHeaders("a", "c"), `
header a is "1", expected not "1"
header c is "1", expected not "1"`},
		{"any of an And, below Not", &Not{And{a, b}}, requestWithHeaders("a", "b"), `
any one of these would have to match:
* header a is "1", expected not "1"
* header b is "1", expected not "1"`},
		{"two choices stay apart", And{Or{a, b}, Or{c, d}}, requestWithHeaders(), `
any one of these would have to match:
* header a is none, expected "1"
* header b is none, expected "1"
any one of these would have to match:
* header c is none, expected "1"
* header d is none, expected "1"`},
		{"a choice in a choice", Or{d, And{a, Or{b, c}}}, requestWithHeaders(), `
any one of these would have to match:
* header d is none, expected "1"
* header a is none, expected "1"
  any one of these would have to match:
  * header b is none, expected "1"
  * header c is none, expected "1"`},
		{"… with nothing beside it", Or{Or{a, b}, c}, requestWithHeaders(), `
any one of these would have to match:
* any one of these would have to match:
  * header a is none, expected "1"
  * header b is none, expected "1"
* header c is none, expected "1"`},
	} {
		lines := strings.Split(strings.TrimSuffix(mustCompileSet(Allow,
			policyWithClauses("p", row.clause)).Explain(row.request).String(), "\n"), "\n")
		got := ""
		for _, line := range lines[2:] { // skip the decision and policy lines
			got += "\n" + strings.TrimPrefix(line, "       ")
		}
		if got != row.want {
			t.Errorf("%s: reasons:%s\nwant:%s", row.name, got, row.want)
		}
	}
}

// TestExplainReportsClosestPolicy verifies which policy an explanation reports
// as closest to matching a request. If the request satisfies no clause, it is the
// first policy with the fewest failing clauses. For an Or, only the alternative with the fewest failing
// clauses is counted.
func TestExplainReportsClosestPolicy(t *testing.T) {
	a, b, c, d := newHeaderEqualsOneClause("a"), newHeaderEqualsOneClause("b"), newHeaderEqualsOneClause("c"),
		newHeaderEqualsOneClause("d")
	for _, row := range []struct {
		name          string
		first, second Clause
		want          int
	}{
		{"fewer clauses", And{a, b}, c, 1},
		{"as many", a, b, 0},
		{"a choice is one clause", And{a, b}, Or{And{a, b, c}, d}, 1},
		{"… and not none", a, Or{b, c}, 0},
		{"… or as many as its best alternative", Or{And{a, b}, And{c, d}}, a, 1},
		{"what no request can match is furthest", &Not{Always{}}, And{a, b, c, d}, 1},
	} {
		s := mustCompileSet(Allow, policyWithClauses("0", row.first), policyWithClauses("1", row.second))
		if got := s.Explain(requestWithHeaders()).Nearest; got != row.want {
			t.Errorf("%s: Explain().Nearest = %d, want %v", row.name, got, row.want)
		}
		if got := s.Why(requestWithHeaders(), 100).Policy.Policy; got != fmt.Sprint(row.want) {
			t.Errorf("%s: Why() names policy %s, want %v", row.name, got, row.want)
		}
	}
	if got := mustCompileSet(Allow, policyWithClauses("p", a)).Explain(requestWithHeaders()).Nearest; got != 0 {
		t.Errorf("Explain().Nearest with one policy = %d, want 0", got)
	}
}

// TestExplainTopPicksMostRelevantPolicies verifies which policies ExplainTop
// includes when their number is limited. The policy that decided the request
// has priority, then other matching policies, then the policies with the fewest
// failed clauses. The included policies must be listed in evaluation order.
func TestExplainTopPicksMostRelevantPolicies(t *testing.T) {
	s := mustCompileSet(Allow, policyWithClauses("p", newHeaderEqualsOneClause("a"), newHeaderEqualsOneClause("b")),
		policyWithClauses("q", newHeaderEqualsOneClause("c")),
		policyWithClauses("r", newHeaderEqualsOneClause("d")), policyWithClauses("s", newHeaderEqualsOneClause("e")))
	for _, c := range []struct {
		request *Request
		n       int
		want    string
		nearest int
	}{
		{requestWithHeaders(), -1, "", -1},
		{requestWithHeaders(), 0, "", -1},
		{requestWithHeaders(), 1, "q", 0},
		{requestWithHeaders(), 3, "qrs", 0},
		{requestWithHeaders(), 9, "pqrs", 1},
		{requestWithHeaders("d", "e"), 1, "r", -1},
		{requestWithHeaders("d", "e"), 2, "rs", -1},
		{requestWithHeaders("d", "e"), 3, "qrs", -1},
	} {
		x, got := s.ExplainTop(c.request, c.n), ""
		for _, p := range x.Policies {
			got += p.Policy
		}
		if got != c.want {
			t.Errorf("ExplainTop(%v, %d): policies = %q, want %q", c.request.Headers, c.n, got, c.want)
		}
		if x.Nearest != c.nearest {
			t.Errorf("ExplainTop(%v, %d): Nearest = %d, want %d", c.request.Headers, c.n, x.Nearest, c.nearest)
		}
		if want := 4 - len(c.want); x.Omitted != want {
			t.Errorf("ExplainTop(%v, %d): Omitted = %d, want %d", c.request.Headers, c.n, x.Omitted, want)
		}
	}
}

// TestExplanationValues verifies that Explanation.Values lists each request
// attribute that the policies test exactly once, wherever the attribute appears
// in a policy.
func TestExplanationValues(t *testing.T) {
	var paths Or
	for i := range minIndexedOperands {
		paths = append(paths, &Path{Exact(fmt.Sprint("/", i))})
	}
	s := mustCompileSet(Allow,
		Policy{
			"p", []Clause{
				And{newHeaderEqualsOneClause("a"), &Not{newHeaderEqualsOneClause("b")}}, newHeaderEqualsOneClause("a"),
			}, []Clause{newHeaderEqualsOneClause("c")},
		},
		policyWithClauses("q", paths),
	)
	want := []Value{{"header a", `"1"`}, {"header b", "absent"}, {"header c", "absent"}, {"path", `"/"`}}
	if got := s.Explain(requestWithHeaders("a")).Values; !reflect.DeepEqual(got, want) {
		t.Errorf("Explain().Values = %v, want %v", got, want)
	}
}

func TestExplanationString(t *testing.T) {
	p, q := policyWithClauses("p", newHeaderEqualsOneClause("a")), policyWithClauses("q", newHeaderEqualsOneClause("b"))
	nameless, err := CompileOrdered([]Rule{{Deny, policyWithClauses("", Always{})}})
	testutil.NoError(t, err)
	for _, c := range []struct {
		explanation fmt.Stringer
		want        string
	}{
		{mustCompileSet(Allow).Explain(requestWithHeaders()), `
ALLOW policies: no rule matches, so the request is denied`},
		{mustCompileSet(Deny).Explain(requestWithHeaders()), `
DENY policies: no rule matches, so the request is passed to the next step`},
		{mustCompileSet(Allow, p, q).Explain(requestWithHeaders("b")), `
ALLOW policies: a rule matches, so the request is allowed
   - p does not match
       header a is none, expected "1"
   + q matches
       header b is "1"`},
		{mustCompileSet(Allow, p, q).Explain(requestWithHeaders()), `
ALLOW policies: no rule matches, so the request is denied
   - p does not match (closest rule)
       header a is none, expected "1"
   - q does not match
       header b is none, expected "1"`},
		{mustCompileSet(Log, p, q).ExplainTop(requestWithHeaders(), 1), `
AUDIT policies: no rule matches
   - p does not match (closest rule)
       header a is none, expected "1"
   … and 1 more`},
		{nameless.Explain(requestWithHeaders()), `
DENY policies: a rule matches, so the request is denied
   + (unnamed) matches every request`},
		{Chain{
			{Shadow: mustCompileSet(Deny), Provider: "opa"},
			{Enforced: mustCompileSet(Deny, policyWithClauses("all", Always{}))},
			{Shadow: mustCompileSet(Allow), Enforced: mustCompileSet(Allow)},
		}.Explain(requestWithHeaders()), `
DENY: policy all matches
1. CUSTOM policies: no rule matches, so no extension provider is called
2. DENY policies: a rule matches, so the request is denied
   + all matches every request
3. ALLOW (dry run) policies: no rule matches, so the request would be denied` +
			` (not evaluated: the request is already denied above)
4. ALLOW policies: no rule matches, so the request is denied (not evaluated: the request is already denied above)`},
	} {
		if got, want := c.explanation.String(), c.want[1:]+"\n"; got != want {
			t.Errorf("String() =\n%swant\n%s", got, want)
		}
	}
}
