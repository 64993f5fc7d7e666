package jwtauthn

import (
	"encoding/base64"
	"strings"
	"testing"
)

// TestOldIstiodPlaceholderKeyIsRecognized verifies the detection of the
// placeholder key of older istiod releases, which contains the JWKS URL. The
// suite in e2e/telemetry/diagnostics tests against a real istiod.
func TestOldIstiodPlaceholderKeyIsRecognized(t *testing.T) {
	for modulus, want := range map[string]string{
		istiodPlaceholderModulusPrefix +
			"https://accounts.example/keys": "istiod could not fetch the JWKS from https://accounts.example/keys",
		istiodPlaceholderModulusPrefix:   "istiod could not fetch the JWKS",
		strings.Repeat("a real key", 20): "",
	} {
		set, err := parseJWKS([]byte(`{"keys":[{"e":"AQAB","kid":"abc","kty":"RSA","n":"` +
			base64.RawURLEncoding.EncodeToString([]byte(modulus)) + `"}]}`))
		if err != nil {
			t.Fatal(err)
		}
		if set.describeIstiodFetchFailure() != want {
			t.Errorf("modulus %s: describeIstiodFetchFailure() = %q, want %q",
				modulus, set.describeIstiodFetchFailure(), want)
		}
	}
}

// TestDetectsFakeJWKSFromNewerIstiod verifies the detection of the placeholder
// key of newer istiod releases, which is the same for every URL (PublicOnlyJwks
// in pilot/pkg/model).
func TestDetectsFakeJWKSFromNewerIstiod(t *testing.T) {
	const modulus = "0xObjM0UvS_oaazjpEYlAbwctEJ4L8pH3OuTb7qth7gUwqet-EzQB4dgFdvSdMgrLnSncQGRjpEYz3F3viIbH-3EN3TxSlPNviHxeOdyiBVfumN8dMxb" +
		"LvVJUpfNOnvmMxJcl-8NNjAwcOjk4otSALaYgYYyOPyvKtgVdrQr-FoubWX4yrjxW-MJ2-7OBeepUUNOsVwGV23YX03sVkkyvY3otRflkBcY3_HKpBxJ" +
		"l9wk2GyOShN4_PNUF9-vwfnvOXMbCDX-w4PTef4geeb_GiT40YCKHTKMSPVanGRn5GExIWmki-mmqh94-mPTJyBR74ShspL3BxPZitDL574T1w"
	set, err := parseJWKS([]byte(`{"keys":[{"kty":"RSA","e":"AQAB","n":"` + modulus + `"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	if set.describeIstiodFetchFailure() != "istiod could not fetch the JWKS" {
		t.Errorf(`describeIstiodFetchFailure() = %q, want "istiod could not fetch the JWKS"`,
			set.describeIstiodFetchFailure())
	}
}

func TestNonRSAKeysAreNotMistakenForIstiodFakeJWKS(t *testing.T) {
	for _, alg := range []string{"ES256", "EdDSA", "HS256"} {
		if set, err := parseJWKS([]byte(sharedTestIssuer().jwksJSON(t, alg))); err != nil ||
			set.describeIstiodFetchFailure() != "" {
			t.Errorf("parseJWKS() for %s: error = %v, want a set that is not istiod's placeholder", alg, err)
		}
	}
}
