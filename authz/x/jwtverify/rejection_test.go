package jwtverify

import (
	"strings"
	"testing"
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
		status    Status
		about     *registeredClaims
		unfetched string
		want      string
	}{
		{StatusExpired, me, "", `Jwt is expired since 2020-09-13 12:26:41 UTC; issuer "me"`},
		{StatusNotYetValid, me, "", `Jwt not yet valid, valid from 2020-09-13 12:26:40 UTC; issuer "me"`},
		{StatusWrongAudience, me, "", `Audiences in Jwt are not allowed: "a,b,c"; issuer "me"`},
		{StatusWrongAudience, &registeredClaims{audiences: []string{"a"}}, "", `Audiences in Jwt are not allowed: "a"`},
		{
			StatusUnknownIssuer, &registeredClaims{issuer: strings.Repeat("i", 101)}, "",
			`Jwt issuer is not configured; issuer "` + strings.Repeat("i", 100) + `"`,
		},
		{StatusTokenMissing, nil, "", `Jwt is missing`},
		{StatusVerificationFailed, me, "", `Jwt verification fails; issuer "me"`},
		{StatusVerificationFailed, me, unfetched, `keys: istiod could not fetch the JWKS; issuer "me"`},
		{StatusUnknownKey, me, unfetched, `keys: istiod could not fetch the JWKS; issuer "me"`},
		{StatusJWKSFetchFailed, nil, unfetched, `keys: istiod could not fetch the JWKS`},
		// A different token, whose provider has keys.
		{StatusExpired, me, unfetched, `Jwt is expired since 2020-09-13 12:26:41 UTC; issuer "me"`},
	} {
		result := Result{Status: tt.status, lastClaims: tt.about, keysFailure: tt.unfetched}
		got := result.Reason()
		if result.LacksKeys() {
			got = "keys: " + got
		}
		if got != tt.want {
			t.Errorf("%v: Reason() = %s, want %s", tt.status, got, tt.want)
		}
	}
}
