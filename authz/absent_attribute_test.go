package authz

import "testing"

// TestAbsentAttributesNeverMatchAllow verifies that a request attribute that is
// absent never makes an ALLOW policy match. It also verifies that an attribute
// that might be present is enough to make a DENY policy match.
func TestAbsentAttributesNeverMatchAllow(t *testing.T) {
	anyName := &Certificate{Names: AnyName}
	lacks := func(from MetadataSource) Clause {
		return &MetadataIs{From: from, Filter: "f", Path: []string{"key"}, Value: ValueBool(true), Invert: true}
	}
	for name, c := range map[string]struct {
		clause         Clause
		request        Request
		allows, denies bool // whether an ALLOW or DENY policy matches
	}{
		"a certificate, without TLS":        {anyName, Request{}, false, false},
		"a certificate, of a nameless peer": {anyName, Request{Peer: &Peer{}}, false, true},
		"a certificate with a URI": {
			anyName, Request{Peer: &Peer{URISANs: []string{"spiffe://a/b"}}}, true, true,
		},
		"a certificate with a DNS name": {
			anyName, Request{Peer: &Peer{DNSSANs: []string{"a.example"}}}, true, true,
		},
		"a certificate with a subject":         {anyName, Request{Peer: &Peer{Subject: "CN=a"}}, true, true},
		"no such metadata of a route":          {lacks(RouteMetadata), Request{HTTP: true, Path: "/"}, true, true},
		"… on a connection, which has none":    {lacks(RouteMetadata), Request{}, false, false},
		"no such dynamic metadata":             {lacks(DynamicMetadata), Request{HTTP: true, Path: "/"}, true, true},
		"… on a connection, which may have it": {lacks(DynamicMetadata), Request{}, true, true},
	} {
		for action, want := range map[Action]bool{Allow: c.allows, Deny: !c.denies} {
			set, err := Compile(action, []Policy{
				{Name: "p", Permissions: []Clause{Always{}}, Principals: []Clause{c.clause}},
			})
			if err != nil {
				t.Fatal(err)
			}
			if got := set.Decide(&c.request).Allowed; got != want {
				t.Errorf("%s, by a policy of action %v: allowed is %v", name, action, got)
			}
		}
	}
}
