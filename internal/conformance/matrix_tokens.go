package conformance

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha3"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"maps"
	"math/big"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
)

const matrixIssuer = "https://conformance.invalid"

// matrixKeys holds the keys that sign the matrix's tokens. They derive from
// constants, so that the tester has them wherever the matrix was generated.
// They are no secret, and only Services without pods may trust them.
type matrixKeys struct {
	rsa, ecdsa, other jose.JSONWebKey
	now               time.Time // fixed, so that equal tokens reach a proxy's cache
}

func newMatrixKeys() *matrixKeys {
	curveKey := func(id string) jose.JSONWebKey {
		const keyBytes = 256 / 8
		key := must(ecdsa.ParseRawPrivateKey(elliptic.P256(), sha3.SumSHAKE128([]byte(id), keyBytes)))
		return jose.JSONWebKey{Key: key, KeyID: id, Algorithm: "ES256"}
	}
	const exponent = 65537 // the usual one
	// The primes are 2^1024 - 105 and 3 * 2^1022 + 1037.
	one := big.NewInt(1)
	p := new(big.Int).Sub(new(big.Int).Lsh(one, 1024), big.NewInt(105))
	q := new(big.Int).Add(new(big.Int).Lsh(big.NewInt(3), 1022), big.NewInt(1037))
	totient := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
	key := &rsa.PrivateKey{
		PublicKey: rsa.PublicKey{N: new(big.Int).Mul(p, q), E: exponent},
		D:         new(big.Int).ModInverse(big.NewInt(exponent), totient),
		Primes:    []*big.Int{p, q},
	}
	key.Precompute()
	return &matrixKeys{
		rsa:   jose.JSONWebKey{Key: key, KeyID: "rsa", Algorithm: "RS256"},
		ecdsa: curveKey("ecdsa"),
		other: curveKey("other"),
		now:   time.Now(),
	}
}

// completeRules adds the default issuer and the keys to JWT rules.
func (k *matrixKeys) completeRules(rules []object) (all []object) {
	for _, r := range rules {
		keys := []jose.JSONWebKey{k.rsa.Public(), k.ecdsa.Public()}
		if r["jwks"] == "other" {
			keys = []jose.JSONWebKey{k.other.Public()}
		}
		rule := object{"issuer": matrixIssuer}
		maps.Copy(rule, r)
		rule["jwks"] = string(must(json.Marshal(jose.JSONWebKeySet{Keys: keys})))
		all = append(all, rule)
	}
	return all
}

// tokenClaims adds the defaults to claims. A null removes a claim, and exp and
// nbf are in seconds from now.
func tokenClaims(claims object) object {
	const lifetimeSeconds float64 = 24 * 60 * 60
	all := object{"iss": matrixIssuer, "sub": "ann", "exp": lifetimeSeconds}
	maps.Copy(all, claims)
	maps.DeleteFunc(all, func(_ string, v any) bool { return v == nil })
	return all
}

// sign returns a token with [tokenClaims] and the named kind of signature, which
// is a valid RS256 signature by default.
func (k *matrixKeys) sign(claims object, signature string) string {
	claims = tokenClaims(claims)
	for _, name := range []string{"exp", "nbf"} {
		if seconds, ok := claims[name].(float64); ok {
			claims[name] = k.now.Unix() + int64(seconds)
		}
	}
	key := k.rsa
	options := (&jose.SignerOptions{}).WithType("JWT")
	switch signature {
	case "ES256", "wrong ES256", "zero ES256":
		key = k.ecdsa
	case "no key ID":
		key.KeyID = ""
	case "other key": // a proxy must not trust the key in the token
		key = k.other
		options.WithHeader("jwk", key.Public())
	case "HS256": // the public key serves as the secret
		der := must(x509.MarshalPKIXPublicKey(key.Public().Key))
		key.Key = pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
		key.Algorithm = signature
	}
	algorithm := jose.SignatureAlgorithm(key.Algorithm)
	signer := must(jose.NewSigner(jose.SigningKey{Algorithm: algorithm, Key: key}, options))
	signed := must(signer.Sign(must(json.Marshal(claims))))
	raw := signed.Signatures[0].Signature
	switch signature {
	case "wrong", "wrong ES256":
		raw[len(raw)-1] ^= 1
	case "zero ES256":
		clear(raw)
	}
	parts := strings.Split(must(signed.CompactSerialize()), ".")
	switch signature {
	case "copied":
		parts[2] = strings.Split(k.sign(nil, ""), ".")[2]
	case "none":
		parts[0] = base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`))
		parts[2] = ""
	case "empty":
		parts[2] = ""
	}
	return strings.Join(parts, ".")
}
