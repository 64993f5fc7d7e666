package compiled

import "testing"

func TestIdentityPatternsMatch(t *testing.T) {
	const gateway, web = "spiffe://cluster.local/ns/ingress/sa/gateway", "spiffe://cluster.local/ns/shop/sa/web"
	for _, c := range []struct {
		ids          IdentityPatterns
		gateway, web bool
		anonymous    bool
	}{
		{nil, true, true, true},
		{IdentityPatterns{}, false, false, false},
		{IdentityPatterns{"cluster.local/ns/ingress/sa/gateway"}, true, false, false},
		{IdentityPatterns{"cluster.local/ns/ingress/sa/gate"}, false, false, false},
		{IdentityPatterns{"cluster.local/ns/ingress/*"}, true, false, false},
		{IdentityPatterns{"other", "*/sa/gateway"}, true, false, false},
		{IdentityPatterns{"*"}, true, true, false},
	} {
		if got := [3]bool{c.ids.Matches(gateway), c.ids.Matches(web),
			c.ids.Matches("")}; got != [3]bool{c.gateway, c.web, c.anonymous} {
			t.Errorf("%q matches gateway, web and anonymous = %v, want [%v %v %v]",
				c.ids, got, c.gateway, c.web, c.anonymous)
		}
	}
}
