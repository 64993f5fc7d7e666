package policyfile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// statusUnauthorized is defined here so that the package does not import net/http.
const statusUnauthorized = 401

// An authenticator does what the JWT filters of the application's proxies would do with a
// token that the application has verified.
type authenticator struct {
	filters      [][]jwtsim.JWTRuleSettings // the rules of each proxy that has any
	inputHeaders []string
	claimHeaders []string
}

// proxies returns the waypoint and the sidecar that a stands in for.
func (a *application) proxies() []*manifest.Target {
	return []*manifest.Target{&a.waypoint, {Target: a.sidecar}}
}

func (a *application) authenticator() *authenticator {
	auth := &authenticator{}
	for _, target := range a.proxies() {
		if rules := jwtsim.JWTRulesForTarget(a.set, target); len(rules) > 0 {
			auth.filters = append(auth.filters, rules)
		}
	}
	auth.inputHeaders = jwtsim.InputHeaders(auth.rules())
	auth.claimHeaders = jwtsim.OutputHeaders(auth.rules())
	return auth
}

func (a *authenticator) rules() []jwtsim.JWTRuleSettings { return slices.Concat(a.filters...) }

// checkOneTokenSuffices returns an error if a required rule is not its proxy's only one. The
// proxy then checks the request against each rule in turn, which takes a token for each.
func (a *authenticator) checkOneTokenSuffices() error {
	for _, rules := range a.filters {
		required := slices.IndexFunc(rules, func(r jwtsim.JWTRuleSettings) bool { return r.TokenRequired })
		if required >= 0 && len(rules) > 1 {
			return fmt.Errorf("%s: presence REQUIRED is not supported beside other JWT rules, because a server verifies only one token: "+
				"require the token with requestPrincipals in a policy instead", rules[required].DisplayName)
		}
	}
	return nil
}

// authenticate implements [setup.Mesh].Authenticate.
func (a *authenticator) authenticate(r setup.TokenRequest) setup.Authentication {
	q := a.query(r)
	if jwtsim.IsCORSPreflight(&q) {
		return setup.Authentication{IgnoresToken: true}
	}
	result := setup.Authentication{Headers: map[string]string{}}
	for _, rules := range a.filters {
		rule, status, reason := acceptingRule(&q, rules, r.Claims)
		if status != 0 {
			return setup.Authentication{Status: status, Reason: reason}
		}
		result.SpaceDelimitedClaims = append(result.SpaceDelimitedClaims, rule.SpaceDelimitedClaims...)
		var output query.Query
		jwtsim.Forward(&output, []jwtsim.JWTRuleSettings{rule}, r.Claims)
		for _, h := range output.Headers {
			if strings.ContainsFunc(h.Value, isControlCharacter) { // a line break would inject a header
				reason = fmt.Sprintf("the token's claim for the header %s has a control character", h.Name)
				return setup.Authentication{Status: statusUnauthorized, Reason: reason}
			}
			result.Headers[strings.ToLower(h.Name)] = h.Value
		}
	}
	return result
}

func isControlCharacter(c rune) bool { return (c < ' ' && c != '\t') || c == 0x7f }

// query returns the parts of r in which the rules look for a token.
func (a *authenticator) query(r setup.TokenRequest) query.Query {
	q := query.Query{Method: r.Method, Path: r.Path}
	if r.Headers == nil {
		return q
	}
	for _, name := range a.inputHeaders {
		for i := 0; ; i++ {
			value, ok := r.Headers.Header(name, i)
			if !ok {
				break
			}
			q.Headers = append(q.Headers, query.Header{Name: name, Value: value})
		}
	}
	return q
}

// acceptingRule returns the one of rules that accepts the token of q, which has the given
// claims, or the status and reason of a rejection. All results are zero if the request may
// pass without a token.
func acceptingRule(
	q *query.Query, rules []jwtsim.JWTRuleSettings, claims map[string]any,
) (rule jwtsim.JWTRuleSettings, status int, reason string) {
	token, readers, err := jwtsim.ExtractToken(q, rules)
	if errors.Is(err, jwtsim.ErrSeveralTokens) {
		return rule, statusUnauthorized, "the request has several tokens, and only one can be verified"
	}
	if claims == nil {
		if token != "" || err != nil {
			return rule, statusUnauthorized, "the request has a token that a RequestAuthentication reads, but no verified claims"
		}
		if reason = jwtsim.MissingTokenReason(q, rules); reason != "" {
			status = statusUnauthorized
		}
		return rule, status, reason
	}
	if readers == nil { // The application found the token in another way.
		readers = rules
	}
	// The application has checked the times, by its own clock.
	parties := map[string]any{"iss": claims["iss"], "aud": claims["aud"]}
	rules = jwtsim.Restrict(rules, readers)
	_, status, reason = jwtsim.Authenticate(&jwtsim.Token{Claims: parties}, rules, time.Time{})
	rule, _ = jwtsim.RuleFor(readers, parties)
	return rule, status, reason
}
