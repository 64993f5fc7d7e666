package authz

import (
	"fmt"
	"testing"
)

// Which path a policy is asked about. A row has the request's path, a pattern that policies name (a last "*" for a prefix), and what comes of a DENY
// and of an ALLOW with it, and of an ALLOW of everything but it.
func TestPoliciesMatchNormalizedPath(t *testing.T) {
	for _, c := range []struct {
		request, pattern        string
		denied, allowed, except bool
	}{
		// What leads elsewhere counts where it leads.
		{"/cart/1", "/cart/*", true, true, false},
		{"/cart/../admin", "/cart/*", false, false, true},
		{"/cart/../admin", "/admin", true, true, false},
		{"/cart/%2e%2E/admin", "/admin", true, true, false},
		{"/cart/..;x/admin", "/admin", true, true, false},
		{`/cart\..\admin`, "/admin", true, true, false},
		{"/cart/./1?next=/../admin", "/cart/1", true, true, false},
		{"/%61dmin", "/admin", true, true, false},
		{"/cart/../admin#x", "/admin", true, true, false},
		// As Istio's BASE has it, these are other paths.
		{"//admin", "/admin", false, false, true},
		{"/a%2Fb", "/a/b", false, false, true},
		// A character that URLs escape may be written either way, in the request.
		{"/café", "/café", true, true, false},
		{"/café", "/caf%C3%A9", true, true, false},
		{"/a b", "/a*", true, true, false},
		{"/x/../a b", "/a%20b", true, true, false},
		// What cannot be normalised is no path that anybody may have.
		{"/cart/\x00", "/cart/*", true, false, false},
		{"/cart/%00", "/other", true, false, false},
	} {
		pattern := Exact(c.pattern)
		if last := len(c.pattern) - 1; c.pattern[last] == '*' {
			pattern = Prefix(c.pattern[:last])
		}
		r := &Request{HTTP: true, Method: "GET", Path: c.request}
		for _, clause := range []Clause{&Path{pattern}, &Header{Name: ":path", Pattern: pattern}} {
			if _, target := clause.(*Header); target && c.request != r.pathWithoutQuery() {
				continue // the pseudo-header has the query as well
			}
			for _, n := range []int{1, 40} { // the latter has an index
				got := [3]bool{
					!isAllowedByClause(Deny, clause, n, r), isAllowedByClause(Allow, clause, n, r),
					isAllowedByClause(Allow, &Not{clause}, n, r),
				}
				if want := [3]bool{c.denied, c.allowed, c.except}; got != want {
					t.Errorf("%q, %T %q, %d policies: denied, allowed, allowed but for it: %v, want %v", c.request,
						clause, c.pattern, n, got, want)
				}
			}
		}
	}
}

func (r *Request) pathWithoutQuery() string { return r.pathFromTarget(r.Path) }

// decideBy asks a set in which one clause is the last of n policies. The others are about other paths.
func isAllowedByClause(a Action, c Clause, n int, r *Request) (allowed bool) {
	policies := []Policy{{Name: "z", Permissions: []Clause{c}, Principals: []Clause{Always{}}}}
	for i := 1; i < n; i++ {
		other := &Path{Exact(fmt.Sprint("/other/", i))}
		policies = append(policies, Policy{
			Name: fmt.Sprint(i), Permissions: []Clause{And{&Header{Name: ":method", Pattern: Exact("PUT")}, other}},
			Principals: []Clause{Always{}},
		})
	}
	return mustCompileSet(a, policies...).Decide(r).Allowed
}

