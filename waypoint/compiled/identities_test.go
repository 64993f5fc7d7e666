package compiled

import "testing"

func TestIdentities(t *testing.T) {
	const gateway, web = "spiffe://cluster.local/ns/ingress/sa/gateway", "spiffe://cluster.local/ns/shop/sa/web"
	for _, c := range []struct {
		ids          Identities
		gateway, web bool
		nobody       bool
	}{
		{nil, true, true, true},
		{Identities{}, false, false, false},
		{Identities{"cluster.local/ns/ingress/sa/gateway"}, true, false, false},
		{Identities{"cluster.local/ns/ingress/sa/gate"}, false, false, false},
		{Identities{"cluster.local/ns/ingress/*"}, true, false, false},
		{Identities{"other", "*/sa/gateway"}, true, false, false},
		{Identities{"*"}, true, true, false},
	} {
		if got := [3]bool{c.ids.Include(gateway), c.ids.Include(web), c.ids.Include("")}; got != [3]bool{c.gateway, c.web, c.nobody} {
			t.Errorf("%q: %v", c.ids, got)
		}
	}
}
