package jwtverify

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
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
		set, err := ParseJWKS([]byte(`{"keys":[{"e":"AQAB","kid":"abc","kty":"RSA","n":"` +
			base64.RawURLEncoding.EncodeToString([]byte(modulus)) + `"}]}`))
		testutil.NoError(t, err)
		if set.DescribeIstiodFetchFailure() != want {
			t.Errorf("modulus %s: DescribeIstiodFetchFailure() = %q, want %q",
				modulus, set.DescribeIstiodFetchFailure(), want)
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
	set, err := ParseJWKS([]byte(`{"keys":[{"kty":"RSA","e":"AQAB","n":"` + modulus + `"}]}`))
	testutil.NoError(t, err)
	if set.DescribeIstiodFetchFailure() != "istiod could not fetch the JWKS" {
		t.Errorf(`DescribeIstiodFetchFailure() = %q, want "istiod could not fetch the JWKS"`,
			set.DescribeIstiodFetchFailure())
	}
}

func TestNonRSAKeysAreNotMistakenForIstiodFakeJWKS(t *testing.T) {
	for _, alg := range []string{"ES256", "EdDSA", "HS256"} {
		set, err := ParseJWKS([]byte(testissuer.Shared().JWKS(t, alg)))
		if err != nil || set.DescribeIstiodFetchFailure() != "" {
			t.Errorf("ParseJWKS() for %s: error = %v, want a set that is not istiod's placeholder", alg, err)
		}
	}
}

// TestPlaceholderOfIstio124IsRecognized uses the public modulus of FakeJwks,
// which istiod 1.24 and 1.27.0 send while they cannot fetch a jwksUri.
func TestPlaceholderOfIstio124IsRecognized(t *testing.T) {
	const modulus = "vqS7RN4b34i3_5YyhygtBe33gI6GK_0ldW8WMZaunS28T-WAzJOAoZ7E9Y0mHS8vcDES0eZIUpp6Ft9sRPhOlzQfo_7l-3DnaD9LxJVKdXjE1jugxfI9YX1qJpD9S9wRZxQIhPky9UzZDkpFh_KpL6pZUt4cbPtW0VCctjqvpI11yHNk4CEbzw-RRFLMJkLFJqgPa2JPzGZ-TqJdkSDQ7UtRiKzjRcWGnAdLsTq6WabDA1Fn1JVI9TWu-YDbLufDUDco46qyPgpxAqcRQG39cWZAQzMwNEZ-Yec_WiqDYqGTU6K8BBWeEIuMhiWfxGmtqX35rb9Qk_qeYDsqqT95Pw"
	set, err := ParseJWKS([]byte(`{"keys":[{"kty":"RSA","e":"AQAB","n":"` + modulus + `"}]}`))
	testutil.NoError(t, err)
	if set.DescribeIstiodFetchFailure() == "" {
		t.Error("the placeholder is used as the issuer's key, want it recognized")
	}
}
