package jwtverify

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// A tokenLocation is a header, query parameter or cookie in which a request may
// carry a token.
type tokenLocation struct {
	jwtrule.Location
	issuers   []string
	anyIssuer bool
}

func (l *tokenLocation) allowsIssuer(issuer string) bool {
	return l.anyIssuer || slices.Contains(l.issuers, issuer)
}

// tokenLocations is a list of token locations in the order in which Envoy
// searches them: headers, then query parameters, then cookies, each sorted by
// name.
type tokenLocations []tokenLocation

// An extractedToken is an unparsed token from a request, together with its
// location.
type extractedToken struct {
	*tokenLocation
	rawToken string
	// ambiguous is true if the query parameter or cookie also has a different
	// value. The upstream might use that unverified value instead.
	ambiguous bool
}

// newTokenLocations returns the locations in which the given providers look for
// tokens. Providers that use the same location share one entry.
func newTokenLocations(providers ...*Provider) (all tokenLocations) {
	for _, p := range providers {
		for _, at := range p.Locations {
			i := slices.IndexFunc(all, func(l tokenLocation) bool { return l.Location == at })
			if i < 0 {
				i = len(all)
				all = append(all, tokenLocation{Location: at})
			}
			all[i].issuers = append(all[i].issuers, p.Issuer)
			all[i].anyIssuer = all[i].anyIssuer || p.Issuer == ""
		}
	}
	slices.SortStableFunc(all, func(a, b tokenLocation) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind),
			strings.Compare(a.Name+a.Prefix, b.Name+b.Prefix))
	})
	return all
}

// findTokens appends the tokens in r to list and returns the extended list.
func (tl tokenLocations) findTokens(r jwtrule.Request, list []extractedToken) []extractedToken {
	for i := range tl {
		if m := tl[i].Find(r); m.Found {
			list = append(list, extractedToken{&tl[i], m.Value, m.Ambiguous})
		}
	}
	return list
}
