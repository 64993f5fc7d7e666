package demo

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	securityv1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// A jwtIssuer signs JWTs on behalf of every issuer that a RequestAuthentication
// trusts. The demo adds the jwtIssuer's key to those of every issuer.
type jwtIssuer struct {
	signer jose.Signer
	jwks   string
}

func newJWTIssuer() (*jwtIssuer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	private := jose.JSONWebKey{Key: key, KeyID: "demo", Algorithm: string(jose.ES256), Use: "sig"}
	jwks, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{private.Public()}})
	if err != nil {
		return nil, err
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: private},
		(&jose.SignerOptions{}).WithType("JWT"))
	return &jwtIssuer{signer, string(jwks)}, err
}

// addToken signs the JSON claims in text, and puts the token where the first
// of rules for its issuer expects it. It returns the request's path and query,
// which are target unless the token is a query parameter.
func (i *jwtIssuer) addToken(h http.Header, target string, rules []*securityv1.JWTRule, text string) (string, error) {
	var claims map[string]any
	if err := json.Unmarshal([]byte(text), &claims); err != nil || claims == nil {
		return "", fmt.Errorf(`%s: invalid value %q; expected JSON claims such as {"role":"admin"}`, claimsHeader, text)
	}
	rule := &securityv1.JWTRule{}
	at := slices.IndexFunc(rules, func(r *securityv1.JWTRule) bool { return claims["iss"] == r.GetIssuer() })
	if at >= 0 {
		rule = rules[at]
	} else if len(rules) > 0 {
		rule = rules[0]
	}
	token, err := i.sign(claims, rule)
	if err != nil {
		return "", err
	}
	var headers []jwtrule.Location
	for _, from := range rule.GetFromHeaders() {
		headers = append(headers, jwtrule.Location{Name: from.GetName(), Prefix: from.GetPrefix()})
	}
	l := jwtrule.Locations(headers, rule.GetFromParams(), rule.GetFromCookies())[0]
	switch {
	case l.Kind == jwtrule.Header:
		h.Set(l.Name, l.Prefix+token)
	case l.Kind == jwtrule.Cookie:
		h.Set("Cookie", strings.Join(append(h.Values("Cookie"), l.Name+"="+token), "; "))
	case strings.Contains(target, "?"):
		target += "&" + url.QueryEscape(l.Name) + "=" + token
	default:
		target += "?" + url.QueryEscape(l.Name) + "=" + token
	}
	return target, nil
}

// sign returns a JWT with claims. If they are missing, it adds the sub and exp
// claims, and the issuer and audience of rule.
func (i *jwtIssuer) sign(claims map[string]any, rule *securityv1.JWTRule) (string, error) {
	all := map[string]any{
		"iss": cmp.Or(rule.GetIssuer(), "demo"), "sub": "demo", "exp": time.Now().Add(time.Hour).Unix(),
	}
	if len(rule.GetAudiences()) > 0 {
		all["aud"] = rule.GetAudiences()[0]
	}
	maps.Copy(all, claims)
	payload, err := json.Marshal(all)
	if err != nil {
		return "", err
	}
	signed, err := i.signer.Sign(payload)
	if err != nil {
		return "", err
	}
	return signed.CompactSerialize()
}
