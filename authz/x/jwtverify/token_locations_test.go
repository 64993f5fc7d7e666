package jwtverify

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// TestProvidersShareTokenLocations tests the list of headers, query parameters
// and cookies that the filter searches for a JWT. The list must be in the same
// order as in Envoy. If several providers name the same place, the list has one
// entry for it, which accepts the issuers of all those providers.
func TestProvidersShareTokenLocations(t *testing.T) {
	locations := jwtrule.Locations
	providers := []*Provider{
		{Issuer: "a", Locations: locations(
			[]jwtrule.Location{{Name: "t", Prefix: "x"}, {Name: "t"}}, []string{"u", "t"}, []string{"t"})},
		{Locations: locations(nil, []string{"u"}, nil)},
		{Issuer: "b", Locations: locations(nil, []string{"u"}, []string{"s"})},
		{Issuer: "c", Locations: locations(nil, nil, []string{"t"})},
		{Issuer: "d", Locations: locations([]jwtrule.Location{{Name: "S"}}, []string{"t"}, nil)},
	}
	var got []string
	for _, l := range newTokenLocations(providers...) {
		place := []string{
			jwtrule.Header: "header", jwtrule.Param: "query", jwtrule.Cookie: "cookie",
		}[l.Kind] + " " + l.Name + l.Prefix + ": "
		for _, issuer := range []string{"a", "b", "c", "d"} {
			if l.allowsIssuer(issuer) {
				place += issuer
			}
		}
		got = append(got, place)
	}
	if got, want := strings.Join(got, ", "),
		"header s: d, header t: a, header tx: a, query t: ad, query u: abcd, cookie s: b, cookie t: ac"; got != want {
		t.Errorf("token locations = %s, want %s", got, want)
	}
}
