package authz

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// wants asks for the value 1 in a header.
func wants(name string) Clause { return &Header{Name: name, Pattern: Exact("1")} }

// wantsAny is a choice of the headers 0 to n-1.
func wantsAny(n int) Or {
	var all Or
	for i := range n {
		all = append(all, wants(fmt.Sprint(i)))
	}
	return all
}

// having is a GET that has what wants asks for.
func having(names ...string) *Request {
	h := mapHeaders{}
	for _, name := range names {
		h[name] = []string{"1"}
	}
	return &Request{HTTP: true, Method: "GET", Path: "/", Headers: h}
}

func methodIs(name string) Clause { return &Header{Name: ":method", Pattern: Exact(name)} }

// Of a policy that matched, the reasons are what made it match; of another, what has to change.
func TestReasonsOfPolicies(t *testing.T) {
	a, b, c, d := wants("a"), wants("b"), wants("c"), wants("d")
	var methods Or
	for i := range minParts {
		methods = append(methods, methodIs(fmt.Sprint(i)))
	}
	for _, row := range []struct {
		what    string
		clause  Clause
		request *Request
		want    string
	}{
		{"what holds for all has no reason", Always{}, having(), ``},
		{"all of an And", And{a, b}, having("a", "b"), `
header a: "1" matches "1"
header b: "1" matches "1"`},
		{"the first of an Or that holds", Or{a, b, c}, having("b", "c"), `
header b: "1" matches "1"`},
		{"… of a long one too", wantsAny(minParts), having("3", "4"), `
header 3: "1" matches "1"`},
		{"the first of an And that fails, below Not", &Not{And{a, b, c}}, having("a"), `
header b: absent matches not "1"`},
		{"all of an Or, below Not", &Not{Or{methodIs("PUT"), methodIs("POST"), a}}, having(), `
header :method: "GET" matches not "PUT" and not "POST"
header a: absent matches not "1"`},

		{"what fails of an And", And{a, b, c}, having("b"), `
header a: expected "1", got absent
header c: expected "1", got absent`},
		{"one attribute is one reason", And{methodIs("PUT"), a, methodIs("POST")}, having(), `
header :method: expected "PUT" and "POST", got "GET"
header a: expected "1", got absent`},
		{"the same clause twice", And{a, b, b}, having(), `
header a: expected "1", got absent
header b: expected "1", got absent`},
		{"a choice of values", Or{methodIs("PUT"), methodIs("POST"), methodIs("HEAD")}, having(), `
header :method: expected "PUT" or "POST" or "HEAD", got "GET"`},
		{"… a long one", methods, having(), `
header :method: expected "0" or "1" or "2" or "3" or "4" or "5" or "6" or "7" or "8" or "9", got "GET"`},
		{"what holds of an Or, below Not", &Not{Or{a, b, c}}, having("a", "c"), `
header a: expected not "1", got "1"
header c: expected not "1", got "1"`},
		{"any of an And, below Not", &Not{And{a, b}}, having("a", "b"), `
one of the following:
- header a: expected not "1", got "1"
- header b: expected not "1", got "1"`},
		{"two choices stay apart", And{Or{a, b}, Or{c, d}}, having(), `
one of the following:
- header a: expected "1", got absent
- header b: expected "1", got absent
one of the following:
- header c: expected "1", got absent
- header d: expected "1", got absent`},
		{"a choice in a choice", Or{d, And{a, Or{b, c}}}, having(), `
one of the following:
- header a: expected "1", got absent
  one of the following:
  - header b: expected "1", got absent
  - header c: expected "1", got absent
- header d: expected "1", got absent`},
		{"… with nothing beside it", Or{Or{a, b}, c}, having(), `
one of the following:
- one of the following:
  - header a: expected "1", got absent
  - header b: expected "1", got absent
- header c: expected "1", got absent`},
	} {
		lines := strings.Split(strings.TrimSuffix(compiled(Allow, asks("p", row.clause)).Explain(row.request).String(), "\n"), "\n")
		got := ""
		for _, line := range lines[2:] { // after the verdict and the policy
			got += "\n" + strings.TrimPrefix(line, "    ")
		}
		if got != row.want {
			t.Errorf("%s:%s\nwant%s", row.what, got, row.want)
		}
	}
}

