package jwtverify

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// TestMalformedSegmentsHaveDistinctStatuses verifies that each malformed
// segment of a token has a distinct status.
func TestMalformedSegmentsHaveDistinctStatuses(t *testing.T) {
	encode := func(s string) string { return base64.RawURLEncoding.EncodeToString([]byte(s)) }
	header, claims := encode(`{"alg":"RS256"}`), encode(`{}`)
	for text, want := range map[string]Status{
		header + "." + claims + ".AA":              StatusValid,
		header + "." + claims + ".AA==":            StatusValid,
		"." + claims + ".AA":                       StatusBadFormat,
		header + "..AA":                            StatusBadFormat,
		header + "." + claims + ".":                StatusBadFormat,
		encode(`{"alg":1}`) + "." + claims + ".AA": StatusBadAlg,
		header + ".!.AA":                           StatusBadPayloadBase64,
		header + "." + claims + ".A===":            StatusBadSignatureBase64,
		header + "." + claims + ".AAAAA===":        StatusBadSignatureBase64,
	} {
		if _, got := parseToken(text); got != want {
			t.Errorf("parseToken(%s) status = %v, want %v", text, got, want)
		}
	}
}

func TestTokenSizeLimit(t *testing.T) {
	const start = "eyJhbGciOiJSUzI1NiJ9.e30."
	longest := start + strings.Repeat("A", jwtrule.MaxTokenBytes-len(start))
	if _, got := parseToken(longest); got != StatusValid {
		t.Errorf("status at the limit = %v, want %v", got, StatusValid)
	}
	if _, got := parseToken(longest + "A"); got != StatusTooLarge {
		t.Errorf("status beyond the limit = %v, want %v", got, StatusTooLarge)
	}
}

// TestJSONDepth verifies that only open brackets outside of strings add to the
// depth.
func TestJSONDepth(t *testing.T) {
	for text, want := range map[string]int{
		`1`: 0, `{}`: 1, `[[],[],[]]`: 2, `[{},{},{}]`: 2, `[[[]],[]]`: 3, `[1,[2,[3]]]`: 3,
		`["[[{{"]`: 1, `["]]",[]]`: 2, `["\"[["]`: 1, `["\\",[]]`: 2, `["a",[]]`: 2, `["",[]]`: 2,
	} {
		if got := jsonDepth([]byte(text)); got != want {
			t.Errorf("jsonDepth(%s) = %d, want %d", text, got, want)
		}
	}
}
