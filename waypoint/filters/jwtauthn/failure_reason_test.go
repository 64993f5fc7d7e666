package jwtauthn

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestFailureReasonExplainsRejectedToken verifies the failure log's explanation
// of a rejected token. It includes the status and the token's claims, or the
// JWKS fetch failure if that was the cause.
func TestFailureReasonExplainsRejectedToken(t *testing.T) {
	const unfetched = "istiod could not fetch the JWKS"
	me := &registeredClaims{
		issuer:    "me",
		audiences: []string{"a", "b", "c", "d"},
		notBefore: 1600000000,
		expiresAt: 1600000001,
	}
	for _, tt := range []struct {
		status    verifyStatus
		about     *registeredClaims
		unfetched string
		want      string
	}{
		{statusExpired, me, "", `Jwt is expired since 2020-09-13 12:26:41 UTC; issuer "me"`},
		{statusNotYetValid, me, "", `Jwt not yet valid, valid from 2020-09-13 12:26:40 UTC; issuer "me"`},
		{statusWrongAudience, me, "", `Audiences in Jwt are not allowed: "a,b,c"; issuer "me"`},
		{statusWrongAudience, &registeredClaims{audiences: []string{"a"}}, "", `Audiences in Jwt are not allowed: "a"`},
		{
			statusUnknownIssuer, &registeredClaims{issuer: strings.Repeat("i", 101)}, "",
			`Jwt issuer is not configured; issuer "` + strings.Repeat("i", 100) + `"`,
		},
		{statusTokenMissing, nil, "", `Jwt is missing`},
		{statusVerificationFailed, me, "", `Jwt verification fails; issuer "me"`},
		{statusVerificationFailed, me, unfetched, `keys: istiod could not fetch the JWKS; issuer "me"`},
		{statusUnknownKey, me, unfetched, `keys: istiod could not fetch the JWKS; issuer "me"`},
		{statusJWKSFetchFailed, nil, unfetched, `keys: istiod could not fetch the JWKS`},
		// A different token, whose provider has keys.
		{statusExpired, me, unfetched, `Jwt is expired since 2020-09-13 12:26:41 UTC; issuer "me"`},
	} {
		cause, got := (&verification{
			lastTokenClaims:   tt.about,
			jwksFailureReason: tt.unfetched,
		}).failureReason(tt.status)
		if cause == failures.TokenKeysMissing {
			got = "keys: " + got
		} else if cause != failures.TokenRefused {
			t.Errorf("%v: cause = %v, want TokenRefused", tt.status, cause)
		}
		if got != tt.want {
			t.Errorf("failureReason(%v) = %s, want %s", tt.status, got, tt.want)
		}
	}
}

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
	x := New("GET", "/", bearerHeader(w.sign(t, "RS256", `{"iss":"me"}`)))
	if f.Request(x) != filter.Stop {
		t.Fatal("Request() did not return Stop, want the request stopped")
	}
	if r := x.TakeReply(); r.Cause != failures.TokenKeysMissing ||
		r.Reason != `istiod could not fetch the JWKS from https://keys.example; issuer "me"` {
		t.Errorf("cause, reason = %v, %s, want TokenKeysMissing because istiod could not fetch the JWKS",
			r.Cause, r.Reason)
	}
}
