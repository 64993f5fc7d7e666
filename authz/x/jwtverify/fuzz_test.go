package jwtverify

import (
	"encoding/base64"
	"encoding/json"
	"reflect"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
)

// FuzzClaims verifies that an application that decodes an accepted token with
// encoding/json sees the same header and claims as the filter.
func FuzzClaims(f *testing.F) {
	f.Add(`{"alg":"RS256","kid":"a"}`, `{"iss":"me","aud":["a","b"],"exp":1e9,"nbf":0.5}`)
	f.Add(`{"alg":"ES256"}`, `{"sub":"a","s\u0075b":"b"}`)
	f.Add(`{"alg":"HS256"}`, `{"a":{"b":[null,true,-0,"\ud83d\ude00\"["]}}`)
	f.Add(`{"alg":"none"}`, `{}`)
	f.Fuzz(func(t *testing.T, header, claims string) {
		encode := base64.RawURLEncoding.EncodeToString
		token, status := parseToken(encode([]byte(header)) + "." + encode([]byte(claims)) + ".AA")
		if status != StatusValid {
			return
		}
		for text, got := range map[string]any{header: token.header.AsMap(), claims: token.claims.AsMap()} {
			var want any
			if err := json.Unmarshal([]byte(text), &want); err != nil {
				t.Fatalf("%q was accepted, but is not JSON: %v", text, err)
			}
			if !reflect.DeepEqual(got, want) {
				t.Errorf("%q was parsed as %v, want %v", text, got, want)
			}
		}
	})
}

// FuzzKeySet verifies that no key set accepts a signature for a text other than
// the signed one, and that a key has the same value as in go-jose.
func FuzzKeySet(f *testing.F) {
	issuer := testissuer.Shared()
	var altered []*parsedToken
	for _, alg := range []string{"RS256", "PS256", "ES256", "ES384", "EdDSA", "HS256"} {
		f.Add([]byte(issuer.JWKS(f, alg)))
		token, _ := parseToken(issuer.Sign(f, alg, `{}`))
		token.kid = "" // matches every key
		token.signedText += "A"
		altered = append(altered, token)
	}
	f.Add([]byte(`{"a":"-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n"}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		set, err := ParseJWKS(text)
		if err != nil {
			return
		}
		if len(set.keys) == 0 {
			t.Fatalf("%q was accepted without a key", text)
		}
		for _, token := range altered {
			if set.verifySignature(token) == StatusValid {
				t.Errorf("%q verifies an altered %s token", text, token.alg)
			}
		}
		var reference jose.JSONWebKeySet
		if json.Unmarshal(text, &reference) != nil || len(reference.Keys) != len(set.keys) {
			return // each parser rejects some keys that the other accepts
		}
		for i, key := range reference.Keys {
			want := key.Public().Key
			if secret, ok := key.Key.([]byte); ok {
				want = hmacSecret(secret)
			}
			if got := set.keys[i].keyMaterial; !reflect.DeepEqual(got, want) {
				t.Errorf("key %d of %q = %v, want %v", i, text, got, want)
			}
		}
	})
}
