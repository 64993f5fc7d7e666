package jwtauthn

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/message"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// kind is a kind of place for tokens.
type locationKind uint8

const (
	locationHeader locationKind = iota
	locationQuery
	locationCookie
)

// location is a place where requests may have a token.
type tokenLocation struct {
	kind         locationKind
	name, prefix string // the prefix is for headers
	issuers      []string
	anyIssuer    bool
}

func (l *tokenLocation) allowsIssuer(issuer string) bool {
	return l.anyIssuer || slices.Contains(l.issuers, issuer)
}

// locations are in the order in which Envoy looks: headers, the query, cookies, each by name.
type tokenLocations []tokenLocation

// found is a token that a request has.
type extractedToken struct {
	*tokenLocation
	raw string
	// more tells that the query or the cookies have another token of the same name. The endpoint might take that one.
	hasDuplicate bool
}

// locationsOf lists where the providers look for tokens. Providers that look in the same place share it.
func newTokenLocations(providers ...*jwtv3.JwtProvider) (all tokenLocations) {
	for _, p := range providers {
		add := func(k locationKind, name, prefix string) {
			i := slices.IndexFunc(all, func(l tokenLocation) bool {
				return l.kind == k && l.name == name && l.prefix == prefix
			})
			if i < 0 {
				i = len(all)
				all = append(all, tokenLocation{kind: k, name: name, prefix: prefix})
			}
			all[i].issuers = append(all[i].issuers, p.GetIssuer())
			all[i].anyIssuer = all[i].anyIssuer || p.GetIssuer() == ""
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
		return cmp.Or(cmp.Compare(a.kind, b.kind), strings.Compare(a.name+a.prefix, b.name+b.prefix))
	})
	return all
}

// find appends the tokens of a request to list.
func (all tokenLocations) findTokens(h *message.Head, list []extractedToken) []extractedToken {
	for i := range all {
		l := &all[i]
		f := extractedToken{tokenLocation: l}
		ok := false
		switch l.kind {
		case locationHeader:
			f.raw, ok = l.extractFromHeader(h)
		case locationQuery:
			f.raw, f.hasDuplicate, ok = h.QueryParam(l.name, message.PercentDecode)
		case locationCookie:
			f.raw, f.hasDuplicate, ok = h.Cookie(l.name)
		}
		if ok {
			list = append(list, f)
		}
	}
	return list
}

// inHeader reads all lines as one. All that follows the prefix, wherever that is, is the token.
func (l *tokenLocation) extractFromHeader(h *message.Head) (text string, ok bool) {
	if text, ok = h.Joined(l.name); !ok || l.prefix == "" {
		return text, ok
	}
	_, text, ok = strings.Cut(text, l.prefix)
	return text, ok
}

// remove takes the token out of the request. Those of cookies stay, as in Envoy.
func (l *tokenLocation) removeToken(h *message.Head) {
	switch l.kind {
	case locationHeader:
		h.Fields.DelName(l.name)
	case locationQuery:
		h.DelQueryParam(l.name)
	case locationCookie:
	}
}
