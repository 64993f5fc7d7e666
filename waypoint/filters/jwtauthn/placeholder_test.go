package jwtauthn

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"math/big"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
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
		testutil.NoError(t, err)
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
	testutil.NoError(t, err)
	if set.describeIstiodFetchFailure() != "istiod could not fetch the JWKS" {
		t.Errorf(`describeIstiodFetchFailure() = %q, want "istiod could not fetch the JWKS"`,
			set.describeIstiodFetchFailure())
	}
}

func TestNonRSAKeysAreNotMistakenForIstiodFakeJWKS(t *testing.T) {
	for _, alg := range []string{"ES256", "EdDSA", "HS256"} {
		set, err := parseJWKS([]byte(sharedTestIssuer().jwksJSON(t, alg)))
		if err != nil || set.describeIstiodFetchFailure() != "" {
			t.Errorf("parseJWKS() for %s: error = %v, want a set that is not istiod's placeholder", alg, err)
		}
	}
}

// TestPlaceholderOfIstio124IsRecognized uses the public modulus of FakeJwks,
// which istiod 1.24 and 1.27.0 send while they cannot fetch a jwksUri.
func TestPlaceholderOfIstio124IsRecognized(t *testing.T) {
	const modulus = "vqS7RN4b34i3_5YyhygtBe33gI6GK_0ldW8WMZaunS28T-WAzJOAoZ7E9Y0mHS8vcDES0eZIUpp6Ft9sRPhOlzQfo_7l-3DnaD9LxJVKdXjE1jugxfI9YX1qJpD9S9wRZxQIhPky9UzZDkpFh_KpL6pZUt4cbPtW0VCctjqvpI11yHNk4CEbzw-RRFLMJkLFJqgPa2JPzGZ-TqJdkSDQ7UtRiKzjRcWGnAdLsTq6WabDA1Fn1JVI9TWu-YDbLufDUDco46qyPgpxAqcRQG39cWZAQzMwNEZ-Yec_WiqDYqGTU6K8BBWeEIuMhiWfxGmtqX35rb9Qk_qeYDsqqT95Pw"
	set, err := parseJWKS([]byte(`{"keys":[{"kty":"RSA","e":"AQAB","n":"` + modulus + `"}]}`))
	testutil.NoError(t, err)
	if set.describeIstiodFetchFailure() == "" {
		t.Error("the placeholder is used as the issuer's key, want it recognized")
	}
}

// TestRecognizedPlaceholderVerifiesNoToken generates a key that the filter takes
// for istiod's placeholder, and signs a token with it.
func TestRecognizedPlaceholderVerifiesNoToken(t *testing.T) {
	modulus := make([]byte, 256)
	copy(modulus, istiodPlaceholderModulusPrefix+"https://issuer.example/keys/")
	key := &rsa.PrivateKey{}
	for one := big.NewInt(1); key.D == nil; {
		p, _ := rand.Prime(rand.Reader, 1024)
		q := new(big.Int).Div(new(big.Int).SetBytes(modulus), p)
		for q.Add(q, one); !q.ProbablyPrime(2); {
			q.Add(q, one)
		}
		key.N = new(big.Int).Mul(p, q)
		key.E = 65537
		key.Primes = []*big.Int{p, q}
		totient := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
		key.D = new(big.Int).ModInverse(big.NewInt(65537), totient)
	}
	keys, _ := json.Marshal(`{"keys":[{"kty":"RSA","e":"AQAB","n":"` + base64URL(key.N.Bytes()) + `"}]}`)
	f := newJWTFilterFixture(nil).buildFilter(t, `{"issuer":"me","local_jwks":{"inline_string":`+string(keys)+`}}`, "")
	token := signCompactJWS(t, jose.SigningKey{Algorithm: jose.RS256, Key: key}, `{"iss":"me","sub":"admin"}`, nil)
	if runFilter(f, filtertest.New("GET", "/", bearerHeader(token))) == "" {
		t.Errorf("a token signed with the placeholder passed, want 401; the filter's warnings are %q",
			f.(interface{ ConfigWarnings() []string }).ConfigWarnings())
	}
}
