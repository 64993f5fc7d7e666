//go:build envoy

package jwt

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A tokenSpec describes a token in testdata/cases.yaml.
type tokenSpec struct {
	// Alg is the signing algorithm and also the key ID. Claims is the raw
	// payload, which need not be valid. Header holds additional header
	// parameters.
	Alg    string            `json:"alg"`
	Claims string            `json:"claims"`
	Header map[string]string `json:"header"`
	// UsePublicKeyAsHMACSecret signs the token with HS256, using the public
	// JWKS as the secret.
	UsePublicKeyAsHMACSecret bool `json:"secret"`
	// HeaderAlgOverride, if set, is the algorithm to put in the header of a
	// token that is actually signed with ES256.
	HeaderAlgOverride string `json:"says"`
	// RawSegments, if set, are encoded and joined to form the token, and the
	// other fields are ignored. Such a token has no valid signature.
	RawSegments []string `json:"sections"`
}

// A tokenIssuer maps each signing algorithm to a private key.
type tokenIssuer map[string]any

func newIssuer(t *testing.T) tokenIssuer {
	t.Helper()
	key := func(k crypto.PrivateKey, err error) crypto.PrivateKey {
		testutil.NoError(t, err)
		return k
	}
	_, ed, err := ed25519.GenerateKey(rand.Reader)
	return tokenIssuer{
		"RS256": key(rsa.GenerateKey(rand.Reader, 2048)), "PS384": key(rsa.GenerateKey(rand.Reader, 2048)),
		"EdDSA": key(ed, err),
		"ES256": key(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)),
		"ES512": key(ecdsa.GenerateKey(elliptic.P521(), rand.Reader)),
		"HS256": []byte(strings.Repeat("k", 32)),
	}
}

// jwks returns a JSON Web Key Set with one key for each signing algorithm in
// names, a space-separated list such as "RS256 ES256". Append "-" to an
// algorithm, as in "RS256-", to omit the "kid" and "alg" fields from its key.
func (i tokenIssuer) jwks(t *testing.T, names string) string {
	t.Helper()
	var set jose.JSONWebKeySet
	for _, alg := range strings.Fields(names) {
		bare := strings.TrimSuffix(alg, "-")
		k := jose.JSONWebKey{Key: i[bare], KeyID: bare, Algorithm: bare}
		if bare[0] != 'H' {
			k = k.Public()
		}
		if bare != alg {
			k.KeyID = ""
			k.Algorithm = ""
		}
		set.Keys = append(set.Keys, k)
	}
	text, err := json.Marshal(set)
	testutil.NoError(t, err)
	return string(text)
}

func (i tokenIssuer) issue(t *testing.T, k tokenSpec) string {
	t.Helper()
	if k.RawSegments != nil {
		var out []string
		for _, s := range k.RawSegments {
			out = append(out, base64.RawURLEncoding.EncodeToString([]byte(s)))
		}
		return strings.Join(out, ".")
	}
	if k.HeaderAlgOverride != "" {
		return i.issueWithWrongAlg(t, k)
	}
	o := (&jose.SignerOptions{}).WithHeader("kid", k.Alg)
	for name, value := range k.Header {
		o.WithHeader(jose.HeaderKey(name), value)
	}
	signingKey := jose.SigningKey{Algorithm: jose.SignatureAlgorithm(k.Alg), Key: i[k.Alg]}
	if k.UsePublicKeyAsHMACSecret {
		signingKey = jose.SigningKey{Algorithm: jose.HS256, Key: []byte(i.jwks(t, "RS256-"))}
		o = nil
	}
	s, err := jose.NewSigner(signingKey, o)
	testutil.NoError(t, err)
	jws, err := s.Sign([]byte(k.Claims))
	testutil.NoError(t, err)
	text, err := jws.CompactSerialize()
	testutil.NoError(t, err)
	return text
}

// issueWithWrongAlg returns a token whose header declares a different algorithm
// than the one used to sign it.
func (i tokenIssuer) issueWithWrongAlg(t *testing.T, k tokenSpec) string {
	t.Helper()
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"`+k.HeaderAlgOverride+`"}`)) + "." + encode([]byte(k.Claims))
	sum := sha256.Sum256([]byte(text))
	r, s, err := ecdsa.Sign(rand.Reader, i["ES256"].(*ecdsa.PrivateKey), sum[:])
	testutil.NoError(t, err)
	signature := make([]byte, 64)
	r.FillBytes(signature[:32])
	s.FillBytes(signature[32:])
	return text + "." + encode(signature)
}

var placeholderPattern = regexp.MustCompile(`\$\{[^}]+\}`)

// expandPlaceholders replaces each ${NAME} in text with the named token, and
// each ${keys ALG...} with a JWKS.
func (i tokenIssuer) expandPlaceholders(t *testing.T, text string, tokens map[string]string) string {
	return placeholderPattern.ReplaceAllStringFunc(text, func(s string) string {
		s = s[2 : len(s)-1]
		if names, ok := strings.CutPrefix(s, "keys "); ok {
			return i.jwks(t, names)
		}
		if tokens[s] == "" {
			t.Fatalf("unknown token %q", s)
		}
		return tokens[s]
	})
}

// expandNestedPlaceholders applies [tokenIssuer.expandPlaceholders] to every
// string nested in v.
func (i tokenIssuer) expandNestedPlaceholders(t *testing.T, v any) any {
	switch v := v.(type) {
	case string:
		return i.expandPlaceholders(t, v, nil)
	case []any:
		for k := range v {
			v[k] = i.expandNestedPlaceholders(t, v[k])
		}
	case jsonObject:
		for k := range v {
			v[k] = i.expandNestedPlaceholders(t, v[k])
		}
	}
	return v
}

// A jwksServer is a JWKS endpoint. The first segment of the request path
// selects its response.
type jwksServer struct {
	validJWKS          string
	mu                 sync.Mutex
	firstRequestByPath map[string]string // summary of the first request for each path
}

func (s *jwksServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.Header.Del("X-Forwarded-For") // contains Envoy's address
	r.Header.Del("X-Envoy-Internal")
	s.mu.Lock()
	if s.firstRequestByPath[r.URL.Path] == "" {
		s.firstRequestByPath[r.URL.Path] = r.Method + " " + r.Host + r.RequestURI + " " + formatHeaders(r.Header)
	}
	s.mu.Unlock()
	switch kind, _, _ := strings.Cut(r.URL.Path[1:], "/"); kind {
	case "good":
		_, _ = w.Write([]byte(s.validJWKS))
	case "garbage":
		_, _ = w.Write([]byte("<html>"))
	case "none":
		_, _ = w.Write([]byte(`{"keys":[]}`))
	case "empty":
	case "slow":
		<-r.Context().Done()
	default:
		http.Error(w, s.validJWKS, http.StatusNotFound)
	}
}
