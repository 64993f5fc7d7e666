package jwtauthn

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestPlaceholderKeyIsReported verifies that a JWKS that istiod could not fetch
// is reported when the filter is compiled, and again for each rejected token.
func TestPlaceholderKeyIsReported(t *testing.T) {
	w := newJWTFilterFixture(nil)
	keys := `{\"keys\":[{\"e\":\"AQAB\",\"kty\":\"RSA\",\"n\":\"` +
		base64.RawURLEncoding.EncodeToString([]byte(istiodPlaceholderModulusPrefix+"https://keys.example")) + `\"}]}`
	f := w.buildFilter(t, `{"issuer":"me","local_jwks":{"inline_string":"`+keys+`"}}`, "")
	n := Warnings(f)
	if len(n) != 1 || !strings.Contains(n[0],
		`local_jwks: all tokens from issuer "me" will be rejected: istiod could not fetch the JWKS`) {
		t.Errorf("warnings = %q, want one that istiod could not fetch the JWKS", n)
	}
	x := New("GET", "/", bearerHeader(w.Sign(t, "RS256", `{"iss":"me"}`)))
	if f.Request(x) != filter.Stop {
		t.Fatal("Request() did not return Stop, want the request stopped")
	}
	if r := x.TakeReply(); r.Cause != failures.TokenKeysMissing ||
		r.Reason != `istiod could not fetch the JWKS from https://keys.example; issuer "me"` {
		t.Errorf("cause, reason = %v, %s, want TokenKeysMissing because istiod could not fetch the JWKS",
			r.Cause, r.Reason)
	}
}

// TestRejectionReasonIncludesClaims verifies that the logged reason quotes the
// claims of a rejected token. It must blame the keys only if they could not be
// fetched.
func TestRejectionReasonIncludesClaims(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t, w.providerJSON(t, ""), "")
	for token, want := range map[string]string{
		w.Sign(t, "HS256",
			`{"iss":"me"}`): `Jwks doesn't have key to match kid or alg from Jwt; issuer "me"`,
		w.Sign(t, "HS256", `{"iss":"me","exp":1}`): `Jwt is expired since 1970-01-01 00:00:01 UTC; issuer "me"`,
		w.Sign(t, "HS256",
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
