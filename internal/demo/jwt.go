package demo

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
)

// A jwtIssuer signs JWTs on behalf of every issuer that a RequestAuthentication
// trusts. The demo configures all of those issuers with the jwtIssuer's key.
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

// signToken returns a signed JWT for the JSON claims in text, along with the
// final claims. If they are missing, it adds the sub and exp claims, and the
// issuer and audience of the mesh's first JWT rule.
func (i *jwtIssuer) signToken(m *manifests.Mesh, text string) (string, map[string]any, error) {
	claims := map[string]any{}
	if err := json.Unmarshal([]byte(text), &claims); err != nil {
		return "", nil, fmt.Errorf("%s: expected JSON claims such as {\"role\":\"admin\"}: %w", claimsHeader, err)
	}
	if len(m.RequestAuthentications) == 0 {
		return "", nil, errors.New(claimsHeader + " requires a RequestAuthentication in the manifests")
	}
	add := func(name string, value any) {
		if _, exists := claims[name]; !exists {
			claims[name] = value
		}
	}
	for _, a := range m.RequestAuthentications {
		for _, r := range a.Spec.GetJwtRules() {
			add("iss", r.GetIssuer())
			if len(r.GetAudiences()) > 0 && claims["iss"] == r.GetIssuer() {
				add("aud", r.GetAudiences()[0])
			}
		}
	}
	add("sub", "demo")
	add("exp", time.Now().Add(time.Hour).Unix())
	payload, err := json.Marshal(claims)
	if err != nil {
		return "", nil, err
	}
	signed, err := i.signer.Sign(payload)
	if err != nil {
		return "", nil, err
	}
	out, err := signed.CompactSerialize()
	// Decode the payload again so that numeric claims have the JSON types that
	// policies see.
	return out, claims, errors.Join(err, json.Unmarshal(payload, &claims))
}
