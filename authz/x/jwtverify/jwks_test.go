package jwtverify

import (
	"crypto"
	"crypto/x509"
	"encoding/json"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// jwksWithKeyFieldOverrides returns a JWKS with the key for alg, after setting
// the given members on the key. A nil value removes the member.
func jwksWithKeyFieldOverrides(t *testing.T, alg string, members map[string]any) []byte {
	t.Helper()
	var set map[string][]map[string]any
	testutil.NoError(t, json.Unmarshal([]byte(testissuer.Shared().JWKS(t, alg)), &set))
	for name, v := range members {
		if set["keys"][0][name] = v; v == nil {
			delete(set["keys"][0], name)
		}
	}
	text, err := json.Marshal(set)
	testutil.NoError(t, err)
	return text
}

// TestKeyMatchingByKidAndAlg verifies that a key verifies tokens with a
// matching kid and alg, and that an unset kid or alg matches any token. An
// unset curve defaults to that of the key's algorithm, or to P-256.
func TestKeyMatchingByKidAndAlg(t *testing.T) {
	for _, c := range []struct {
		alg     string
		members map[string]any
		want    Status
	}{
		{"HS256", map[string]any{"kid": "other"}, StatusUnknownKey},
		{"HS256", map[string]any{"alg": "HS384"}, StatusUnknownKey},
		{"HS256", map[string]any{"kid": nil, "alg": nil}, StatusValid},
		{"HS256", map[string]any{"crv": "P-256"}, StatusValid},
		{"HS256", map[string]any{"k": "YQ"}, StatusVerificationFailed},
		{"ES256", map[string]any{"crv": nil, "alg": nil}, StatusValid},
		{"ES384", map[string]any{"crv": nil}, StatusValid},
		{"ES384", map[string]any{"alg": nil}, StatusValid},
	} {
		set, err := ParseJWKS(jwksWithKeyFieldOverrides(t, c.alg, c.members))
		if err != nil {
			t.Fatalf("ParseJWKS() for %s with %v failed: %v", c.alg, c.members, err)
		}
		token, _ := parseToken(testissuer.Shared().Sign(t, c.alg, `{}`))
		if got := set.verifySignature(token); got != c.want {
			t.Errorf("%s %v: verifySignature() = %v, want %v", c.alg, c.members, got, c.want)
		}
	}
}

// TestKidRestrictsVerificationKey verifies that a token with a kid is not
// verified by another key of the set. A token without a kid may be verified by
// any key.
func TestKidRestrictsVerificationKey(t *testing.T) {
	i := testissuer.Shared()
	set, err := ParseJWKS([]byte(`{"keys":[{"kty":"oct","kid":"a","k":"` + strings.Repeat("A", 44) + `"},` +
		strings.TrimPrefix(i.JWKS(t, "HS256"), `{"keys":[`)))
	testutil.NoError(t, err)
	for text, want := range map[string]Status{
		i.Sign(t, "HS256", `{}`):             StatusValid,
		i.Sign(t, "HS256", `{}`, "kid", "a"): StatusVerificationFailed,
		testissuer.SignWith(t, jose.SigningKey{Algorithm: jose.HS256, Key: i["HS256"]}, `{}`, nil): StatusValid,
		// As in Envoy, the signature may have whitespace, but the signed part
		// may not gain any.
		i.Sign(t, "HS256", `{}`) + "\n": StatusValid,
		" " + i.Sign(t, "HS256", `{}`):  StatusVerificationFailed,
	} {
		token, _ := parseToken(text)
		if got := set.verifySignature(token); got != want {
			t.Errorf("%q: verifySignature() = %v, want %v", text, got, want)
		}
	}
}

// TestUnusableKeyErrors verifies that keys that cannot verify any token are
// rejected with an error that gives the reason.
func TestUnusableKeyErrors(t *testing.T) {
	for _, c := range []struct {
		alg     string
		members map[string]any
		want    string
	}{
		{"RS256", map[string]any{"alg": "RSA-OAEP"}, `algorithm "RSA-OAEP" does not match key type "RSA"`},
		{"RS256", map[string]any{"alg": "HS256"}, `algorithm "HS256" does not match key type "RSA"`},
		{"RS256", map[string]any{"n": nil}, "n is missing"},
		{"RS256", map[string]any{"e": "AA"}, "e is not a valid RSA exponent"},
		{"HS256", map[string]any{"k": "="}, "keys[0]: "},
	} {
		_, err := ParseJWKS(jwksWithKeyFieldOverrides(t, c.alg, c.members))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s %v: ParseJWKS() error = %v, want %s", c.alg, c.members, err, c.want)
		}
	}
}

