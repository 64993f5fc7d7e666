package authz

import (
	"fmt"
	"testing"
)

// TestPoliciesMatchNormalizedPath verifies that policies match the normalized
// request path. For example, /cart/../admin matches /admin and not /cart/*.
//
// In a case's pattern, a trailing "*" means a prefix match. Each case is
// checked against three policies: one denies the pattern, one allows it, and
// one allows everything except the pattern.
func TestPoliciesMatchNormalizedPath(t *testing.T) {
	for _, c := range []struct {
		request, pattern        string
		denied, allowed, except bool
	}{
		// A path is matched by the path that it resolves to.
		{"/cart/1", "/cart/*", true, true, false},
		{"/cart/../admin", "/cart/*", false, false, true},
		{"/cart/../admin", "/admin", true, true, false},
		{"/cart/%2e%2E/admin", "/admin", true, true, false},
		{"/cart/..;x/admin", "/admin", true, true, false},
		{`/cart\..\admin`, "/admin", true, true, false},
		{"/cart/./1?next=/../admin", "/cart/1", true, true, false},
		{"/%61dmin", "/admin", true, true, false},
		{"/cart/../admin#x", "/admin", true, true, false},
		// Under Istio's BASE normalization, these are different paths.
		{"//admin", "/admin", false, false, true},
		{"/a%2Fb", "/a/b", false, false, true},
		// A character that URLs escape can be matched in its escaped or
		// unescaped form.
		{"/café", "/café", true, true, false},
		{"/café", "/caf%C3%A9", true, true, false},
		{"/a b", "/a*", true, true, false},
		{"/x/../a b", "/a%20b", true, true, false},
		// A path that cannot be normalized is never allowed.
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
				continue // the pseudo-header includes the query
			}
			for _, n := range []int{1, 40} { // 40 policies are indexed
				got := [3]bool{
					!singleClausePolicyAllows(Deny, clause, n, r), singleClausePolicyAllows(Allow, clause, n, r),
					singleClausePolicyAllows(Allow, &Not{clause}, n, r),
				}
				if want := [3]bool{c.denied, c.allowed, c.except}; got != want {
					t.Errorf("%q, %T %q, %d policies: denied, allowed, allowed by exception = %v, want %v",
						c.request, clause, c.pattern, n, got, want)
				}
			}
		}
	}
}

func (r *Request) pathWithoutQuery() string { return r.pathFromTarget(r.Path) }

// singleClausePolicyAllows reports whether the request r is allowed by a policy
// with the action a and the single clause c. The policy set is padded to n
// policies with others that test unrelated paths. A large n makes the set use
// its index.
func singleClausePolicyAllows(a Action, c Clause, n int, r *Request) (allowed bool) {
	policies := []Policy{{Name: "z", Permissions: []Clause{c}, Principals: []Clause{Always{}}}}
	for i := 1; i < n; i++ {
		other := &Path{Exact(fmt.Sprint("/other/", i))}
		policies = append(policies, Policy{
			Name:        fmt.Sprint(i),
			Permissions: []Clause{And{&Header{Name: ":method", Pattern: Exact("PUT")}, other}},
			Principals:  []Clause{Always{}},
		})
	}
	return mustCompileSet(a, policies...).Decide(r).Allowed
}

// TestIndexFindsPoliciesThatMatchOnPathPseudoHeader covers a policy set that is
// large enough to be indexed and that matches on the :path header. The index
// must find the matching policy whether it names the normalized path or another
// form that is matched, such as the path as it was sent.
func TestIndexFindsPoliciesThatMatchOnPathPseudoHeader(t *testing.T) {
	var policies []Policy
	for _, path := range []string{"/1", "/2", "/3", "/4", "/5", "/a b"} {
		policies = append(policies, policyWithClauses(path, &Header{Name: ":path", Pattern: Exact(path)}))
	}
	s := mustCompileSet(Deny, policies...)
	for _, c := range []struct {
		request Request
		want    string
	}{
		{Request{HTTP: true, Path: "/2"}, "/2"},
		{Request{HTTP: true, Path: "/a b"}, "/a b"},
		{Request{HTTP: true, Path: "/%00"}, "/1"},
		{Request{HTTP: true}, ""},
	} {
		if got := s.Decide(&c.request).Policy; got != c.want {
			t.Errorf("%q: denied by %q, want %q", c.request.Path, got, c.want)
		}
	}
}

// TestPrenormalizedPathIsUnchanged verifies that a path is not normalized again
// if PathNormalized is set.
func TestPrenormalizedPathIsUnchanged(t *testing.T) {
	r := &Request{HTTP: true, Method: "GET", Path: "/cart/../admin", PathNormalized: true}
	if !singleClausePolicyAllows(Allow, &Path{Prefix("/cart/")}, 1, r) ||
		!singleClausePolicyAllows(Deny, &Path{Exact("/admin")}, 1, r) {
		t.Error("the prenormalized path was normalized again, want it unchanged")
	}
}

// TestIgnoredPathParameters verifies that IgnorePathParameters hides path
// parameters from path clauses, but not from clauses on the :path header.
func TestIgnoredPathParameters(t *testing.T) {
	for path, want := range map[string]bool{
		"/admin": true, "/admin;x=1": true, "/admin;x?q": true, "/;x/admin": false, "/other;/admin": false,
	} {
		r := &Request{HTTP: true, Method: "GET", Path: path, IgnorePathParameters: true}
		if got := !singleClausePolicyAllows(Deny, &Path{Exact("/admin")}, 1, r); got != want {
			t.Errorf("%s: denied = %v, want %v", path, got, want)
		}
		got := !singleClausePolicyAllows(Deny, &Header{Name: ":path", Pattern: Exact("/admin")}, 1, r)
		if got != (path == "/admin") {
			t.Errorf("%s: denied by a :path header rule = %v, want %v", path, got, !got)
		}
	}
}
