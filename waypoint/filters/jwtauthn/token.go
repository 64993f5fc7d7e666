package jwtauthn

import (
	"encoding/base64"
	"math"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"
)

// maxNesting bounds the JSON of a token: what is in another thing counts as one more. It is the limit of Envoy's parser.
const maxNesting = 100

// token is a JWT that has been read, but not verified.
type token struct {
	facts
	text           string // as it came
	signed         string // all of it; the signature has no padding
	payload        string // the second section, as it came
	header, claims *structpb.Struct
	alg, kid       string
}

// facts are what is asked of a token at each use.
type facts struct {
	issuer, subject    string
	audiences          []string
	notBefore, expires uint64 // Unix seconds
	hasExpiry          bool
}

// parse reads a token as Envoy does, so that what is wrong with it has the same name.
func parse(text string) (*token, status) {
	first, rest, _ := strings.Cut(text, ".")
	second, third, _ := strings.Cut(rest, ".")
	if first == "" || second == "" || third == "" || strings.Contains(third, ".") {
		return nil, badFormat
	}
	t := &token{text: text, payload: second}
	header, ok := decode(first)
	if !ok {
		return nil, badHeader
	}
	if t.header, ok = object(header); !ok {
		return nil, badHeaderJSON
	}
	switch t.alg, ok = stringOf(t.header, "alg"); {
	case !ok || t.header.Fields["alg"] == nil:
		return nil, badAlg
	case algorithms[t.alg].keyType == "":
		return nil, unknownAlg
	}
	if t.kid, ok = stringOf(t.header, "kid"); !ok {
		return nil, badKid
	}
	claims, ok := decode(second)
	if !ok {
		return nil, badPayload
	}
	if t.claims, ok = object(claims); !ok {
		return nil, badPayloadJSON
	}
	if s := t.readClaims(); s != valid {
		return nil, s
	}
	if _, ok = decode(third); !ok {
		return nil, badSignature
	}
	t.signed = first + "." + second + "." + strings.TrimRight(third, "=")
	return t, valid
}

// readClaims takes out what every token is asked for.
func (t *token) readClaims() status {
	var ok bool
	if t.issuer, ok = stringOf(t.claims, "iss"); !ok {
		return badIss
	}
	if t.subject, ok = stringOf(t.claims, "sub"); !ok {
		return badSub
	}
	if _, s := seconds(t.claims, "iat", badIat, iatRange); s != valid {
		return s
	}
	var s status
	if t.notBefore, s = seconds(t.claims, "nbf", badNbf, nbfRange); s != valid {
		return s
	}
	if t.expires, s = seconds(t.claims, "exp", badExp, expRange); s != valid {
		return s
	}
	t.hasExpiry = t.claims.Fields["exp"] != nil
	if _, ok = stringOf(t.claims, "jti"); !ok {
		return badJti
	}
	switch aud := t.claims.Fields["aud"]; kind := aud.GetKind().(type) {
	case nil:
	case *structpb.Value_StringValue:
		t.audiences = []string{kind.StringValue}
	case *structpb.Value_ListValue:
		for _, v := range kind.ListValue.GetValues() {
			s, ok := v.GetKind().(*structpb.Value_StringValue)
			if !ok {
				return badAud
			}
			t.audiences = append(t.audiences, s.StringValue)
		}
	default:
		return badAud
	}
	return valid
}

// current compares the token's times with the clock, in Unix seconds.
func (t *facts) current(now, skew uint64) status {
	if now+skew < t.notBefore {
		return notYetValid
	}
	if t.hasExpiry && now > skew && now-skew > t.expires {
		return expired
	}
	return valid
}

// space is what Envoy's decoder skips. No signature is good for a token that has some (see verify).
const space = " \t\r\n\v\f"

// decode takes base64url, with its padding or without.
func decode(section string) ([]byte, bool) {
	if strings.ContainsAny(section, space) {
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
func object(b []byte) (*structpb.Struct, bool) {
	s := &structpb.Struct{}
	if nesting(b) > maxNesting || protojson.Unmarshal(b, s) != nil {
		return nil, false
	}
	return s, true
}

// nesting is how deep the objects and lists of a JSON text are.
func nesting(b []byte) (deepest int) {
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
func stringOf(s *structpb.Struct, name string) (string, bool) {
	switch v := s.GetFields()[name].GetKind().(type) {
	case nil:
		return "", true
	case *structpb.Value_StringValue:
		return v.StringValue, true
	}
	return "", false
}

// seconds returns a point in time, 0 if there is none.
func seconds(s *structpb.Struct, name string, noNumber, outOfRange status) (uint64, status) {
	switch v := s.GetFields()[name].GetKind().(type) {
	case nil:
		return 0, valid
	case *structpb.Value_NumberValue:
		if v.NumberValue < 0 || v.NumberValue >= math.MaxUint64 {
			return 0, outOfRange
		}
		return uint64(v.NumberValue), valid
	}
	return 0, noNumber
}
