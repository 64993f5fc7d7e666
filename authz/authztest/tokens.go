package authztest

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/authn"
	"github.com/gowaypoint/gowaypoint/authz/internal/serveropts"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
)

// testSecret signs the tokens of cases. Only the chains that [Middleware.Run] loads accept it.
const testSecret = "package authztest fetches no keys"

var encode = base64.RawURLEncoding.EncodeToString

// jwtRules returns the RequestAuthentications of each load in chain that has any.
func jwtRules(chain authz.Chain) (all []*authn.Rules) {
	for mesh := range serveropts.Meshes(chain) {
		if rules := authn.RulesOf(mesh); rules != nil {
			all = append(all, rules)
		}
	}
	return all
}

// useTestKeys makes testSecret the only key of every JWT rule of chain.
func useTestKeys(chain authz.Chain) {
	keys, _ := jwtverify.ParseJWKS([]byte(`{"keys": [{"kty": "oct", "k": "` + encode([]byte(testSecret)) + `"}]}`))
	for _, rules := range jwtRules(chain) {
		rules.Keys = keys
	}
}

func sign(claims map[string]any) string {
	text := encode([]byte(`{"alg":"HS256"}`)) + "." + jwtrule.EncodePayload(claims)
	mac := hmac.New(sha256.New, []byte(testSecret))
	mac.Write([]byte(text))
	return text + "." + encode(mac.Sum(nil))
}

// addToken adds a token with the given claims to r, where the first JWT filter of chain reads it.
func addToken(r *http.Request, chain authz.Chain, claims map[string]any) {
	for _, rules := range jwtRules(chain) {
		compile := rules.AtWaypoint
		if compile == nil {
			compile = rules.AtPod
		}
		at := providerFor(compile().Providers, claims).Locations[0]
		token := sign(claims)
		switch at.Kind {
		case jwtrule.Header:
			r.Header.Set(at.Name, at.Prefix+token)
		case jwtrule.Cookie:
			r.Header.Add("Cookie", at.Name+"="+token)
		case jwtrule.Param:
			r.URL.RawQuery = strings.TrimPrefix(r.URL.RawQuery+"&"+url.PathEscape(at.Name)+"="+token, "&")
		}
	}
}

// providerFor returns the provider that a token with claims is meant for. If there is none, it
// returns one that rejects the token.
func providerFor(providers []authn.Provider, claims map[string]any) authn.Provider {
	var rules []jwtsim.JWTRuleSettings
	for _, p := range providers {
		rules = append(rules, jwtsim.JWTRuleSettings{DisplayName: p.Name, Issuer: p.Issuer, Audiences: p.Audiences})
	}
	rule, _ := jwtsim.RuleFor(rules, claims)
	i := slices.IndexFunc(providers, func(p authn.Provider) bool { return p.Name == rule.DisplayName })
	return providers[max(i, 0)]
}