func TestUnsupportedKeysAreSkipped(t *testing.T) {
	var set struct{ Keys []map[string]any }
	testutil.NoError(t, json.Unmarshal([]byte(testissuer.Shared().JWKS(t, "RS256", "ES256")), &set))
	set.Keys = append(set.Keys, map[string]any{"kty": "AKP"},
		map[string]any{"kty": "EC", "crv": "P-256", "x": "AA", "y": "AA"},
		map[string]any{"kty": "RSA", "alg": "ES256", "n": "AQAB", "e": "AQAB"})
	set.Keys[0]["x5c"] = []string{"a certificate that is out of date"}
	delete(set.Keys[1], "crv")
	text, _ := json.Marshal(map[string]any{"keys": set.Keys})
	if k, err := ParseJWKS(text); err != nil || len(k.keys) != 2 {
		t.Errorf("ParseJWKS() = %v, %v, want two keys", k, err)
	}
}

// certificateJSON returns a self-signed PEM certificate for the key of alg,
// encoded as a JSON string.
func certificateJSON(t *testing.T, alg string) string {
	t.Helper()
	key := testissuer.Shared()[alg].(crypto.Signer)
	text, err := json.Marshal(string(testpki.SelfSignedWithKey(x509.Certificate{}, key).PEM()))
	testutil.NoError(t, err)
	return string(text)
}

// TestPublishedJWKSFormatsAreAccepted verifies the formats in which issuers
// publish their keys. An unsupported key is skipped if the set also has a valid
// key.
func TestPublishedJWKSFormatsAreAccepted(t *testing.T) {
	i := testissuer.Shared()
	good := strings.TrimSuffix(strings.TrimPrefix(i.JWKS(t, "RS256"), `{"keys":[`), `]}`)
	for _, c := range []struct {
		text string
		keys int
		err  string
	}{
		{text: `{"keys":[` + good + `]}`, keys: 1},
		{text: `{"keys":[{"crv":null,"x":null,"x5c":null,` + good[1:] + `]}`, keys: 1},
		{text: `{"keys":[{"kty":"oct","k":"c2VjcmV0","crv":null,"kid":null,"alg":null}]}`, keys: 1},
		{text: `{"keys":[{},` + good + `,{"kty":"RSA"}]}`, keys: 1},
		{text: `{"a":` + certificateJSON(t, "RS256") + `,"b":` + certificateJSON(t, "RS256") + `}`, keys: 2},
		{text: `{"a":` + certificateJSON(t, "ES256") + `}`, err: `certificate "a" has no RSA key`},
		{text: `{"a":` + certificateJSON(t, "RS256") + `,"b":"x"}`, err: "field [keys] is missing"},
		{text: `{"":` + certificateJSON(t, "RS256") + `}`, err: "field [keys] is missing"},
		{text: `{"a":"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"}`, err: `certificate "a": x509`},
		{text: `{"a":"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n"}`, err: "field [keys] is missing"},
		{text: `{}`, err: "field [keys] is missing"},
		{text: `[]`, err: "not a JSON object"},
		{text: `{"keys":{}}`, err: "[keys] is not an array"},
		{text: `{"keys":[]}`, err: "no valid key"},
		{text: `{"keys":[{"kid":"a"}]}`, err: "keys[0]: kty is missing"},
		{text: `{"keys":[{"kty":"EC","crv":1}]}`, err: "keys[0]: crv is not a string"},
		{text: `{"keys":[{"kty":"RSA","n":"!","e":"AQAB"}]}`, err: "keys[0]: "},
		{text: `{"keys":[{"kty":"oct"}]}`, err: "keys[0]: "},
		{
			text: `{"keys":[{"kty":"RSA","alg":"ES256"}]}`,
			err:  `keys[0]: algorithm "ES256" does not match key type "RSA"`,
		},
		{
			text: `{"keys":[{"kty":"EC","alg":"ES384","crv":"P-256"}]}`,
			err:  `keys[0]: algorithm "ES384" does not match key type "EC" and curve "P-256"`,
		},
	} {
		set, err := ParseJWKS([]byte(c.text))
		if err != nil || c.err != "" {
			if err == nil || !strings.Contains(err.Error(), c.err) || c.err == "" {
				t.Errorf("ParseJWKS(%.60s) error = %v, want %s", c.text, err, c.err)
			}
			continue
		}
		if len(set.keys) != c.keys {
			t.Errorf("ParseJWKS(%.60s) = %d keys, want %v", c.text, len(set.keys), c.keys)
		}
	}
	// A certificate's key verifies the tokens that have its ID as their kid.
	set := testutil.Must(ParseJWKS([]byte(`{"a":` + certificateJSON(t, "RS256") + `}`)))
	for id, want := range map[string]Status{"a": StatusValid, "b": StatusUnknownKey} {
		token, _ := parseToken(i.Sign(t, "RS256", `{"iss":"me"}`, "kid", id))
		if got := set.verifySignature(token); got != want {
			t.Errorf("key %s: status = %q, want %q", id, got, want)
		}
	}
}
