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

// algorithm says which keys an algorithm is for.
type keySpec struct{ keyType, curve string }

// algorithms are those that Envoy takes. "none" is not among them.
var keySpecsByAlg = map[string]keySpec{
	"RS256": {keyType: "RSA"}, "RS384": {keyType: "RSA"}, "RS512": {keyType: "RSA"},
	"PS256": {keyType: "RSA"}, "PS384": {keyType: "RSA"}, "PS512": {keyType: "RSA"},
	"ES256": {"EC", "P-256"}, "ES384": {"EC", "P-384"}, "ES512": {"EC", "P-521"},
	"HS256": {keyType: "oct"}, "HS384": {keyType: "oct"}, "HS512": {keyType: "oct"},
	"EdDSA": {"OKP", "Ed25519"},
}

// keySet is a JWKS. It is immutable, and has at least one key.
type keySet struct{ keys []verificationKey }

type verificationKey struct {
	id, alg string // "": any
	keySpec
	material any // as go-jose takes it
}

// fits tells whether a token says that the key is its own. A token without a key's name may be that of any.
func (k *verificationKey) matchesToken(t *parsedToken) bool {
	return (t.kid == "" || k.id == "" || k.id == t.kid) && (k.alg == "" || k.alg == t.alg)
}

// parseKeys reads a JWKS, or an object whose names are key ids and whose values certificates. As in Envoy, a key that is not understood
// is left out, as long as there is another one.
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

// parseKey reads a JWK. Only what makes the key is looked at: a certificate beside it, which may be out of date, is not.
func parseJWK(s *structpb.Struct) (k verificationKey, err error) {
	var ok bool
	if k.keyType, ok = stringField(s, "kty"); !ok || k.keyType == "" {
		return k, errors.New("kty is missing")
	}
	k.id, _ = stringField(s, "kid")
	k.alg, _ = stringField(s, "alg")
	if k.curve, ok = stringField(s, "crv"); !ok {
		return k, errors.New("crv is not a string")
	}
	a, known := keySpecsByAlg[k.alg]
	if k.keyType == "EC" && k.curve == "" { // Envoy does without it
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
	k.material = jwk.Key
	return k, nil
}

// parseCertificates reads keys as Google publishes them for its service accounts: all of them must be RSA keys.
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
		set.keys = append(set.keys, verificationKey{id: id, keySpec: keySpec{keyType: "RSA"}, material: public})
	}
	if len(set.keys) == 0 {
		return nil, errors.New("field [keys] is missing")
	}
	return set, nil
}

// verify looks for a key that has signed the token.
func (s *keySet) verify(t *parsedToken) verifyStatus {
	if !slices.ContainsFunc(s.keys, func(k verificationKey) bool { return k.matchesToken(t) }) {
		return statusUnknownKey
	}
	if strings.ContainsAny(t.compactJWS, asciiWhitespace) { // which was not there when it was signed
		return statusVerificationFailed
	}
	jws, err := jose.ParseSignedCompact(t.compactJWS, []jose.SignatureAlgorithm{jose.SignatureAlgorithm(t.alg)})
	if err != nil {
		return statusVerificationFailed
	}
	wants := keySpecsByAlg[t.alg]
	for i := range s.keys {
		// An algorithm never gets a key of another type: with a public key as its secret, an HMAC could be made by anybody.
		k := &s.keys[i]
		if !k.matchesToken(t) || k.keyType != wants.keyType || wants.curve != "" && k.curve != wants.curve {
			continue
		}
		if _, err := jws.Verify(k.material); err == nil {
			return statusValid
		}
	}
	return statusVerificationFailed
}
