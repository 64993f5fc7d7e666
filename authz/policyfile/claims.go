package policyfile

import (
	"cmp"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz/internal/authn"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// statusUnauthorized is defined here so that the package does not import net/http.
const statusUnauthorized = 401

// A claimsAuthenticator applies the RequestAuthentications to the claims of one token that
// the application has verified itself.
type claimsAuthenticator struct {
	filters      [][]jwtsim.JWTRuleSettings // the rules of each proxy that has any
	claimHeaders []string
	problem      string // see authn.Rules.ClaimsProblem
}

// newClaimsAuthenticator returns nil if none of the proxies has a JWT rule.
func newClaimsAuthenticator(set *manifest.Set, proxies []*manifest.Target) *claimsAuthenticator {
	a := &claimsAuthenticator{}
	for _, target := range proxies {
		rules := jwtsim.JWTRulesForTarget(set, target)
		if len(rules) == 0 {
			continue
		}
		a.filters = append(a.filters, rules)
		a.problem = cmp.Or(a.problem, oneTokenProblem(rules))
		for _, r := range rules {
			a.claimHeaders = append(a.claimHeaders, r.Output.HeaderNames()...)
		}
	}
	if a.filters == nil {
		return nil
	}
	return a
}

// oneTokenProblem returns "" if one token's claims show whether a request passes rules. If a
// rule is required, a proxy checks the request against each rule in turn, which can take a
// token or a key for each.
func oneTokenProblem(rules []jwtsim.JWTRuleSettings) string {
	var required []string
	for i := range rules {
		r := &rules[i]
		if !r.TokenRequired {
			continue
		}
		required = append(required, r.DisplayName)
		for k := range rules {
			// Removing Options.Claims is no remedy, because the other rule may reject the token at a proxy too.
			if k != i && r.SharesLocation(&rules[k]) {
				return fmt.Sprintf("%s has presence REQUIRED, and shares a token location with %s: "+
					"remove presence, and require that issuer's token with requestPrincipals instead",
					r.DisplayName, rules[k].DisplayName)
			}
		}
	}
	if len(required) > 1 {
		return fmt.Sprintf("%s and %s each require a token, but the program verifies only one: "+
			"remove Options.Claims, so that the middleware verifies them", required[0], required[1])
	}
	return ""
}

// authenticate implements [setup.Mesh].Authenticate. Both groups of policies see the token,
// which stays in the request.
func (a *claimsAuthenticator) authenticate(t setup.TokenRequest, result *setup.Authentication) {
	r := new(authn.NewRequest(&t, a.claimHeaders))
	r.View.ClaimsUnknown = t.ClaimsUnknown
	if !jwtrule.IsPreflight(r) {
		result.Status, result.Reason = a.apply(r, t.Token)
	}
	result.AtWaypoint = r.View
	result.AtPod = r.View
}

// apply adds token, which may be nil, to r. It returns the status and the reason of a
// rejection, or zeros.
func (a *claimsAuthenticator) apply(r *authn.Request, token *setup.Token) (status int, reason string) {
	if token == nil {
		return a.checkAbsence(r)
	}
	r.View.Token = token
	r.View.Payload = token.Payload
	if a.problem != "" {
		return statusUnauthorized, a.problem
	}
	for _, rules := range a.filters {
		_, readers, err := jwtsim.FindToken(r, rules)
		if err != nil {
			return statusUnauthorized, severalTokensReason
		}
		// Without readers, the application has found the token in another way.
		if readers != nil && len(rules) > 1 {
			rules = jwtsim.Restrict(rules, readers)
		}
		rule := jwtsim.AcceptingRule(rules, token.Parties)
		if rule == nil || jwtsim.UnmetRule(rules, token.Parties) != nil {
			// The application has checked the times, by its own clock.
			fields := token.Converted.GetFields()
			parties := map[string]any{"iss": fields["iss"].AsInterface(), "aud": fields["aud"].AsInterface()}
			return jwtsim.Rejection(parties, rules, time.Time{})
		}
		if invalid := addOutput(r, rule, token); invalid != "" {
			return statusUnauthorized, fmt.Sprintf("the token's claim for the header %s has a control character", invalid)
		}
	}
	return 0, ""
}

const severalTokensReason = "the request has several tokens, and only one can be verified"

// checkAbsence is like apply for a request without claims.
func (a *claimsAuthenticator) checkAbsence(r *authn.Request) (status int, reason string) {
	for _, rules := range a.filters {
		_, readers, err := jwtsim.FindToken(r, rules)
		if err != nil {
			return statusUnauthorized, severalTokensReason
		}
		if readers != nil {
			return statusUnauthorized, "the request has a token that a RequestAuthentication reads, but no verified claims"
		}
		if reason = jwtsim.RequiredTokenReason(rules); reason != "" {
			return statusUnauthorized, reason
		}
	}
	return 0, ""
}

// addOutput adds to r what rule derives from token. It returns the name of a header that
// cannot hold its claim, or "".
func addOutput(r *authn.Request, rule *jwtsim.JWTRuleSettings, token *setup.Token) (invalid string) {
	if names := rule.SpaceDelimitedClaims; len(names) > 0 {
		r.View.Payload = structpb.NewStructValue(jwtrule.SplitClaims(r.View.Payload.GetStructValue(), names))
	}
	payload := ""
	if rule.Output.PayloadHeader() != "" {
		payload = jwtrule.EncodePayload(token.Given)
	}
	headers, invalid := rule.Output.Headers(token.Converted, payload)
	if r.View.Added == nil {
		r.View.Added = headers
		return invalid
	}
	for _, name := range rule.Output.HeaderNames() {
		r.DelHeader(name) // The other proxy may have set it.
	}
	r.View.Added = append(r.View.Added, headers...)
	return invalid
}
