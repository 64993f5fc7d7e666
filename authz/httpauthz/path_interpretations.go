package httpauthz

import (
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// ambiguousPathForms holds the paths that a handler might derive from one
// request target.
//
// net/http provides the path in both escaped and decoded form. A handler may
// clean it (path.Clean, http.ServeMux), treat "\" as a slash (file paths on
// Windows), or put the decoded path in a URL for another server, which decodes
// it again.
type ambiguousPathForms struct {
	// required lists the interpretations that refer to a different path than
	// the original, such as /a/b for /a%2Fb. Policies must allow each of them
	// as well.
	required []string
	// encodings lists every interpretation in every spelling that a policy
	// might use, such as /café, /caf%C3%A9 and /caf%c3%a9. None of them may be
	// denied.
	encodings []string
}

// maxAmbiguousURLPathBytes is the maximum length in bytes of a path that has
// more than one interpretation, because each interpretation costs memory. nginx
// and Apache accept request lines of up to 8 KiB.
const maxAmbiguousURLPathBytes = 8 << 10

// derivePathInterpretations returns the paths that an HTTP handler might derive
// from normalizedPath by decoding or cleaning it, such as /a/b from /a%2Fb. The
// mesh's path normalization must already have been applied.
//
// The function returns false if a derived path is invalid. It also returns
// false if the path could be read in several ways and is longer than
// maxAmbiguousURLPathBytes.
func derivePathInterpretations(normalizedPath string) (ambiguousPathForms, bool) {
	var f ambiguousPathForms
	if isUnambiguousPath(normalizedPath) {
		return f, true
	}
	if len(normalizedPath) > maxAmbiguousURLPathBytes {
		return f, false
	}
	decoded := percentDecode(normalizedPath)
	asURL := decoded
	if i := strings.IndexAny(decoded, "?#"); i >= 0 {
		asURL = decoded[:i]
	}
	for _, text := range []string{decoded, percentDecode(asURL)} {
		resolved, _, ok := pathnorm.Normalize(decodedPathEscaper.Replace(text),
			pathnorm.DecodeAndMergeSlashes)
		if !ok {
			return f, false
		}
		f.addRequired(normalizedPath, resolved)
		for _, variant := range []string{text, percentDecode(resolved)} {
			f.addEncodingVariants(normalizedPath, variant)
			f.addEncodingVariants(normalizedPath, path.Clean("/"+variant))
		}
	}
	return f, true
}

var bracketEscaper = strings.NewReplacer("[", "%5B", "]", "%5D")

func (f *ambiguousPathForms) addRequired(normalizedPath, p string) {
	// Brackets are the only characters that normalization leaves unescaped and
	// that no wildcard of a template matches, so keep the client's spelling.
	if !strings.ContainsAny(normalizedPath, "[]") {
		p = bracketEscaper.Replace(p)
	}
	if p != normalizedPath && !slices.Contains(f.required, p) {
		f.required = append(f.required, p)
	}
}

func (f *ambiguousPathForms) addEncoding(normalizedPath, p string) {
	if p != normalizedPath && !slices.Contains(f.encodings, p) {
		f.encodings = append(f.encodings, p)
	}
}

// decodedPathEscaper escapes the characters of a decoded path that would
// otherwise be read as URL syntax and that pathnorm does not escape itself.
var decodedPathEscaper = strings.NewReplacer("%", "%25", "?", "%3F")

// isUnambiguousPath reports whether every handler interprets p in the same way.
// That is the case if p has only unreserved characters and single slashes, and
// no trailing slash.
func isUnambiguousPath(p string) bool {
	for i := range len(p) {
		if !isUnreserved(p[i]) && p[i] != '/' {
			return false
		}
	}
	return len(p) < 2 || (p[len(p)-1] != '/' && !strings.Contains(p, "//"))
}

func isUnreserved(c byte) bool {
	return ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9') || strings.IndexByte("-._~", c) >= 0
}

// addEncodingVariants appends several spellings of one path to f.encodings,
// because a policy might use any of them. text is the decoded path. The
// spellings are text itself and its percent-encoded forms, such as /a b and
// /a%20b. A spelling that equals normalizedPath is skipped.
//
// Reserved characters such as "@" are added both escaped and unescaped.
// Applications escape them when encoding a single segment, but not when
// encoding a whole URL.
func (f *ambiguousPathForms) addEncodingVariants(normalizedPath, text string) {
	f.addEncoding(normalizedPath, text)
	for _, kept := range []string{"", "!$&'()*+,;=:@", "!$&'()*+,;=:@[]"} {
		f.addEncoding(normalizedPath, percentEncode(text, kept, "0123456789ABCDEF"))
		f.addEncoding(normalizedPath, percentEncode(text, kept, "0123456789abcdef"))
	}
}

func percentEncode(text, kept, hex string) string {
	b := make([]byte, 0, len(text)+16)
	for i := range len(text) {
		if c := text[i]; isUnreserved(c) || c == '/' || strings.IndexByte(kept, c) >= 0 {
			b = append(b, c)
		} else {
			b = append(b, '%', hex[c>>4], hex[c&15])
		}
	}
	return string(b)
}

// percentDecode decodes p once, as net/http does. A "%" that does not start a
// valid escape is left unchanged.
func percentDecode(p string) string {
	if text, err := url.PathUnescape(p); err == nil {
		return text
	}
	var b strings.Builder
	for i := 0; i < len(p); i++ {
		if p[i] == '%' && i+2 < len(p) {
			if c, err := url.PathUnescape(p[i : i+3]); err == nil {
				b.WriteString(c)
				i += 2
				continue
			}
		}
		b.WriteByte(p[i])
	}
	return b.String()
}
