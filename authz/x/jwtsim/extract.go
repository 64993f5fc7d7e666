package jwtsim

import (
	"fmt"
	"net/url"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// place is where a rule looks for tokens.
type tokenLocation struct {
	kind, name string // "header", "query parameter" or "cookie"
	prefix     string // of a header's value
}

func (p tokenLocation) String() string { return fmt.Sprintf("the %s %s", p.kind, p.name) }

// placesOf are those that a rule names, or the usual ones.
func locationsOf(r *securityv1beta1.JWTRule) []tokenLocation {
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

// Carried is the token that a request has in one of the places where the rules look; "" if it has none. The error says that what stands there is no
// token, for which a request is refused with 401.
func Extract(q *query.Query, rules []Rule) (string, error) {
	for i := range rules {
		for _, p := range rules[i].locations {
			text, ok := p.find(q)
			switch {
			case !ok:
			case looksLikeToken(text):
				return text, nil
			default:
				return "", fmt.Errorf("%s does not contain a JWT (three parts separated by dots), but %s expects one "+
					"there", p, rules[i].Origin)
			}
		}
	}
	return "", nil
}

// Unread names the header with a token that no rule looks at; "" if there is none.
func FindUnusedTokenHeader(q *query.Query) string {
	for _, h := range q.Headers {
		words := strings.Fields(h.Value)
		if len(words) > 0 && looksLikeToken(words[len(words)-1]) {
			return h.Name
		}
	}
	return ""
}

func (p tokenLocation) find(q *query.Query) (text string, ok bool) {
	switch p.kind {
	case "header":
		for _, h := range q.Headers {
			if !strings.EqualFold(h.Name, p.name) {
				continue
			}
			if _, text, ok = strings.Cut(h.Value, p.prefix); ok { // wherever the prefix stands, as in Envoy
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

// unescaped decodes %XX where it is right, and leaves a plus as it is.
func percentDecode(s string) string {
	if out, err := url.PathUnescape(s); err == nil {
		return out
	}
	return s
}
