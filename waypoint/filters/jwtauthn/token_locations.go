package jwtauthn

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"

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
func newTokenLocations(providers ...*jwtv3.JwtProvider) (all tokenLocations) {
	for _, p := range providers {
		var headers []jwtrule.Location
		for _, h := range p.GetFromHeaders() {
			headers = append(headers, jwtrule.Location{Name: h.GetName(), Prefix: h.GetValuePrefix()})
		}
		for _, at := range jwtrule.Locations(headers, p.GetFromParams(), p.GetFromCookies()) {
			i := slices.IndexFunc(all, func(l tokenLocation) bool { return l.Location == at })
			if i < 0 {
				i = len(all)
				all = append(all, tokenLocation{Location: at})
			}
			all[i].issuers = append(all[i].issuers, p.GetIssuer())
			all[i].anyIssuer = all[i].anyIssuer || p.GetIssuer() == ""
		}
	}
	slices.SortStableFunc(all, func(a, b tokenLocation) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind),
			strings.Compare(a.Name+a.Prefix, b.Name+b.Prefix))
	})
	return all
}

// findTokens appends the tokens in the request h to list and returns the
// extended list.
func (tl tokenLocations) findTokens(h *message.Head, list []extractedToken) []extractedToken {
	for i := range tl {
		l := &tl[i]
		f := extractedToken{tokenLocation: l}
		ok := false
		switch l.Kind {
		case jwtrule.Header:
			f.rawToken, ok = l.extractFromHeader(h)
		case jwtrule.Param:
			f.rawToken, f.ambiguous, ok = h.QueryParam(l.Name, message.PercentDecode)
		case jwtrule.Cookie:
			f.rawToken, f.ambiguous, ok = h.Cookie(l.Name)
		}
		if ok {
			list = append(list, f)
		}
	}
	return list
}

// extractFromHeader returns the token that the request h carries in the header
// l.Name. Repeated headers are first joined into one value.
func (l *tokenLocation) extractFromHeader(h *message.Head) (text string, ok bool) {
	if text, ok = h.JoinedHeaderValues(l.Name); !ok {
		return text, false
	}
	return l.CutPrefix(text)
}

// TokenParams is called by [filter.TokenParams].
func (f *httpFilter) TokenParams() (names []string) {
	for _, l := range f.tokenLocations {
		if l.Kind == jwtrule.Param {
			names = append(names, l.Name)
		}
	}
	return names
}

// removeToken removes the header or query parameter at l from the request h. As
// in Envoy, cookies are not removed.
func (l *tokenLocation) removeToken(h *message.Head) {
	switch l.Kind {
	case jwtrule.Header:
		h.Fields.DelByName(l.Name)
	case jwtrule.Param:
		h.DelQueryParam(l.Name)
	case jwtrule.Cookie:
	}
}
