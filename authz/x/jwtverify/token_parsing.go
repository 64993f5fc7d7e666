package jwtverify

import (
	"math"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// maxJSONDepth limits the nesting depth of the objects and lists in a token's
// JSON. It equals the limit of Envoy's parser.
const maxJSONDepth = 100

// A parsedToken is a JWT that has been parsed but not verified.
type parsedToken struct {
	registeredClaims
	rawToken       string // as received
	signedText     string // first two segments, as received
	signature      []byte
	encodedPayload string // second segment, as received
	header, claims *structpb.Struct
	alg, kid       string
}

// registeredClaims holds the standard claims that are checked on every use of a
// token.
type registeredClaims struct {
	issuer, subject      string
	audiences            []string
	notBefore, expiresAt uint64 // Unix seconds
	hasExpiry            bool
}

// parseToken parses a JWT without verifying it. It follows Envoy's parser, so
// that a malformed token gets the same status.
func parseToken(text string) (*parsedToken, Status) {
	if len(text) > jwtrule.MaxTokenBytes {
		return nil, StatusTooLarge
	}
	first, rest, _ := strings.Cut(text, ".")
	second, third, _ := strings.Cut(rest, ".")
	if first == "" || second == "" || third == "" || strings.Contains(third, ".") {
		return nil, StatusBadFormat
	}
	t := &parsedToken{rawToken: text, encodedPayload: second}
	header, ok := jwtrule.DecodeSegment(first)
	if !ok {
		return nil, StatusBadHeaderBase64
	}
	if t.header, ok = parseJSONObject(header); !ok {
		return nil, StatusBadHeaderJSON
	}
	t.alg, ok = stringField(t.header, "alg")
	switch {
	case !ok || t.header.Fields["alg"] == nil:
		return nil, StatusBadAlg
	case algorithms[t.alg].keyType == "":
		return nil, StatusUnknownAlg
	}
	if t.kid, ok = stringField(t.header, "kid"); !ok {
		return nil, StatusBadKid
	}
	claims, ok := jwtrule.DecodeSegment(second)
	if !ok {
		return nil, StatusBadPayloadBase64
	}
	if t.claims, ok = parseJSONObject(claims); !ok {
		return nil, StatusBadPayloadJSON
	}
	if s := t.parseRegisteredClaims(); s != StatusValid {
		return nil, s
	}
	if t.signature, ok = jwtrule.DecodeSegment(third); !ok {
		return nil, StatusBadSignatureBase64
	}
	t.signedText = text[:len(first)+len(".")+len(second)]
	return t, StatusValid
}

// parseRegisteredClaims checks the types of the standard claims in t.claims and
// fills in t.registeredClaims.
func (t *parsedToken) parseRegisteredClaims() Status {
	var ok bool
	if t.issuer, ok = stringField(t.claims, "iss"); !ok {
		return StatusBadIss
	}
	if t.subject, ok = stringField(t.claims, "sub"); !ok {
		return StatusBadSub
	}
	if _, s := unixTimeField(t.claims, "iat", StatusBadIat, StatusIatOutOfRange); s != StatusValid {
		return s
	}
	var s Status
	if t.notBefore, s = unixTimeField(t.claims, "nbf", StatusBadNbf, StatusNbfOutOfRange); s != StatusValid {
		return s
	}
	if t.expiresAt, s = unixTimeField(t.claims, "exp", StatusBadExp, StatusExpOutOfRange); s != StatusValid {
		return s
	}
	t.hasExpiry = t.claims.Fields["exp"] != nil
	if _, ok = stringField(t.claims, "jti"); !ok {
		return StatusBadJti
	}
	switch aud := t.claims.Fields["aud"]; kind := aud.GetKind().(type) {
	case nil:
	case *structpb.Value_StringValue:
		t.audiences = []string{kind.StringValue}
	case *structpb.Value_ListValue:
		for _, v := range kind.ListValue.GetValues() {
			s, ok := v.GetKind().(*structpb.Value_StringValue)
			if !ok {
				return StatusBadAud
			}
			t.audiences = append(t.audiences, s.StringValue)
		}
	default:
		return StatusBadAud
	}
	return StatusValid
}

// checkValidityPeriod checks the token's nbf and exp claims against now, which
// is in Unix seconds. It tolerates a clock skew of skew seconds.
func (c *registeredClaims) checkValidityPeriod(now, skew uint64) Status {
	if jwtrule.Premature(c.notBefore, now, skew) {
		return StatusNotYetValid
	}
	if c.hasExpiry && jwtrule.Expired(c.expiresAt, now, skew) {
		return StatusExpired
	}
	return StatusValid
}

// parseJSONObject parses b as a JSON object. It returns false if b is invalid,
// is nested too deeply, or has a duplicate key. With a duplicate key, a later
// reader of the token could use the other value.
func parseJSONObject(b []byte) (*structpb.Struct, bool) {
	s := &structpb.Struct{}
	if jsonDepth(b) > maxJSONDepth || protojson.Unmarshal(b, s) != nil {
		return nil, false
	}
	return s, true
}

// jsonDepth returns the maximum nesting depth of the objects and lists in the
// JSON document b.
func jsonDepth(b []byte) (deepest int) {
	depth, quoted := 0, false
	for i := 0; i < len(b); i++ {
		c := b[i]
		switch {
		case quoted && c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '{' || c == '[':
			depth++
			deepest = max(deepest, depth)
		case c == '}' || c == ']':
			depth--
		}
	}
	return deepest
}

// stringField returns the named string field of s, or "" if the field is
// absent. It returns false if the field has another type.
func stringField(s *structpb.Struct, name string) (string, bool) {
	switch v := s.GetFields()[name].GetKind().(type) {
	case nil:
		return "", true
	case *structpb.Value_StringValue:
		return v.StringValue, true
	}
	return "", false
}

// unixTimeField returns the named time claim of s, such as "exp", in Unix
// seconds, or 0 if the claim is absent. It returns notNumberStatus if the claim
// is not a number, and outOfRangeStatus if the number is negative or too large.
func unixTimeField(
	s *structpb.Struct, name string, notNumberStatus, outOfRangeStatus Status,
) (uint64, Status) {
	switch v := s.GetFields()[name].GetKind().(type) {
	case nil:
		return 0, StatusValid
	case *structpb.Value_NumberValue:
		if v.NumberValue < 0 || v.NumberValue >= math.MaxUint64 {
			return 0, outOfRangeStatus
		}
		return uint64(v.NumberValue), StatusValid
	}
	return 0, notNumberStatus
}