// An index of policies about the header :path finds one by every reading of the path.
func TestIndexedPathHeader(t *testing.T) {
	var policies []Policy
	for _, path := range []string{"/1", "/2", "/3", "/4", "/5", "/a b"} {
		policies = append(policies, policyWith(path, &Header{Name: ":path", Pattern: Exact(path)}))
	}
	s := mustCompileSet(Deny, policies...)
	for _, c := range []struct {
		request Request
		want    string
	}{
		{Request{HTTP: true, Path: "/2"}, "/2"},
		{Request{HTTP: true, Path: "/a b"}, "/a b"},
		{Request{HTTP: true, Path: "/x", OtherPaths: []string{"/3"}}, "/3"},
		{Request{HTTP: true, Path: "/%00"}, "/1"},
		{Request{HTTP: true}, ""},
	} {
		if got := s.Decide(&c.request).Policy; got != c.want {
			t.Errorf("%q: denied by %q, want %q", c.request.Path, got, c.want)
		}
	}
}

// What a listener has normalised stays as it is, whatever its rules.
func TestPrenormalizedPathIsUnchanged(t *testing.T) {
	r := &Request{HTTP: true, Method: "GET", Path: "/cart/../admin", PathNormalized: true}
	if !isAllowedByClause(Allow, &Path{Prefix("/cart/")}, 1, r) ||
		!isAllowedByClause(Deny, &Path{Exact("/admin")}, 1, r) {
		t.Error("the path was changed")
	}
}

// Where routes do not look at path parameters, clauses about the path do not either; those about the header do.
func TestIgnoredPathParameters(t *testing.T) {
	for path, want := range map[string]bool{
		"/admin": true, "/admin;x=1": true, "/admin;x?q": true, "/;x/admin": false, "/other;/admin": false,
	} {
		r := &Request{HTTP: true, Method: "GET", Path: path, IgnorePathParameters: true}
		if got := !isAllowedByClause(Deny, &Path{Exact("/admin")}, 1, r); got != want {
			t.Errorf("%s: denied %v", path, got)
		}
		if got := !isAllowedByClause(Deny, &Header{Name: ":path", Pattern: Exact("/admin")}, 1,
			r); got != (path == "/admin") {
			t.Errorf("%s by the header: denied %v", path, got)
		}
	}
}

// A server may take a path for others as well: a denial goes by any of them, a permission by the path alone, and an exception by any again.
func TestOtherPaths(t *testing.T) {
	template, err := ParseTemplate("/admin/*")
	if err != nil {
		t.Fatal(err)
	}
	r := &Request{
		HTTP: true, Method: "GET", Path: "/caf%C3%A9?q", PathNormalized: true,
		OtherPaths: []string{"/café", "/admin/x"},
	}
	for _, c := range []struct {
		clause                  Clause
		denied, allowed, except bool
	}{
		{&Path{Exact("/caf%C3%A9")}, true, true, false},
		{&Path{Exact("/café")}, true, false, false},
		{&Path{Prefix("/admin/")}, true, false, false},
		{&Path{Exact("/other")}, false, false, true},
		{&URITemplate{template}, true, false, false},
		{&Header{Name: ":path", Pattern: Exact("/café?q")}, true, false, false},
		{&Header{Name: ":path", Pattern: Exact("/café?q"), Invert: true}, true, false, false},
		{&Header{Name: ":path", Pattern: Exact("/caf%C3%A9?q")}, true, true, false},
	} {
		for _, n := range []int{1, 40} {
			got := [3]bool{
				!isAllowedByClause(Deny, c.clause, n, r), isAllowedByClause(Allow, c.clause, n, r),
				isAllowedByClause(Allow, &Not{c.clause}, n, r),
			}
			if want := [3]bool{c.denied, c.allowed, c.except}; got != want {
				t.Errorf("%+v, %d policies: denied, allowed, allowed but for it: %v, want %v", c.clause, n, got, want)
			}
		}
	}
	x := mustCompileSet(Deny, Policy{"p", []Clause{&Path{Exact("/café")}}, []Clause{Always{}}}).Explain(r)
	if got := x.Policies[0].Reasons[0].Got; got != `"/caf%C3%A9" or "/café" (ambiguous)` {
		t.Error(got)
	}
	tcp := *r
	if tcp.HTTP = false; !isAllowedByClause(Deny, &Path{Exact("/café")}, 1, &tcp) {
		t.Error("a connection has a path")
	}
}
