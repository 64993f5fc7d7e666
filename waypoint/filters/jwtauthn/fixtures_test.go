package jwtauthn

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// A testIssuer maps each signature algorithm to a private key. The algorithm's
// name is also the key's ID.
type testIssuer map[string]any

var sharedTestIssuer = sync.OnceValue(func() testIssuer {
	must := func(k crypto.PrivateKey, err error) crypto.PrivateKey {
		if err != nil {
			panic(err)
		}
		return k
	}
	_, ed, err := ed25519.GenerateKey(rand.Reader)
	r := must(rsa.GenerateKey(rand.Reader, 2048))
	return testIssuer{
		"RS256": r, "RS384": r, "RS512": r, "PS256": r, "PS384": r, "PS512": r, "EdDSA": must(ed, err),
		"ES256": must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)),
		"ES384": must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader)),
		"ES512": must(ecdsa.GenerateKey(elliptic.P521(), rand.Reader)),
		"HS256": []byte(strings.Repeat("k", 32)), "HS384": []byte(strings.Repeat("l", 48)),
		"HS512": []byte(strings.Repeat("m", 64)),
	}
})

// sign returns a token with the given payload, signed with the key for alg.
// headers holds additional JWT headers as alternating names and values.
func (i testIssuer) sign(t testing.TB, alg, payload string, headers ...string) string {
	t.Helper()
	o := &jose.SignerOptions{}
	o.WithHeader("kid", alg)
	for k := 0; k < len(headers); k += 2 {
		o.WithHeader(jose.HeaderKey(headers[k]), headers[k+1])
	}
	return signCompactJWS(t, jose.SigningKey{Algorithm: jose.SignatureAlgorithm(alg), Key: i[alg]}, payload, o)
}

func signCompactJWS(t testing.TB, k jose.SigningKey, payload string, o *jose.SignerOptions) string {
	t.Helper()
	s, err := jose.NewSigner(k, o)
	testutil.NoError(t, err)
	jws, err := s.Sign([]byte(payload))
	testutil.NoError(t, err)
	text, err := jws.CompactSerialize()
	testutil.NoError(t, err)
	return text
}

// jwksJSON returns a JWKS with the verification keys for the given algorithms.
func (i testIssuer) jwksJSON(t testing.TB, algs ...string) string {
	t.Helper()
	var set jose.JSONWebKeySet
	for _, alg := range algs {
		k := jose.JSONWebKey{Key: i[alg], KeyID: alg, Algorithm: alg}
		if alg[0] != 'H' {
			k = k.Public()
		}
		set.Keys = append(set.Keys, k)
	}
	b, err := json.Marshal(set)
	testutil.NoError(t, err)
	return string(b)
}

// A jwtFilterFixture compiles filters that share fetched keys and the token
// cache.
type jwtFilterFixture struct {
	filter.ConfigCompiler[filter.HTTPFilter]
	testIssuer
	stats *metrics.Stats
}

func newJWTFilterFixture(clusters *cluster.Manager) *jwtFilterFixture {
	s := metrics.NewStats()
	return &jwtFilterFixture{
		NewHTTPCompiler(deps.Deps{Stats: s, Clusters: clusters}), sharedTestIssuer(), s,
	}
}

// providerJSON returns the JSON of a provider for the issuer "me", with an
// inline RS256 key and the additional fields.
func (f *jwtFilterFixture) providerJSON(t testing.TB, fields string) string {
	t.Helper()
	keys, err := json.Marshal(f.jwksJSON(t, "RS256"))
	testutil.NoError(t, err)
	return `{"issuer":"me","payload_in_metadata":"payload","local_jwks":{"inline_string":` + string(keys) +
		`}` + fields + `}`
}

// buildFilter compiles a JWT filter with one provider, named "p", whose JSON is
// the argument provider. The argument fields holds additional JSON fields of
// the filter. If they include no rules, every request needs a token from that
// provider.
func (f *jwtFilterFixture) buildFilter(t testing.TB, provider, fields string) filter.HTTPFilter {
	t.Helper()
	if !strings.Contains(fields, `"rules"`) {
		fields += `,"rules":[{"match":{"prefix":"/"},"requires":{"provider_name":"p"}}]`
	}
	return MustCompile(t, f.ConfigCompiler, "jwt",
		ParseJSON(t, &jwtv3.JwtAuthentication{}, `{"providers":{"p":`+provider+`}`+fields+`}`))
}

// runFilter runs f on x. It returns "" if the request passes, and otherwise the
// status and body of the local reply.
func runFilter(f filter.HTTPFilter, x *filter.Exchange) string {
	if f.Request(x) == filter.Continue {
		return ""
	}
	r := x.TakeReply()
	return fmt.Sprint(r.Status, " ", r.Body)
}

func bearerHeader(token string) string { return "authorization: Bearer " + token }

func unixTimeAfter(d time.Duration) string { return fmt.Sprint(time.Now().Add(d).Unix()) }
