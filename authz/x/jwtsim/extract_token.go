package jwtsim

import (
	"fmt"
	"net/url"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A tokenLocation is a header, query parameter or cookie in which a JWT rule
// looks for a token.
type tokenLocation struct {
	// kind is "header", "query parameter" or "cookie".
	kind, name        string
	headerValuePrefix string // precedes the token in a header value
}

func (p tokenLocation) String() string { return fmt.Sprintf("the %s %s", p.kind, p.name) }

// tokenLocationsOf returns the token locations that r specifies, or the default
// locations if it specifies none.
func tokenLocationsOf(r *securityv1beta1.JWTRule) []tokenLocation {
	var out []tokenLocation
	for _, h := range r.GetFromHeaders() {
		out = append(out, tokenLocation{"header", strings.ToLower(h.GetName()), h.GetPrefix()})
	}
	for _, name := range r.GetFromParams() {
		out = append(out, tokenLocation{"query parameter", name, ""})
	}
	for _, name := range r.GetFromCookies() {
		out = append(out, tokenLocation{"cookie", name, ""})
	}
	if len(out) == 0 {
		out = []tokenLocation{{"header", "authorization", "Bearer "}, {"query parameter", "access_token", ""}}
	}
	return out
}

// ExtractToken returns the token that q carries in one of the locations of
// rules, or "" if there is none. It returns an error if such a location holds
// something other than a JWT, for which a proxy rejects the request with status 401.
func ExtractToken(q *query.Query, rules []JWTRuleSettings) (string, error) {
	for i := range rules {
		for _, p := range rules[i].tokenLocations {
			text, ok := p.extractToken(q)
			switch {
			case !ok:
			case looksLikeToken(text):
				return text, nil
			default:
				return "", fmt.Errorf("%s does not contain a JWT (three parts separated by dots), but %s expects one "+
					"there", p, rules[i].DisplayName)
			}
		}
	}
	return "", nil
}

// FindHeaderThatLooksLikeJWT returns the name of the first header of q that
// appears to contain a JWT, or "" if there is none. It is used to detect a
// token in a header that no rule reads.
func FindHeaderThatLooksLikeJWT(q *query.Query) string {
	for _, h := range q.Headers {
		words := strings.Fields(h.Value)
		if len(words) > 0 && looksLikeToken(words[len(words)-1]) {
			return h.Name
		}
	}
	return ""
}

func (p tokenLocation) extractToken(q *query.Query) (text string, ok bool) {
	switch p.kind {
	case "header":
		for _, h := range q.Headers {
			if !strings.EqualFold(h.Name, p.name) {
				continue
			}
			// As in Envoy, the prefix may appear anywhere in the value.
			if _, text, ok = strings.Cut(h.Value, p.headerValuePrefix); ok {
				return strings.TrimSpace(text), true
			}
		}
	case "query parameter":
		_, rest, _ := strings.Cut(q.Path, "?")
		for pair := range strings.SplitSeq(rest, "&") {
			if name, value, _ := strings.Cut(pair, "="); percentDecode(name) == p.name {
				return percentDecode(value), true
			}
		}
	case "cookie":
		for _, h := range q.Headers {
			for pair := range strings.SplitSeq(h.Value, ";") {
				name, value, is := strings.Cut(pair, "=")
				if is && strings.EqualFold(h.Name, "cookie") && strings.TrimSpace(name) == p.name {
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
