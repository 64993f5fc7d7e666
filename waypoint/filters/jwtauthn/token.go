package jwtauthn

import (
	"encoding/base64"
	"math"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"
)

// maxNesting bounds the JSON of a token: what is in another thing counts as one more. It is the limit of Envoy's parser.
const maxJSONDepth = 100

// token is a JWT that has been read, but not verified.
type parsedToken struct {
	registeredClaims
	raw            string // as it came
	compactJWS     string // all of it; the signature has no padding
	encodedPayload string // the second section, as it came
	header, claims *structpb.Struct
	alg, kid       string
}

// facts are what is asked of a token at each use.
type registeredClaims struct {
	issuer, subject      string
	audiences            []string
	notBefore, expiresAt uint64 // Unix seconds
	hasExpiry            bool
}

// parse reads a token as Envoy does, so that what is wrong with it has the same name.
func parseToken(text string) (*parsedToken, verifyStatus) {
	first, rest, _ := strings.Cut(text, ".")
	second, third, _ := strings.Cut(rest, ".")
	if first == "" || second == "" || third == "" || strings.Contains(third, ".") {
		return nil, statusBadFormat
	}
	t := &parsedToken{raw: text, encodedPayload: second}
	header, ok := decodeSegment(first)
	if !ok {
		return nil, statusBadHeaderBase64
	}
	if t.header, ok = parseJSONObject(header); !ok {
		return nil, statusBadHeaderJSON
	}
	switch t.alg, ok = stringField(t.header, "alg"); {
	case !ok || t.header.Fields["alg"] == nil:
		return nil, statusBadAlg
	case keySpecsByAlg[t.alg].keyType == "":
		return nil, statusUnknownAlg
	}
	if t.kid, ok = stringField(t.header, "kid"); !ok {
		return nil, statusBadKid
	}
	claims, ok := decodeSegment(second)
	if !ok {
		return nil, statusBadPayloadBase64
	}
	if t.claims, ok = parseJSONObject(claims); !ok {
		return nil, statusBadPayloadJSON
	}
	if s := t.parseRegisteredClaims(); s != statusValid {
		return nil, s
	}
	if _, ok = decodeSegment(third); !ok {
		return nil, statusBadSignatureBase64
	}
	t.compactJWS = first + "." + second + "." + strings.TrimRight(third, "=")
	return t, statusValid
}

// readClaims takes out what every token is asked for.
func (t *parsedToken) parseRegisteredClaims() verifyStatus {
	var ok bool
	if t.issuer, ok = stringField(t.claims, "iss"); !ok {
		return statusBadIss
	}
	if t.subject, ok = stringField(t.claims, "sub"); !ok {
		return statusBadSub
	}
	if _, s := unixTimeField(t.claims, "iat", statusBadIat, statusIatOutOfRange); s != statusValid {
		return s
	}
	var s verifyStatus
	if t.notBefore, s = unixTimeField(t.claims, "nbf", statusBadNbf, statusNbfOutOfRange); s != statusValid {
		return s
	}
	if t.expiresAt, s = unixTimeField(t.claims, "exp", statusBadExp, statusExpOutOfRange); s != statusValid {
		return s
	}
	t.hasExpiry = t.claims.Fields["exp"] != nil
	if _, ok = stringField(t.claims, "jti"); !ok {
		return statusBadJti
	}
	switch aud := t.claims.Fields["aud"]; kind := aud.GetKind().(type) {
	case nil:
	case *structpb.Value_StringValue:
		t.audiences = []string{kind.StringValue}
	case *structpb.Value_ListValue:
		for _, v := range kind.ListValue.GetValues() {
			s, ok := v.GetKind().(*structpb.Value_StringValue)
			if !ok {
				return statusBadAud
			}
			t.audiences = append(t.audiences, s.StringValue)
		}
	default:
		return statusBadAud
	}
	return statusValid
}

// current compares the token's times with the clock, in Unix seconds.
func (t *registeredClaims) checkTimes(now, skew uint64) verifyStatus {
	if now+skew < t.notBefore {
		return statusNotYetValid
	}
	if t.hasExpiry && now > skew && now-skew > t.expiresAt {
		return statusExpired
	}
	return statusValid
}

// space is what Envoy's decoder skips. No signature is good for a token that has some (see verify).
const asciiWhitespace = " \t\r\n\v\f"

// decode takes base64url, with its padding or without.
func decodeSegment(section string) ([]byte, bool) {
	if strings.ContainsAny(section, asciiWhitespace) {
		section = strings.Join(strings.Fields(section), "")
	}
	if bare := strings.TrimRight(section, "="); len(bare) != len(section) {
		if len(section)%4 != 0 || len(section)-len(bare) > 2 {
			return nil, false
		}
		section = bare
	}
	b, err := base64.RawURLEncoding.DecodeString(section)
	return b, err == nil
}

// object reads a JSON object. One that names a field twice is none: who reads it later could take the other value.
func parseJSONObject(b []byte) (*structpb.Struct, bool) {
	s := &structpb.Struct{}
	if jsonDepth(b) > maxJSONDepth || protojson.Unmarshal(b, s) != nil {
		return nil, false
	}
	return s, true
}

// nesting is how deep the objects and lists of a JSON text are.
func jsonDepth(b []byte) (deepest int) {
	depth, quoted := 0, false
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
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

// stringOf returns a string, "" if there is none; false: it is something else.
func stringField(s *structpb.Struct, name string) (string, bool) {
	switch v := s.GetFields()[name].GetKind().(type) {
	case nil:
		return "", true
	case *structpb.Value_StringValue:
		return v.StringValue, true
	}
	return "", false
}

// seconds returns a point in time, 0 if there is none.
func unixTimeField(s *structpb.Struct, name string, noNumber, outOfRange verifyStatus) (uint64, verifyStatus) {
	switch v := s.GetFields()[name].GetKind().(type) {
	case nil:
		return 0, statusValid
	case *structpb.Value_NumberValue:
		if v.NumberValue < 0 || v.NumberValue >= math.MaxUint64 {
			return 0, outOfRange
		}
		return uint64(v.NumberValue), statusValid
	}
	return 0, noNumber
}
