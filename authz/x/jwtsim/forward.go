package jwtsim

import (
	"encoding/base64"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Forward changes q as a JWT filter with the given rules does after it has
// verified a token. claims are as in the token, or nil if there is none. The
// filter removes the output headers of every rule, writes those of the rule that
// accepts the token, and removes the token unless that rule forwards it.
func Forward(q *query.Query, rules []JWTRuleSettings, claims map[string]any) {
	for i := range rules {
		q.DelHeader(rules[i].payloadHeader)
		for _, out := range rules[i].claimHeaders {
			q.DelHeader(out.GetHeader())
		}
	}
	if _, readers, _ := ExtractToken(q, rules); readers != nil {
		rules = readers
	}
	rule, ok := RuleFor(rules, claims)
	if claims == nil || !ok {
		return
	}
	if rule.payloadHeader != "" {
		// The issuer may order and space the JSON differently.
		q.SetHeader(rule.payloadHeader, base64.RawURLEncoding.EncodeToString([]byte(FormatClaim(claims))))
	}
	for _, out := range rule.claimHeaders {
		var value any = claims
		for name := range strings.SplitSeq(out.GetClaim(), ".") {
			object, _ := value.(map[string]any)
			value = object[name]
		}
		if text := headerValue(value); text != "" {
			q.SetHeader(out.GetHeader(), text)
		}
	}
	if rule.ForwardsToken {
		return
	}
	for _, l := range rule.tokenLocations {
		if _, found := tokenAt(l, q); found && l.Kind == jwtrule.Header {
			q.DelHeader(l.Name)
		} else if found && l.Kind == jwtrule.Param {
			path, params, _ := strings.Cut(q.Path, "?")
			pairs := slices.DeleteFunc(strings.Split(params, "&"), func(p string) bool {
				return strings.HasPrefix(p, l.Name+"=")
			})
			q.Path = strings.TrimSuffix(path+"?"+strings.Join(pairs, "&"), "?")
		}
	}
	q.Claims = nil
}

// OutputHeaders returns the headers that rules write from a token, in lowercase.
func OutputHeaders(rules []JWTRuleSettings) (names []string) {
	for i := range rules {
		if name := rules[i].payloadHeader; name != "" {
			names = append(names, strings.ToLower(name))
		}
		for _, out := range rules[i].claimHeaders {
			names = append(names, strings.ToLower(out.GetHeader()))
		}
	}
	return names
}

// headerValue formats a claim for a header. It returns "" if the filter writes
// no header for it.
func headerValue(claim any) string {
	switch v := claim.(type) {
	case nil:
		return ""
	case string, bool:
		return fmt.Sprint(v)
	case float64:
		if v >= 0 && v < math.MaxUint64 && v == math.Trunc(v) {
			return strconv.FormatUint(uint64(v), 10)
		}
		return strconv.FormatFloat(v, 'f', 6, 64)
	}
	return base64.StdEncoding.EncodeToString([]byte(FormatClaim(claim)))
}

// ClaimsFor returns a copy of claims from which r writes the output headers that
// q has, with the values that they have in q. It returns nil if q has none of
// those headers.
func (r *JWTRuleSettings) ClaimsFor(q *query.Query, claims map[string]any) map[string]any {
	found := false
	for _, out := range r.claimHeaders {
		if value, ok := q.Header(out.GetHeader()); ok {
			claims = withClaim(claims, out.GetClaim(), value)
			found = true
		}
	}
	if !found {
		return nil
	}
	return claims
}

// withClaim returns a copy of claims with value at a dot-separated path.
func withClaim(claims map[string]any, path string, value any) map[string]any {
	name, rest, nested := strings.Cut(path, ".")
	if nested {
		object, _ := claims[name].(map[string]any)
		value = withClaim(object, rest, value)
	}
	out := map[string]any{}
	maps.Copy(out, claims)
	out[name] = value
	return out
}
