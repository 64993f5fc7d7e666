package jwtverify

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var base64URL = base64.RawURLEncoding.EncodeToString

// verifyWithKey returns the status of token for a JWKS that has only jwk.
func verifyWithKey(t *testing.T, jwk, token string) Status {
	t.Helper()
	set, err := ParseJWKS([]byte(`{"keys":[` + jwk + `]}`))
	if err != nil {
		t.Fatalf("parsing %s: %v", jwk, err)
	}
	parsed, status := parseToken(token)
	if status != StatusValid {
		return status
	}
	return set.verifySignature(parsed)
}

func signHS256(secret, text string) []byte {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

// TestSignatureCoversBytesAsSent verifies that padded segments are accepted if
// and only if the issuer signed them with their padding.
func TestSignatureCoversBytesAsSent(t *testing.T) {
	const secret = "short"
	jwk := `{"kty":"oct","k":"` + base64URL([]byte(secret)) + `"}`
	pad := base64.URLEncoding.EncodeToString
	header, claims := []byte(`{"alg":"HS256"} `), []byte(`{"iss":"you"}`)
	texts := []string{
		base64URL(header) + "." + base64URL(claims),
		pad(header) + "." + base64URL(claims),
		base64URL(header) + "." + pad(claims),
		pad(header) + "." + pad(claims),
	}
	for i, signed := range texts {
		signature := signHS256(secret, signed)
		for j, sent := range texts {
			want := StatusVerificationFailed
			if i == j {
				want = StatusValid
			}
			for _, token := range []string{sent + "." + base64URL(signature), sent + "." + pad(signature)} {
				if got := verifyWithKey(t, jwk, token); got != want {
					t.Errorf("%s, signed as %s: got %q, want %q", token, signed, got, want)
				}
			}
		}
	}
}

// TestUnusedHeaderParameters verifies that only crit, among the parameters that
// the filter does not use, invalidates a token.
func TestUnusedHeaderParameters(t *testing.T) {
	for parameter, want := range map[string]Status{
		`"x5c":["not a certificate"]`: StatusValid,
		`"jwk":"a name"`:              StatusValid,
		`"nonce":7`:                   StatusValid,
		`"crit":["b64"],"b64":false`:  StatusVerificationFailed,
	} {
		text := base64URL([]byte(`{"alg":"HS256",`+parameter+`}`)) + "." + base64URL([]byte(`{}`))
		token := text + "." + base64URL(signHS256("abc", text))
		if got := verifyWithKey(t, `{"kty":"oct","k":"YWJj"}`, token); got != want {
			t.Errorf("token with %s: got %q, want %q", parameter, got, want)
		}
	}
}

// TestECNumbersOfAnyLength verifies coordinates that lack their leading zeros
// or have a sign byte, and signatures whose two numbers are padded.
func TestECNumbersOfAnyLength(t *testing.T) {
	for name, curve := range curvesByName {
		key, x, y := keyWithLeadingZero(curve)
		text := base64URL([]byte(`{"alg":"ES256"}`)) + "." + base64URL([]byte(`{}`))
		digest := sha256.Sum256([]byte(text))
		r, s, err := ecdsa.Sign(rand.Reader, key, digest[:])
		testutil.NoError(t, err)
		for _, zeros := range []string{"", "\x00", "\x00\x00"} {
			jwk := fmt.Sprintf(`{"kty":"EC","crv":%q,"x":%q,"y":%q}`, name,
				base64URL(append([]byte(zeros), x[1:]...)), base64URL(append([]byte(zeros), y...)))
			size := len(x) + len(zeros)
			signature := append(r.FillBytes(make([]byte, size)), s.FillBytes(make([]byte, size))...)
			if got := verifyWithKey(t, jwk, text+"."+base64URL(signature)); got != StatusValid {
				t.Errorf("%s with %d zeros: got %q, want a valid token", name, len(zeros), got)
			}
			signature[len(signature)-1]++
			if got := verifyWithKey(t, jwk, text+"."+base64URL(signature)); got != StatusVerificationFailed {
				t.Errorf("%s with a wrong signature: got %q, want %q", name, got, StatusVerificationFailed)
			}
		}
	}
}

// keyWithLeadingZero returns a key whose x coordinate starts with a zero byte.
func keyWithLeadingZero(curve elliptic.Curve) (key *ecdsa.PrivateKey, x, y []byte) {
	for {
		key = testutil.Must(ecdsa.GenerateKey(curve, rand.Reader))
		point := testutil.Must(key.PublicKey.Bytes())[1:]
		if point[0] == 0 {
			return key, point[:len(point)/2], point[len(point)/2:]
		}
	}
}

func TestUnusableKeysAreRejected(t *testing.T) {
	ones := func(n int) string { return base64URL(bytes.Repeat([]byte{0xff}, n)) }
	for jwk, want := range map[string]string{
		`"kty":"RSA","e":"AQAB","n":"` + ones(64) + `"`:      "has 512 bits; use at least 1024",
		`"kty":"RSA","e":"AQ","n":"` + ones(256) + `"`:       "not a valid RSA exponent",
		`"kty":"EC","y":"AQ","x":"` + ones(33) + `"`:         "x is too large for the curve P-256",
		`"kty":"EC","x":"AQ","y":"AQ"`:                       "not on curve",
		`"kty":"EC","crv":"secp256k1"`:                       "is not supported",
		`"kty":"OKP","crv":"Ed25519","x":"` + ones(31) + `"`: "x has 31 bytes",
		`"kty":"oct","k":""`:                                 "k is missing",
	} {
		_, err := ParseJWKS([]byte(`{"keys":[{` + jwk + `}]}`))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("parsing %.50s: got error %v, want %q", jwk, err, want)
		}
	}
}