// The nearest policy is the first of those that the fewest clauses kept from matching. Of a choice the best alternative counts.
func TestNearestPolicy(t *testing.T) {
	a, b, c, d := wants("a"), wants("b"), wants("c"), wants("d")
	for _, row := range []struct {
		what          string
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
		s := compiled(Allow, asks("0", row.first), asks("1", row.second))
		if got := s.Explain(having()).Nearest; got != row.want {
			t.Errorf("%s: Explain says %d", row.what, got)
		}
		if got := s.Why(having(), 100).Policy.Policy; got != fmt.Sprint(row.want) {
			t.Errorf("%s: Why says %s", row.what, got)
		}
	}
	if got := compiled(Allow, asks("p", a)).Explain(having()).Nearest; got != 0 {
		t.Errorf("the only policy: Explain says %d", got)
	}
}

// ExplainTop keeps the policy that decided, then the others that match, then the nearest, and lists them in the set's order.
func TestTopPolicies(t *testing.T) {
	s := compiled(Allow, asks("p", wants("a"), wants("b")), asks("q", wants("c")), asks("r", wants("d")), asks("s", wants("e")))
	for _, c := range []struct {
		request *Request
		n       int
		want    string
		nearest int
	}{
		{having(), -1, "", -1},
		{having(), 0, "", -1},
		{having(), 1, "q", 0},
		{having(), 3, "qrs", 0},
		{having(), 9, "pqrs", 1},
		{having("d", "e"), 1, "r", -1},
		{having("d", "e"), 2, "rs", -1},
		{having("d", "e"), 3, "qrs", -1},
	} {
		x, got := s.ExplainTop(c.request, c.n), ""
		for _, p := range x.Policies {
			got += p.Policy
		}
		if got != c.want || x.Nearest != c.nearest || x.Omitted != 4-len(c.want) {
			t.Errorf("%d for %v: %q, nearest %d, %d omitted; want %q, nearest %d", c.n, c.request.Headers, got, x.Nearest, x.Omitted, c.want, c.nearest)
		}
	}
}

// Values has each attribute once, wherever a policy asks for it.
func TestValuesOfAnExplanation(t *testing.T) {
	var paths Or
	for i := range minParts {
		paths = append(paths, &Path{Exact(fmt.Sprint("/", i))})
	}
	s := compiled(Allow,
		Policy{"p", []Clause{And{wants("a"), &Not{wants("b")}}, wants("a")}, []Clause{wants("c")}},
		asks("q", paths),
	)
	want := []Value{{"header a", `"1"`}, {"header b", "absent"}, {"header c", "absent"}, {"path", `"/"`}}
	if got := s.Explain(having("a")).Values; !reflect.DeepEqual(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestExplanationsAsText(t *testing.T) {
	p, q := asks("p", wants("a")), asks("q", wants("b"))
	nameless, err := CompileOrdered([]Rule{{Deny, asks("", Always{})}})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		explanation fmt.Stringer
		want        string
	}{
		{compiled(Allow).Explain(having()), `
denied by ALLOW set: no policy matched`},
		{compiled(Deny).Explain(having()), `
allowed by DENY set: no policy matched`},
		{compiled(Allow, p, q).Explain(having("b")), `
allowed by ALLOW set: policy q matched
  p did not match
    header a: expected "1", got absent
  q matched
    header b: "1" matches "1"`},
		{compiled(Allow, p, q).Explain(having()), `
denied by ALLOW set: no policy matched
  p did not match (closest)
    header a: expected "1", got absent
  q did not match
    header b: expected "1", got absent`},
		{compiled(Log, p, q).ExplainTop(having(), 1), `
allowed by LOG set: no policy matched
  p did not match (closest)
    header a: expected "1", got absent
  and 1 more`},
		{nameless.Explain(having()), `
denied by DENY set: no policy matched
  an unnamed DENY policy matched`},
		{Chain{
			{Shadow: compiled(Deny), Provider: "opa"},
			{Enforced: compiled(Deny, asks("all", Always{}))},
			{Shadow: compiled(Allow), Enforced: compiled(Allow)},
		}.Explain(having()), `
denied by all
stage 1, CUSTOM rules for provider "opa": allowed by DENY set: no policy matched
stage 2: denied by DENY set: policy all matched
    all matched
stage 3 (not reached), dry run: denied by ALLOW set: no policy matched
stage 3 (not reached): denied by ALLOW set: no policy matched`},
	} {
		if got, want := c.explanation.String(), c.want[1:]+"\n"; got != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
	}
}
