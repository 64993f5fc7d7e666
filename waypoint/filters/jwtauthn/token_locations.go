package jwtauthn

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/message"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// A locationKind identifies the part of a request that holds a token: a header,
// a query parameter or a cookie.
type locationKind uint8

const (
	locationHeader locationKind = iota
	locationQuery
	locationCookie
)

// A tokenLocation is a header, query parameter or cookie in which a request may
// carry a token.
type tokenLocation struct {
	kind                       locationKind
	name, headerValuePrefix    string // prefix applies only to headers
	issuers                    []string
	acceptsTokensFromAnyIssuer bool
}

func (l *tokenLocation) allowsIssuer(issuer string) bool {
	return l.acceptsTokensFromAnyIssuer || slices.Contains(l.issuers, issuer)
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
	// hasDuplicateParamOrCookie is true if the request has another query
	// parameter or cookie with the same name. The upstream might use that
	// unverified value instead.
	hasDuplicateParamOrCookie bool
}

// newTokenLocations returns the locations in which the given providers look for
// tokens. Providers that use the same location share one entry.
func newTokenLocations(providers ...*jwtv3.JwtProvider) (all tokenLocations) {
	for _, p := range providers {
		add := func(k locationKind, name, prefix string) {
			i := slices.IndexFunc(all, func(l tokenLocation) bool {
				return l.kind == k && l.name == name && l.headerValuePrefix == prefix
			})
			if i < 0 {
				i = len(all)
				all = append(all, tokenLocation{kind: k, name: name, headerValuePrefix: prefix})
			}
			all[i].issuers = append(all[i].issuers, p.GetIssuer())
			all[i].acceptsTokensFromAnyIssuer = all[i].acceptsTokensFromAnyIssuer || p.GetIssuer() == ""
		}
		for _, h := range p.GetFromHeaders() {
			add(locationHeader, strings.ToLower(h.GetName()), h.GetValuePrefix())
		}
		for _, name := range p.GetFromParams() {
			add(locationQuery, name, "")
		}
		for _, name := range p.GetFromCookies() {
			add(locationCookie, name, "")
		}
		if len(p.GetFromHeaders())+len(p.GetFromParams())+len(p.GetFromCookies()) == 0 {
			add(locationHeader, "authorization", "Bearer ")
			add(locationQuery, "access_token", "")
		}
	}
	slices.SortStableFunc(all, func(a, b tokenLocation) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind),
			strings.Compare(a.name+a.headerValuePrefix, b.name+b.headerValuePrefix))
	})
	return all
}

// findTokens appends the tokens in the request h to list and returns the
// extended list.
func (all tokenLocations) findTokens(h *message.Head, list []extractedToken) []extractedToken {
	for i := range all {
		l := &all[i]
		f := extractedToken{tokenLocation: l}
		ok := false
		switch l.kind {
		case locationHeader:
			f.rawToken, ok = l.extractFromHeader(h)
		case locationQuery:
			f.rawToken, f.hasDuplicateParamOrCookie, ok = h.QueryParam(l.name, message.PercentDecode)
		case locationCookie:
			f.rawToken, f.hasDuplicateParamOrCookie, ok = h.Cookie(l.name)
		}
		if ok {
			list = append(list, f)
		}
	}
	return list
}

// extractFromHeader returns the token that the request h carries in the header
// l.name. Repeated headers are first joined into one value. The token is the
// text that follows l.headerValuePrefix, which may appear anywhere in the
// value. As in Envoy, characters that cannot start a token are skipped, so the
// prefix "Bearer" works without its space.
func (l *tokenLocation) extractFromHeader(h *message.Head) (text string, ok bool) {
	if text, ok = h.JoinedHeaderValues(l.name); !ok || l.headerValuePrefix == "" {
		return text, ok
	}
	_, text, ok = strings.Cut(text, l.headerValuePrefix)
	return strings.TrimLeftFunc(text, isOutsideToken), ok
}

// isOutsideToken reports whether r is neither a base64url digit nor a dot.
func isOutsideToken(r rune) bool {
	return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.", r)
}

// removeToken removes the header or query parameter at l from the request h. As
// in Envoy, cookies are not removed.
func (l *tokenLocation) removeToken(h *message.Head) {
	switch l.kind {
	case locationHeader:
		h.Fields.DelByName(l.name)
	case locationQuery:
		h.DelQueryParam(l.name)
	case locationCookie:
	}
}
