package jwtsim

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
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
	for i := range rules {
		for _, l := range rules[i].tokenLocations {
			text, ok := tokenAt(l, q)
			switch {
			case !ok:
				continue
			case token != "" && text != token:
				return "", nil, ErrSeveralTokens
			case !looksLikeToken(text):
				err = cmp.Or(err, fmt.Errorf("%s does not contain a JWT (three parts separated by dots), but %s expects one there", l, rules[i].DisplayName))
			}
			token = text
			readers = append(readers, rules[i])
		}
	}
	if err != nil {
		return "", nil, err
	}
	return token, readers, nil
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

func tokenAt(p jwtrule.Location, q *query.Query) (text string, ok bool) {
	switch p.Kind {
	case jwtrule.Header:
		if value, found := q.Header(p.Name); found {
			text, ok = p.CutPrefix(value)
			return strings.TrimSpace(text), ok
		}
	case jwtrule.Param:
		_, rest, _ := strings.Cut(q.Path, "?")
		for pair := range strings.SplitSeq(rest, "&") {
			if name, value, _ := strings.Cut(pair, "="); percentDecode(name) == p.Name {
				return percentDecode(value), true
			}
		}
	case jwtrule.Cookie:
		for _, h := range q.Headers {
			for pair := range strings.SplitSeq(h.Value, ";") {
				name, value, is := strings.Cut(pair, "=")
				if is && strings.EqualFold(h.Name, "cookie") && strings.TrimSpace(name) == p.Name {
					return strings.Trim(strings.TrimSpace(value), `"`), true
				}
			}
		}
	}
	return "", false
}

// percentDecode decodes the %XX escapes in s, leaving "+" unchanged. It returns
// s if an escape is malformed.
func percentDecode(s string) string {
	if out, err := url.PathUnescape(s); err == nil {
		return out
	}
	return s
}

// InputHeaders returns the names of the headers that a JWT filter with the given rules
// reads, in lowercase.
func InputHeaders(rules []JWTRuleSettings) []string {
	names := []string{"origin", "access-control-request-method"}
	for i := range rules {
		for _, l := range rules[i].tokenLocations {
			switch l.Kind {
			case jwtrule.Header:
				names = append(names, l.Name)
			case jwtrule.Cookie:
				names = append(names, "cookie")
			case jwtrule.Param:
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
