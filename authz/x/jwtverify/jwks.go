package jwtverify

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math"
	"math/big"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// minRSABits is the size of the smallest RSA key that crypto/rsa uses. Smaller
// keys can be factored.
const minRSABits = 1024

var curvesByName = map[string]elliptic.Curve{
	"P-256": elliptic.P256(), "P-384": elliptic.P384(), "P-521": elliptic.P521(),
}

// A KeySet is a parsed JWKS. It is immutable. The zero value has no keys.
type KeySet struct {
	keys   []verificationKey
	digest [sha256.Size]byte // of the JWKS
}

// ErrNoValidKey means that a JWKS is well-formed, but has no key that can verify
// a token.
var ErrNoValidKey = errors.New("no valid key")

type verificationKey struct {
	keyID, alg string // an empty value matches any token
	keyType    string
	// keyMaterial is an *rsa.PublicKey, *ecdsa.PublicKey, ed25519.PublicKey or
	// hmacSecret.
	keyMaterial any
}

type hmacSecret []byte

// matchesToken reports whether the kid and alg in the header of t are
// compatible with k. A token without a kid matches keys with any ID.
func (k *verificationKey) matchesToken(t *parsedToken) bool {
	return (t.kid == "" || k.keyID == "" || k.keyID == t.kid) && (k.alg == "" || k.alg == t.alg)
}

// ParseJWKS parses a JWKS, or a JSON object that maps key IDs to PEM
// certificates. As in Envoy, an unsupported or invalid key in a JWKS is
// skipped, provided that at least one valid key remains.
func ParseJWKS(text []byte) (*KeySet, error) {
	doc, ok := parseJSONObject(text)
	if !ok {
		return nil, errors.New("not a JSON object")
	}
	set := &KeySet{digest: sha256.Sum256(text)}
	field, ok := doc.Fields["keys"]
	if !ok {
		return parseCertificateMap(set, doc)
	}
	list, ok := field.GetKind().(*structpb.Value_ListValue)
	if !ok {
		return nil, errors.New("[keys] is not an array")
	}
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
		return nil, errors.Join(append([]error{ErrNoValidKey}, errs...)...)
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
	curve, ok := stringField(s, "crv")
	if !ok && (k.keyType == "EC" || k.keyType == "OKP") { // other keys have no curve
		return k, errors.New("crv is not a string")
	}
	a, known := algorithms[k.alg]
	if k.keyType == "EC" { // Envoy does not require crv
		curve = cmp.Or(curve, a.curve, "P-256")
	}
	if k.alg != "" && (!known || a.keyType != k.keyType || (a.curve != "" && a.curve != curve)) {
		return k, fmt.Errorf("algorithm %q does not match key type %q and curve %q", k.alg, k.keyType, curve)
	}
	switch {
	case k.keyType == "RSA":
		k.keyMaterial, err = parseRSAKey(s)
	case k.keyType == "EC" && curvesByName[curve] != nil:
		k.keyMaterial, err = parseECKey(s, curvesByName[curve])
	case k.keyType == "OKP" && curve == "Ed25519":
		k.keyMaterial, err = parseEd25519Key(s)
	case k.keyType == "oct":
		var secret []byte
		secret, err = bytesField(s, "k")
		k.keyMaterial = hmacSecret(secret)
	default:
		err = fmt.Errorf("key type %q with curve %q is not supported", k.keyType, curve)
	}
	return k, err
}

// bytesField decodes the named member of a JSON Web Key. It returns an error if
// the member is missing, empty or not in base64url.
func bytesField(s *structpb.Struct, name string) ([]byte, error) {
	text, _ := stringField(s, name)
	b, ok := jwtrule.DecodeSegment(strings.TrimRight(text, "="+jwtrule.Whitespace))
	if !ok || len(b) == 0 {
		return nil, fmt.Errorf("%s is missing or is not in base64url", name)
	}
	return b, nil
}

func parseRSAKey(s *structpb.Struct) (*rsa.PublicKey, error) {
	n, err := bytesField(s, "n")
	if err != nil {
		return nil, err
	}
	e, err := bytesField(s, "e")
	if err != nil {
		return nil, err
	}
	exponent := new(big.Int).SetBytes(e)
	if exponent.Cmp(big.NewInt(3)) < 0 || exponent.Cmp(big.NewInt(math.MaxInt32)) > 0 {
		return nil, errors.New("e is not a valid RSA exponent")
	}
	key := &rsa.PublicKey{N: new(big.Int).SetBytes(n), E: int(exponent.Int64())}
	if bits := key.N.BitLen(); bits < minRSABits && !isIstiodPlaceholder(key) {
		return nil, fmt.Errorf("the RSA key has %d bits; use at least %d", bits, minRSABits)
	}
	return key, nil
}

// parseECKey reads the coordinates as numbers of any length, as Envoy does.
// RFC 7518 fixes their length, but some issuers drop leading zero bytes and
// others add a sign byte.
func parseECKey(s *structpb.Struct, curve elliptic.Curve) (*ecdsa.PublicKey, error) {
	size := (curve.Params().BitSize + 7) / 8
	point := []byte{4} // the uncompressed form of SEC 1
	for _, name := range []string{"x", "y"} {
		b, err := bytesField(s, name)
		if err != nil {
			return nil, err
		}
		b = bytes.TrimLeft(b, "\x00")
		if len(b) > size {
			return nil, fmt.Errorf("%s is too large for the curve %s", name, curve.Params().Name)
		}
		point = append(point, make([]byte, size-len(b))...)
		point = append(point, b...)
	}
	return ecdsa.ParseUncompressedPublicKey(curve, point)
}

func parseEd25519Key(s *structpb.Struct) (ed25519.PublicKey, error) {
	x, err := bytesField(s, "x")
	if err == nil && len(x) != ed25519.PublicKeySize {
		err = fmt.Errorf("x has %d bytes; must have %d", len(x), ed25519.PublicKeySize)
	}
	return x, err
}

// parseCertificateMap adds the keys of doc to set, and returns set. doc is in the
// format that Google publishes for its service accounts, which maps key IDs to
// PEM certificates. All certificates must have RSA keys.
func parseCertificateMap(set *KeySet, doc *structpb.Struct) (*KeySet, error) {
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
		set.keys = append(set.keys, verificationKey{keyID: id, keyType: "RSA", keyMaterial: public})
	}
	if len(set.keys) == 0 {
		return nil, errors.New("field [keys] is missing")
	}
	return set, nil
}

// shortSecret returns the length of the first HMAC secret in s that is shorter
// than RFC 7518 requires, and the required length. Both are in bytes. It
// returns zeros if there is no such secret.
func (s *KeySet) shortSecret() (length, required int) {
	for _, k := range s.keys {
		secret, ok := k.keyMaterial.(hmacSecret)
		if !ok {
			continue
		}
		if size := algorithms[cmp.Or(k.alg, "HS256")].hash.Size(); len(secret) < size {
			return len(secret), size
		}
	}
	return 0, 0
}
