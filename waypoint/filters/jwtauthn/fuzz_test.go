package jwtauthn

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// FuzzAlteredToken edits a valid token, and verifies that the filter accepts no
// claims other than those that were signed, even with the original in its cache.
// The input is an edit and not a token, because each process has its own keys.
func FuzzAlteredToken(f *testing.F) {
	fixture := newJWTFilterFixture(nil)
	algs := slices.Sorted(maps.Keys(algorithms))
	keys := strconv.Quote(fixture.jwksJSON(f, algs...))
	jwtFilter := fixture.buildFilter(f,
		`{"issuer":"me","payload_in_metadata":"payload","local_jwks":{"inline_string":`+keys+`}}`, "")
	want := map[string]any{"iss": "me", "sub": "ann"}
	var tokens []string
	for i, alg := range algs {
		tokens = append(tokens, fixture.sign(f, alg, `{"iss":"me","sub":"ann"}`))
		f.Add(uint8(i), uint16(0), uint16(0), "")
		f.Add(uint8(i), uint16(67), uint16(1), "v") // "ann" becomes "aon"
		f.Add(uint8(i), uint16(999), uint16(0), "==")
	}
	f.Fuzz(func(t *testing.T, alg uint8, offset, deleted uint16, inserted string) {
		original := tokens[int(alg)%len(tokens)]
		if reply := runFilter(jwtFilter, filtertest.New("GET", "/", bearerHeader(original))); reply != "" {
			t.Fatalf("the original token was rejected: %s", reply)
		}
		start := min(int(offset), len(original))
		end := min(start+int(deleted), len(original))
		altered := original[:start] + inserted + original[end:]
		x := filtertest.New("GET", "/", bearerHeader(altered))
		if runFilter(jwtFilter, x) != "" {
			return
		}
		if got := x.Metadata.Get(metadataNamespace, "payload").AsInterface(); !reflect.DeepEqual(got, want) {
			t.Errorf("token %q was accepted with the claims %v, want %v", altered, got, want)
		}
	})
}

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
		if status != statusValid {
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
	issuer := sharedTestIssuer()
	var altered []*parsedToken
	for _, alg := range []string{"RS256", "PS256", "ES256", "ES384", "EdDSA", "HS256"} {
		f.Add([]byte(issuer.jwksJSON(f, alg)))
		token, _ := parseToken(issuer.sign(f, alg, `{}`))
		token.kid = "" // matches every key
		token.signedText += "A"
		altered = append(altered, token)
	}
	f.Add([]byte(`{"a":"-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n"}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		set, err := parseJWKS(text)
		if err != nil {
			return
		}
		if len(set.keys) == 0 {
			t.Fatalf("%q was accepted without a key", text)
		}
		for _, token := range altered {
			if set.verifySignature(token) == statusValid {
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
