package jwtauthn

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestMalformedSegmentsHaveDistinctStatuses verifies that each malformed
// segment of a token has a distinct status.
func TestMalformedSegmentsHaveDistinctStatuses(t *testing.T) {
	encode := func(s string) string { return base64.RawURLEncoding.EncodeToString([]byte(s)) }
	header, claims := encode(`{"alg":"RS256"}`), encode(`{}`)
	for text, want := range map[string]verifyStatus{
		header + "." + claims + ".AA":              statusValid,
		header + "." + claims + ".AA==":            statusValid,
		"." + claims + ".AA":                       statusBadFormat,
		header + "..AA":                            statusBadFormat,
		header + "." + claims + ".":                statusBadFormat,
		encode(`{"alg":1}`) + "." + claims + ".AA": statusBadAlg,
		header + ".!.AA":                           statusBadPayloadBase64,
		header + "." + claims + ".A===":            statusBadSignatureBase64,
		header + "." + claims + ".AAAAA===":        statusBadSignatureBase64,
	} {
		if _, got := parseToken(text); got != want {
			t.Errorf("parseToken(%s) status = %v, want %v", text, got, want)
		}
	}
}

// TestJSONDepth verifies that only open brackets outside of strings add to the
// depth.
func TestJSONDepth(t *testing.T) {
	for text, want := range map[string]int{
		`1`: 0, `{}`: 1, `[[],[],[]]`: 2, `[{},{},{}]`: 2, `[[[]],[]]`: 3, `[1,[2,[3]]]`: 3,
		`["[[{{"]`: 1, `["]]",[]]`: 2, `["\"[["]`: 1, `["\\",[]]`: 2, `["a",[]]`: 2, `["",[]]`: 2,
	} {
		if got := jsonDepth([]byte(text)); got != want {
			t.Errorf("jsonDepth(%s) = %d, want %d", text, got, want)
		}
	}
}

// jwksWithKeyFieldOverrides returns a JWKS with the key for alg, after setting
// the given members on the key. A nil value removes the member.
func jwksWithKeyFieldOverrides(t *testing.T, alg string, members map[string]any) []byte {
	t.Helper()
	var set map[string][]map[string]any
	testutil.NoError(t, json.Unmarshal([]byte(sharedTestIssuer().jwksJSON(t, alg)), &set))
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
		want    verifyStatus
	}{
		{"HS256", map[string]any{"kid": "other"}, statusUnknownKey},
		{"HS256", map[string]any{"alg": "HS384"}, statusUnknownKey},
		{"HS256", map[string]any{"kid": nil, "alg": nil}, statusValid},
		{"HS256", map[string]any{"crv": "P-256"}, statusValid},
		{"HS256", map[string]any{"k": "YQ"}, statusVerificationFailed},
		{"ES256", map[string]any{"crv": nil, "alg": nil}, statusValid},
		{"ES384", map[string]any{"crv": nil}, statusValid},
		{"ES384", map[string]any{"alg": nil}, statusValid},
	} {
		set, err := parseJWKS(jwksWithKeyFieldOverrides(t, c.alg, c.members))
		if err != nil {
			t.Fatalf("parseJWKS() for %s with %v failed: %v", c.alg, c.members, err)
		}
		token, _ := parseToken(sharedTestIssuer().sign(t, c.alg, `{}`))
		if got := set.verifySignature(token); got != c.want {
			t.Errorf("%s %v: verifySignature() = %v, want %v", c.alg, c.members, got, c.want)
		}
	}
}

// TestKidRestrictsVerificationKey verifies that a token with a kid is not
// verified by another key of the set. A token without a kid may be verified by
// any key.
func TestKidRestrictsVerificationKey(t *testing.T) {
	i := sharedTestIssuer()
	set, err := parseJWKS([]byte(`{"keys":[{"kty":"oct","kid":"a","k":"` + strings.Repeat("A", 44) + `"},` +
		strings.TrimPrefix(i.jwksJSON(t, "HS256"), `{"keys":[`)))
	testutil.NoError(t, err)
	for text, want := range map[string]verifyStatus{
		i.sign(t, "HS256", `{}`):             statusValid,
		i.sign(t, "HS256", `{}`, "kid", "a"): statusVerificationFailed,
		signCompactJWS(t, jose.SigningKey{Algorithm: jose.HS256, Key: i["HS256"]}, `{}`, nil): statusValid,
		// As in Envoy, the signature may have whitespace, but the signed part
		// may not gain any.
		i.sign(t, "HS256", `{}`) + "\n": statusValid,
		" " + i.sign(t, "HS256", `{}`):  statusVerificationFailed,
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
		_, err := parseJWKS(jwksWithKeyFieldOverrides(t, c.alg, c.members))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s %v: parseJWKS() error = %v, want %s", c.alg, c.members, err, c.want)
		}
	}
}

