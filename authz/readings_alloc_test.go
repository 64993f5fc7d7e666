//go:build !race

package authz

import "testing"

func TestOrdinaryRequestDoesNotAllocateForReadings(t *testing.T) {
	restricted := Or{
		pathClause("/Admin/*"), pathClause("/pkg.Cart/Delete"), pathClause("/users/{*}/delete/"),
		And{hostClause(Suffix(".example.com")), &Not{hostClause(Exact("www.example.com"))}},
	}
	for _, fillers := range []int{0, 5000} {
		deny := setWithFillers(Deny, fillers, restricted)
		allow := setWithFillers(Allow, fillers, &Not{restricted})
		for _, set := range []*PolicySet{deny, allow} {
			for _, r := range []*Request{
				readingRequest("cart", "/cart/1?q=a%20b"), readingRequest("cart:8080", "/pkg.Cart/GetItem"),
				readingRequest("cart", "/Users/Ann/"), readingRequest("www.example.com:80", "/.well-known/a@b"),
			} {
				var d Decision
				if n := testing.AllocsPerRun(10, func() { d = set.Decide(r) }); n > 0 || !d.Allowed {
					t.Errorf("%s%s: %v allocations and allowed %t, want none and true", r.Authority, r.Path, n, d.Allowed)
				}
			}
		}
	}
}
