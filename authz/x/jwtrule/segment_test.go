package jwtrule

import (
	"testing"
)

// TestTokenSegmentBase64Decoding verifies which base64url encodings are
// accepted for the segments of a token.
func TestTokenSegmentBase64Decoding(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "YQ": "a", "YQ==": "a", "YWI=": "ab", "YWJj": "abc", "Y Q\n==": "a", "_-8": "\xff\xef",
		"YQ=": "none", "YWJjZA====": "none", "YWJj====": "none", "YQ===": "none", "/+8": "none",
		"Y": "none", "YQ=a": "none",
	} {
		got, ok := DecodeSegment(text)
		if ok != (want != "none") || (ok && string(got) != want) {
			t.Errorf("DecodeSegment(%q) = %q, %t, want %q", text, got, ok, want)
		}
	}
}
