package jwtauthn

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/message"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// kind is a kind of place for tokens.
type kind uint8

const (
	inHeader kind = iota
	inQuery
	inCookie
)

// location is a place where requests may have a token.
type location struct {
	kind         kind
	name, prefix string // the prefix is for headers
	issuers      []string
	anyIssuer    bool
}

func (l *location) allows(issuer string) bool {
	return l.anyIssuer || slices.Contains(l.issuers, issuer)
}

// locations are in the order in which Envoy looks: headers, the query, cookies, each by name.
type locations []location

// found is a token that a request has.
type found struct {
	*location
	text string
	// more tells that the query or the cookies have another token of the same name. The endpoint might take that one.
	more bool
}

// locationsOf lists where the providers look for tokens. Providers that look in the same place share it.
func locationsOf(providers ...*jwtv3.JwtProvider) (all locations) {
	for _, p := range providers {
		add := func(k kind, name, prefix string) {
			i := slices.IndexFunc(all, func(l location) bool { return l.kind == k && l.name == name && l.prefix == prefix })
			if i < 0 {
				i = len(all)
				all = append(all, location{kind: k, name: name, prefix: prefix})
			}
			all[i].issuers = append(all[i].issuers, p.GetIssuer())
			all[i].anyIssuer = all[i].anyIssuer || p.GetIssuer() == ""
		}
		for _, h := range p.GetFromHeaders() {
			add(inHeader, strings.ToLower(h.GetName()), h.GetValuePrefix())
		}
		for _, name := range p.GetFromParams() {
			add(inQuery, name, "")
		}
		for _, name := range p.GetFromCookies() {
			add(inCookie, name, "")
		}
		if len(p.GetFromHeaders())+len(p.GetFromParams())+len(p.GetFromCookies()) == 0 {
			add(inHeader, "authorization", "Bearer ")
			add(inQuery, "access_token", "")
		}
	}
	slices.SortStableFunc(all, func(a, b location) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), strings.Compare(a.name+a.prefix, b.name+b.prefix))
	})
	return all
}

// find appends the tokens of a request to list.
func (all locations) find(h *message.Head, list []found) []found {
	for i := range all {
		l := &all[i]
		f := found{location: l}
		ok := false
		switch l.kind {
		case inHeader:
			f.text, ok = l.inHeader(h)
		case inQuery:
			f.text, f.more, ok = h.Parameter(l.name, message.Decoded)
		case inCookie:
			f.text, f.more, ok = h.Cookie(l.name)
		}
		if ok {
			list = append(list, f)
		}
	}
	return list
}

// inHeader reads all lines as one. All that follows the prefix, wherever that is, is the token.
func (l *location) inHeader(h *message.Head) (text string, ok bool) {
	if text, ok = h.Joined(l.name); !ok || l.prefix == "" {
		return text, ok
	}
	_, text, ok = strings.Cut(text, l.prefix)
	return text, ok
}

// remove takes the token out of the request. Those of cookies stay, as in Envoy.
func (l *location) remove(h *message.Head) {
	switch l.kind {
	case inHeader:
		h.Fields.DelName(l.name)
	case inQuery:
		h.DelParameter(l.name)
	case inCookie:
	}
}
