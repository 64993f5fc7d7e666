// Package testissuer signs JWTs for tests. It uses go-jose, which shares no code
// with the verifier under test.
package testissuer

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"strings"
	"sync"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// An Issuer maps each signature algorithm to a private key. The algorithm's
// name is also the key's ID.
type Issuer map[string]any

// Shared returns an issuer with a key for every algorithm. It generates them once.
var Shared = sync.OnceValue(func() Issuer {
	must := func(k crypto.PrivateKey, err error) crypto.PrivateKey {
		if err != nil {
			panic(err)
		}
		return k
	}
	_, ed, err := ed25519.GenerateKey(rand.Reader)
	r := must(rsa.GenerateKey(rand.Reader, 2048))
	return Issuer{
		"RS256": r, "RS384": r, "RS512": r, "PS256": r, "PS384": r, "PS512": r, "EdDSA": must(ed, err),
		"ES256": must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)),
		"ES384": must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader)),
		"ES512": must(ecdsa.GenerateKey(elliptic.P521(), rand.Reader)),
		"HS256": []byte(strings.Repeat("k", 32)), "HS384": []byte(strings.Repeat("l", 48)),
		"HS512": []byte(strings.Repeat("m", 64)),
	}
})

// Sign returns a token with the given payload, signed with the key for alg.
// headers holds additional JWT headers as alternating names and values.
func (i Issuer) Sign(t testing.TB, alg, payload string, headers ...string) string {
	t.Helper()
	o := &jose.SignerOptions{}
	o.WithHeader("kid", alg)
	for k := 0; k < len(headers); k += 2 {
		o.WithHeader(jose.HeaderKey(headers[k]), headers[k+1])
	}
	return SignWith(t, jose.SigningKey{Algorithm: jose.SignatureAlgorithm(alg), Key: i[alg]}, payload, o)
}

// SignWith returns a token with the given payload, signed with k. o may be nil.
func SignWith(t testing.TB, k jose.SigningKey, payload string, o *jose.SignerOptions) string {
	t.Helper()
	s, err := jose.NewSigner(k, o)
	testutil.NoError(t, err)
	jws, err := s.Sign([]byte(payload))
	testutil.NoError(t, err)
	text, err := jws.CompactSerialize()
	testutil.NoError(t, err)
	return text
}

// JWKS returns a JWKS with the verification keys for the given algorithms.
func (i Issuer) JWKS(t testing.TB, algs ...string) string {
	t.Helper()
	var set jose.JSONWebKeySet
	for _, alg := range algs {
		k := jose.JSONWebKey{Key: i[alg], KeyID: alg, Algorithm: alg}
		if alg[0] != 'H' {
			k = k.Public()
		}
		set.Keys = append(set.Keys, k)
	}
	b, err := json.Marshal(set)
	testutil.NoError(t, err)
	return string(b)
}
