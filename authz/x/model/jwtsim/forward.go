package jwtsim

import (
	"maps"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Forward changes q as a JWT filter with the given rules does after it has
// verified a token. claims are as in the token, or nil if there is none. The
// filter removes the output headers of every rule, writes those of the rule that
// accepts the token, and removes the token unless that rule forwards it.
func Forward(q *query.Query, rules []JWTRuleSettings, claims map[string]any) {
	for i := range rules {
		for _, name := range rules[i].Output.HeaderNames() {
			q.DelHeader(name)
		}
	}
	if claims == nil {
		return
	}
	if _, readers, _ := ExtractToken(q, rules); readers != nil {
		rules = readers
	}
	rule, ok := RuleFor(rules, claims)
	if !ok {
		return
	}
	r := request{q}
	if len(rule.Output.HeaderNames()) > 0 {
		converted, _ := jwtrule.ConvertClaims(claims) // They come from JSON.
		headers, _ := rule.Output.Headers(converted, jwtrule.EncodePayload(claims))
		for pair := range slices.Chunk(headers, 2) {
			r.AddHeader(pair[0], pair[1])
		}
	}
	if rule.ForwardsToken {
		return
	}
	for _, l := range rule.tokenLocations {
		if l.Find(r).Found {
			l.Remove(r)
		}
	}
	q.Claims = nil
}

func outputOf(r *securityv1beta1.JWTRule) (o jwtrule.Output) {
	// As in the proxy, a header that a token must not set is left out.
	if name := r.GetOutputPayloadToHeader(); name != "" {
		_ = o.SetPayloadHeader(name)
	}
	for _, to := range r.GetOutputClaimToHeaders() {
		_ = o.AddClaimHeader(to.GetHeader(), strings.Split(to.GetClaim(), "."))
	}
	return o
}

// ClaimsFor returns a copy of claims from which r writes the output headers that
// q has, with the values that they have in q. It returns nil if q has none of
// those headers.
func (r *JWTRuleSettings) ClaimsFor(q *query.Query, claims map[string]any) map[string]any {
	found := false
	for _, out := range r.Output.ClaimHeaders() {
		if value, ok := q.Header(out.Name); ok {
			claims = withClaim(claims, out.Path, value)
			found = true
		}
	}
	if !found {
		return nil
	}
	return claims
}

// withClaim returns a copy of claims with value at the given path.
func withClaim(claims map[string]any, path []string, value any) map[string]any {
	name, rest := path[0], path[1:]
	if len(rest) > 0 {
		object, _ := claims[name].(map[string]any)
		value = withClaim(object, rest, value)
	}
	out := map[string]any{}
	maps.Copy(out, claims)
	out[name] = value
	return out
}