// TestCachedTokenSizeIncludesHeadersAndMetadata verifies that a cached token's
// size includes all of its headers and metadata, and that a cached token is not
// verified again.
func TestCachedTokenSizeIncludesHeadersAndMetadata(t *testing.T) {
	w := newJWTFilterFixture(nil)
	token := w.sign(t, "HS256", `{"iss":"me","list":["abc",1]}`)
	// Each JSON value has a fixed overhead, in addition to its text.
	const (
		payloadOverhead = 5 * valueOverheadBytes // the object, iss, list and its two elements
		headerOverhead  = 3 * valueOverheadBytes // the object, alg and kid
	)
	for fields, more := range map[string]int{
		``: 0,
		`,"claim_to_headers":[{"header_name":"x-iss","claim_name":"iss"}]`: len("x-iss" + "me"),
		`,"payload_in_metadata":"p"`:                                       payloadOverhead + len("iss"+"me"+"list"+"abc"),
		`,"header_in_metadata":"h"`:                                        headerOverhead + len("alg"+"HS256"+"kid"+"HS256"),
	} {
		f := w.buildFilter(t, w.hmacProviderJSON(t, "me", fields), "").(*httpFilter)
		checkFilterOutcome(t, f, bearerHeader(token), "")
		kept := f.caches.tokenCache.get(f.soleJWTProvider.id, token)
		if want := tokenOverheadBytes + len(token) + more; kept == nil || kept.sizeBytes != want {
			t.Fatalf("%s: %+v, want the size %d", fields, kept, want)
		}
		checkFilterOutcome(t, f, bearerHeader(token), "")
		if f.caches.tokenCache.get(f.soleJWTProvider.id, token) != kept {
			t.Errorf("%s: the token was verified again, want the cached result", fields)
		}
	}
}

// TestTokenCacheRotatesWhenHalfFull verifies that each of the token cache's two
// maps, current and previous, holds 4 MiB. It also verifies that a token that
// is verified again replaces its earlier entry.
func TestTokenCacheRotatesWhenHalfFull(t *testing.T) {
	var c tokenCache
	put := func(n int) *verifiedToken {
		a := &verifiedToken{rawToken: fmt.Sprint(n), sizeBytes: 1 << 20}
		c.put(1, a)
		return a
	}
	for n := range 4 {
		put(n)
		if again := put(n); c.get(1, again.rawToken) != again {
			t.Errorf("token %d was not replaced in the cache, want the new entry", n)
		}
	}
	if len(c.currentGeneration) != 4 || len(c.previousGeneration) != 0 {
		t.Errorf("%d young and %d old tokens, want 4 and 0", len(c.currentGeneration), len(c.previousGeneration))
	}
	for n := range 4 {
		put(4 + n)
	}
	if len(c.currentGeneration) != 4 || len(c.previousGeneration) != 4 {
		t.Errorf("%d young and %d old tokens, want 4 and 4", len(c.currentGeneration), len(c.previousGeneration))
	}
}

// TestRejectionReasonIncludesClaims verifies that the logged reason quotes the
// claims of a rejected token. It must blame the keys only if they could not be
// fetched.
func TestRejectionReasonIncludesClaims(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t, w.providerJSON(t, ""), "")
	for token, want := range map[string]string{
		w.sign(t, "HS256",
			`{"iss":"me"}`): `Jwks doesn't have key to match kid or alg from Jwt; issuer "me"`,
		w.sign(t, "HS256", `{"iss":"me","exp":1}`): `Jwt is expired since 1970-01-01 00:00:01 UTC; issuer "me"`,
		w.sign(t, "HS256",
			// Later dates are clamped.
			`{"iss":"me","nbf":1e18}`): `Jwt not yet valid, valid from 36812-02-20 00:36:16 UTC; issuer "me"`,
	} {
		x := New("GET", "/", bearerHeader(token))
		f.Request(x)
		if got := x.TakeReply().Reason; got != want {
			t.Errorf("reason = %s, want %s", got, want)
		}
	}
}
