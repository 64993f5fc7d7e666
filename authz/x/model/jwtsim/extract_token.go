package jwtsim

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

func tokenLocationsOf(r *securityv1beta1.JWTRule) []jwtrule.Location {
	var headers []jwtrule.Location
	for _, h := range r.GetFromHeaders() {
		headers = append(headers, jwtrule.Location{Name: h.GetName(), Prefix: h.GetPrefix()})
	}
	return jwtrule.Locations(headers, r.GetFromParams(), r.GetFromCookies())
}

// ErrSeveralTokens is returned for a request with more than one token, which
// this package does not evaluate.
var ErrSeveralTokens = errors.New("the request has several tokens; check it with one token at a time")

// ExtractToken returns the token that q carries in one of the locations of
// rules, and the rules that read that location. The token is "" if there is
// none. Any error other than [ErrSeveralTokens] means that a location holds
// something other than a JWT, which a proxy rejects with status 401.
func ExtractToken(q *query.Query, rules []JWTRuleSettings) (token string, readers []JWTRuleSettings, err error) {
	token, readers, err = FindToken(request{q}, rules)
	if len(readers) == 0 || looksLikeToken(token) {
		return token, readers, err
	}
	r := &readers[0]
	i := slices.IndexFunc(r.tokenLocations, func(l jwtrule.Location) bool { return l.Find(request{q}).Found })
	return "", nil, fmt.Errorf("%s does not contain a JWT (three parts separated by dots), but %s expects one there",
		r.tokenLocations[i], r.DisplayName)
}

// FindToken is like [ExtractToken], but takes any text for a token. There is none
// if readers is empty.
func FindToken(r jwtrule.Request, rules []JWTRuleSettings) (token string, readers []JWTRuleSettings, err error) {
	for i := range rules {
		for _, l := range rules[i].tokenLocations {
			m := l.Find(r)
			if !m.Found {
				continue
			}
			text := strings.TrimSpace(m.Value)
			if readers != nil && text != token {
				return "", nil, ErrSeveralTokens
			}
			token = text
			if readers == nil {
				readers = slices.Clip(rules[i : i+1]) // saves a copy for most requests
			} else {
				readers = append(readers, rules[i])
			}
		}
	}
	return token, readers, nil
}

// SharesLocation reports whether r and other read a token from the same header,
// query parameter or cookie.
func (r *JWTRuleSettings) SharesLocation(other *JWTRuleSettings) bool {
	return slices.ContainsFunc(r.tokenLocations, func(a jwtrule.Location) bool {
		return slices.ContainsFunc(other.tokenLocations, func(b jwtrule.Location) bool {
			return a.Kind == b.Kind && a.Name == b.Name
		})
	})
}

// FindTokenHeader returns the name of the first header of q that appears to
// contain a JWT, or "" if there is none. It is used to detect a token in a
// header that no rule reads.
func FindTokenHeader(q *query.Query) string {
	for _, h := range q.Headers {
		words := strings.Fields(h.Value)
		if len(words) > 0 && looksLikeToken(words[len(words)-1]) {
			return h.Name
		}
	}
	return ""
}
