package jwtrule

import (
	"encoding/base64"
	"strings"
)

// MaxTokenBytes is the length of the longest token that is parsed. Parsing can
// allocate 80 times a token's size before its signature is checked, and net/http
// accepts headers of 1 MB. The limit is about twice the proxy's default for all
// headers together.
const MaxTokenBytes = 128 << 10

// Whitespace holds the characters that Envoy's base64 decoder skips.
const Whitespace = " \t\r\n\v\f"

// DecodeSegment decodes one base64url segment of a token, with or without
// padding. It returns false if the segment is invalid.
func DecodeSegment(section string) ([]byte, bool) {
	if strings.ContainsAny(section, Whitespace) {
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
