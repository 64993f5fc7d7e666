package jwtrule

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"math"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/structpb"
)

// DefaultSpaceDelimitedClaims returns the claims that istiod makes Envoy split
// for every rule.
func DefaultSpaceDelimitedClaims() []string { return []string{"scope", "permission"} }

// SplitClaims returns the claims as policies see them, with each of the named
// ones split into a list at its spaces. It does not modify claims.
func SplitClaims(claims *structpb.Struct, names []string) *structpb.Struct {
	out := claims
	for _, name := range names {
		words := Words(claims.GetFields()[name].GetStringValue())
		if len(words) == 0 {
			continue
		}
		// Copy the claims, because the original is also used for headers.
		if out == claims {
			out = &structpb.Struct{Fields: maps.Clone(claims.GetFields())}
		}
		list := &structpb.ListValue{Values: make([]*structpb.Value, len(words))}
		for i, word := range words {
			list.Values[i] = newString(word)
		}
		out.Fields[name] = structpb.NewListValue(list)
	}
	return out
}

// Words returns the elements of a space-delimited claim. As in Envoy, a claim
// that has none remains a string.
func Words(claim string) []string {
	return strings.FieldsFunc(claim, func(r rune) bool { return r == ' ' })
}

// EncodePayload returns the second segment of a token with the given claims, or
// "" if they cannot be encoded as JSON. The issuer may order and space the JSON
// differently.
func EncodePayload(claims map[string]any) string {
	text, _ := json.Marshal(claims)
	return base64.RawURLEncoding.EncodeToString(text)
}

// ConvertClaims returns claims in the form that policies test. It returns an
// error if they cannot be encoded as JSON.
func ConvertClaims(claims map[string]any) (*structpb.Struct, error) {
	return convertObject(claims, 0)
}

// maxConvertedDepth is the depth below which package json takes over, because it
// detects cycles.
const maxConvertedDepth = 32

func convertObject(object map[string]any, depth int) (*structpb.Struct, error) {
	fields := make(map[string]*structpb.Value, len(object))
	for name, claim := range object {
		v, err := convert(claim, depth+1)
		if err != nil {
			return nil, err
		}
		fields[name] = v
	}
	return &structpb.Struct{Fields: fields}, nil
}

func convertList[T any](list []T, depth int) (*structpb.Value, error) {
	values := make([]*structpb.Value, len(list))
	for i, element := range list {
		var err error
		if values[i], err = convert(element, depth+1); err != nil {
			return nil, err
		}
	}
	return structpb.NewListValue(&structpb.ListValue{Values: values}), nil
}

// convert returns the value that claim has after it is encoded as JSON and
// parsed again. It takes that detour only for unusual values.
func convert(claim any, depth int) (*structpb.Value, error) {
	isShallow := depth <= maxConvertedDepth
	switch v := claim.(type) {
	case nil:
		return structpb.NewNullValue(), nil
	case bool:
		return structpb.NewBoolValue(v), nil
	case string:
		if utf8.ValidString(v) {
			return newString(v), nil
		}
	case float64:
		if !math.IsNaN(v) && !math.IsInf(v, 0) {
			return structpb.NewNumberValue(v), nil
		}
	case int:
		return structpb.NewNumberValue(float64(v)), nil
	case int64:
		return structpb.NewNumberValue(float64(v)), nil
	case json.Number:
		if n, err := v.Float64(); err == nil {
			return convert(n, depth)
		}
	case []string:
		if v != nil {
			return convertList(v, depth)
		}
	case []any:
		if v != nil && isShallow {
			return convertList(v, depth)
		}
	case map[string]any:
		if v != nil && isShallow {
			object, err := convertObject(v, depth)
			return structpb.NewStructValue(object), err
		}
	}

	// JWT libraries use their own types for some values.
	text, err := json.Marshal(claim)
	if err != nil {
		return nil, err
	}
	value := &structpb.Value{}
	return value, value.UnmarshalJSON(text)
}

// newString is like [structpb.NewStringValue], but allocates once instead of
// twice. Most claims are strings.
func newString(s string) *structpb.Value {
	both := &struct {
		value structpb.Value
		kind  structpb.Value_StringValue
	}{}
	both.kind.StringValue = s
	both.value.Kind = &both.kind
	return &both.value
}

// Parties holds the claims that decide which rule accepts a token.
type Parties struct {
	Issuer    string
	Audiences []string
}

// PartiesOf returns the parties of a token whose claims iss and aud have the given
// JSON values. It ignores what is not a string.
func PartiesOf(iss, aud any) (p Parties) {
	p.Issuer, _ = iss.(string)
	list, ok := aud.([]any)
	if !ok {
		list = []any{aud}
	}
	for _, one := range list {
		if text, ok := one.(string); ok {
			p.Audiences = append(p.Audiences, text)
		}
	}
	return p
}
