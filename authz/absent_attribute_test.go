package authz

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestAbsentAttributesNeverMatchAllow covers requests that lack the attribute
// that a policy tests, such as a client certificate. An ALLOW policy must not
// match such a request. A DENY policy must match if the request cannot rule the
// attribute out, for example if a peer without known names may still have a
// certificate.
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
			testutil.NoError(t, err)
			if got := set.Decide(&c.request).Allowed; got != want {
				t.Errorf("%s with a %v policy: allowed = %v, want %v", name, action, got, want)
			}
		}
	}
}
