package jwtauthn

import (
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-jose/go-jose/v4"
	"google.golang.org/protobuf/types/known/structpb"
)

// A keyTypeAndCurve is the key type and curve that a signature algorithm
// requires.
type keyTypeAndCurve struct{ keyType, curve string }

// keyTypesByAlgorithm lists the signature algorithms that Envoy accepts. It
// does not include "none".
var keyTypesByAlgorithm = map[string]keyTypeAndCurve{
	"RS256": {keyType: "RSA"}, "RS384": {keyType: "RSA"}, "RS512": {keyType: "RSA"},
	"PS256": {keyType: "RSA"}, "PS384": {keyType: "RSA"}, "PS512": {keyType: "RSA"},
	"ES256": {"EC", "P-256"}, "ES384": {"EC", "P-384"}, "ES512": {"EC", "P-521"},
	"HS256": {keyType: "oct"}, "HS384": {keyType: "oct"}, "HS512": {keyType: "oct"},
	"EdDSA": {"OKP", "Ed25519"},
}

// A keySet is a parsed JWKS. It is immutable and has at least one key.
type keySet struct{ keys []verificationKey }

type verificationKey struct {
	keyID, alg string // an empty value matches any token
	keyTypeAndCurve
	keyMaterial any // in the form that go-jose expects
}

// matchesToken reports whether the kid and alg in the header of t are
// compatible with k. A token without a kid matches keys with any ID.
func (k *verificationKey) matchesToken(t *parsedToken) bool {
	return (t.kid == "" || k.keyID == "" || k.keyID == t.kid) && (k.alg == "" || k.alg == t.alg)
}

// parseJWKS parses a JWKS, or a JSON object that maps key IDs to PEM
// certificates. As in Envoy, an unsupported or invalid key in a JWKS is
// skipped, provided that at least one valid key remains.
func parseJWKS(text []byte) (*keySet, error) {
	doc, ok := parseJSONObject(text)
	if !ok {
		return nil, errors.New("not a JSON object")
	}
	field, ok := doc.Fields["keys"]
	if !ok {
		return parseCertificateMap(doc)
	}
	list, ok := field.GetKind().(*structpb.Value_ListValue)
	if !ok {
		return nil, errors.New("[keys] is not an array")
	}
	set := &keySet{}
	var errs []error
	for i, v := range list.ListValue.GetValues() {
		k, err := parseJWK(v.GetStructValue())
		if err != nil {
			errs = append(errs, fmt.Errorf("keys[%d]: %w", i, err))
			continue
		}
		set.keys = append(set.keys, k)
	}
	if len(set.keys) == 0 {
		return nil, errors.Join(append([]error{errors.New("no valid key")}, errs...)...)
	}
	return set, nil
}

// parseJWK parses one JSON Web Key. It uses only the members that define the
// key, and ignores an accompanying certificate, which may be out of date.
func parseJWK(s *structpb.Struct) (k verificationKey, err error) {
	var ok bool
	if k.keyType, ok = stringField(s, "kty"); !ok || k.keyType == "" {
		return k, errors.New("kty is missing")
	}
	k.keyID, _ = stringField(s, "kid")
	k.alg, _ = stringField(s, "alg")
	if k.curve, ok = stringField(s, "crv"); !ok {
		return k, errors.New("crv is not a string")
	}
	a, known := keyTypesByAlgorithm[k.alg]
	if k.keyType == "EC" && k.curve == "" { // Envoy does not require crv
		k.curve = "P-256"
		if known {
			k.curve = a.curve
		}
	}
	if k.alg != "" && (!known || a.keyType != k.keyType || a.curve != "" && a.curve != k.curve) {
		return k, fmt.Errorf("algorithm %q does not match key type %q and curve %q", k.alg, k.keyType, k.curve)
	}
	bare := map[string]string{"kty": k.keyType, "crv": k.curve}
	for _, name := range []string{"n", "e", "x", "y", "k"} {
		if v, _ := stringField(s, name); v != "" {
			bare[name] = strings.TrimRight(v, "=")
		}
	}
	text, err := json.Marshal(bare)
	if err != nil {
		return k, err
	}
	var jwk jose.JSONWebKey
	if err := jwk.UnmarshalJSON(text); err != nil {
		return k, err
	}
	if secret, ok := jwk.Key.([]byte); ok && len(secret) == 0 || !ok && !jwk.Valid() {
		return k, errors.New("invalid key")
	}
	k.keyMaterial = jwk.Key
	return k, nil
}

// parseCertificateMap parses keys in the format that Google publishes for its
// service accounts, which maps key IDs to PEM certificates. All certificates
// must have RSA keys.
func parseCertificateMap(doc *structpb.Struct) (*keySet, error) {
	set := &keySet{}
	for id, v := range doc.Fields {
		block, _ := pem.Decode([]byte(v.GetStringValue()))
		if id == "" || block == nil || block.Type != "CERTIFICATE" {
			return nil, errors.New("field [keys] is missing")
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("certificate %q: %w", id, err)
		}
		public, ok := c.PublicKey.(*rsa.PublicKey)
		if !ok {
			return nil, fmt.Errorf("certificate %q has no RSA key", id)
		}
		set.keys = append(set.keys, verificationKey{keyID: id, keyTypeAndCurve: keyTypeAndCurve{keyType: "RSA"}, keyMaterial: public})
	}
	if len(set.keys) == 0 {
		return nil, errors.New("field [keys] is missing")
	}
	return set, nil
}

// verifySignature checks the signature of t against the keys in s. It returns
// statusValid if a key verifies the signature, statusUnknownKey if no key
// matches the token's kid and alg, and statusVerificationFailed otherwise.
func (s *keySet) verifySignature(t *parsedToken) verifyStatus {
	if !slices.ContainsFunc(s.keys, func(k verificationKey) bool { return k.matchesToken(t) }) {
		return statusUnknownKey
	}
	// The whitespace was not part of the signed data.
	if strings.ContainsAny(t.compactJWS, asciiWhitespace) {
		return statusVerificationFailed
	}
	jws, err := jose.ParseSignedCompact(t.compactJWS, []jose.SignatureAlgorithm{jose.SignatureAlgorithm(t.alg)})
	if err != nil {
		return statusVerificationFailed
	}
	wants := keyTypesByAlgorithm[t.alg]
	for i := range s.keys {
		// Never use an algorithm with a key of a different type. If a public
		// key were used as an HMAC secret, any client could forge tokens.
		k := &s.keys[i]
		if !k.matchesToken(t) || k.keyType != wants.keyType || wants.curve != "" && k.curve != wants.curve {
			continue
		}
		if _, err := jws.Verify(k.keyMaterial); err == nil {
			return statusValid
		}
	}
	return statusVerificationFailed
}
