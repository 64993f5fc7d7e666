package jwtauthn

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"math/big"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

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
	token := testissuer.SignWith(t, jose.SigningKey{Algorithm: jose.RS256, Key: key}, `{"iss":"me","sub":"admin"}`, nil)
	if runFilter(f, filtertest.New("GET", "/", bearerHeader(token))) == "" {
		t.Errorf("a token signed with the placeholder passed, want 401; the filter's warnings are %q",
			f.(interface{ ConfigWarnings() []string }).ConfigWarnings())
	}
}

// istiodPlaceholderModulusPrefix starts the placeholder key of older Istio releases.
const istiodPlaceholderModulusPrefix = "Error-IstiodFailedToFetchJwksUri-"
