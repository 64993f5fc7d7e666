package jwtauthn

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// What the log of failures says of a refused token: why, what the token says of itself, and that its keys could not be fetched where that is the cause.
func TestWhy(t *testing.T) {
	const unfetched = "istiod could not fetch the JWKS"
	me := &facts{issuer: "me", audiences: []string{"a", "b", "c", "d"}, notBefore: 1600000000, expires: 1600000001}
	for _, tt := range []struct {
		status    status
		about     *facts
		unfetched string
		want      string
	}{
		{expired, me, "", `Jwt is expired since 2020-09-13 12:26:41 UTC; issuer "me"`},
		{notYetValid, me, "", `Jwt not yet valid, valid from 2020-09-13 12:26:40 UTC; issuer "me"`},
		{wrongAudience, me, "", `Audiences in Jwt are not allowed: "a,b,c"; issuer "me"`},
		{wrongAudience, &facts{audiences: []string{"a"}}, "", `Audiences in Jwt are not allowed: "a"`},
		{unknownIssuer, &facts{issuer: strings.Repeat("i", 101)}, "", `Jwt issuer is not configured; issuer "` + strings.Repeat("i", 100) + `"`},
		{missing, nil, "", `Jwt is missing`},
		{notVerified, me, "", `Jwt verification fails; issuer "me"`},
		{notVerified, me, unfetched, `keys: istiod could not fetch the JWKS; issuer "me"`},
		{unknownKey, me, unfetched, `keys: istiod could not fetch the JWKS; issuer "me"`},
		{fetchFailed, nil, unfetched, `keys: istiod could not fetch the JWKS`},
		{expired, me, unfetched, `Jwt is expired since 2020-09-13 12:26:41 UTC; issuer "me"`}, // another token, of a provider with keys
	} {
		cause, got := (&check{about: tt.about, unfetched: tt.unfetched}).why(tt.status)
		if cause == failures.TokenKeysMissing {
			got = "keys: " + got
		} else if cause != failures.TokenRefused {
			t.Errorf("%v: the cause is %v", tt.status, cause)
		}
		if got != tt.want {
			t.Errorf("%v: %s, want %s", tt.status, got, tt.want)
		}
	}
}

// Keys that istiod could not fetch are told at the start, and with each token that they refuse.
func TestTokenWithoutKeys(t *testing.T) {
	w := newWorld(nil)
	keys := `{\"keys\":[{\"e\":\"AQAB\",\"kty\":\"RSA\",\"n\":\"` + base64.RawURLEncoding.EncodeToString([]byte(unfetchedPrefix+"https://keys.example")) + `\"}]}`
	f := w.filter(t, `{"issuer":"me","local_jwks":{"inline_string":"`+keys+`"}}`, "")
	if n := Notes(f); len(n) != 1 || !strings.Contains(n[0], `local_jwks: all tokens from issuer "me" will be rejected: istiod could not fetch the JWKS`) {
		t.Errorf("notes %q", n)
	}
	x := New("GET", "/", bearer(w.sign(t, "RS256", `{"iss":"me"}`)))
	if f.Request(x) != filter.Stop {
		t.Fatal("it passes")
	}
	if r := x.TakeReply(); r.Cause != failures.TokenKeysMissing || r.Why != `istiod could not fetch the JWKS from https://keys.example; issuer "me"` {
		t.Errorf("%v, %s", r.Cause, r.Why)
	}
}
