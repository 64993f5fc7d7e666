package httpauthz

import (
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// readings are the paths that a handler may take one target for.
//
// net/http gives it the path twice, escaped and decoded. Handlers clean what they are given (path.Clean, http.ServeMux), take "\" for a slash (files, on
// Windows), and make a URL of the decoded path to ask another server, which decodes it again.
type pathInterpretations struct {
	// lead are those that lead elsewhere than the path itself: /a/b for /a%2Fb. Policy has to allow them, too. They are written as the mesh has paths.
	resolvedPaths []string
	// all are these and more, each in every spelling that a policy may name it by: /café, /caf%C3%A9, /caf%c3%a9. None may be denied.
	spellings []string
}

// maxPath is the longest path that has more than one reading: each costs memory. nginx and Apache take 8 KiB of a request line.
const maxAmbiguousPathLength = 8 << 10

// readingsOf are those of a path that is normalised as the mesh does. False: one of them is none.
func interpretPath(normal string) (pathInterpretations, bool) {
	var r pathInterpretations
	if isUnambiguousPath(normal) {
		return r, true
	}
	if len(normal) > maxAmbiguousPathLength {
		return r, false
	}
	decoded := percentDecode(normal)
	asURL := decoded
	if i := strings.IndexAny(decoded, "?#"); i >= 0 {
		asURL = decoded[:i]
	}
	for _, text := range []string{decoded, percentDecode(asURL)} {
		resolved, _, ok := pathnorm.Normalize(literalEscaper.Replace(text), pathnorm.DecodeAndMergeSlashes)
		if !ok {
			return r, false
		}
		if resolved != normal && !slices.Contains(r.resolvedPaths, resolved) {
			r.resolvedPaths = append(r.resolvedPaths, resolved)
		}
		for _, variant := range []string{text, percentDecode(resolved)} {
			r.addSpellings(normal, variant)
			r.addSpellings(normal, path.Clean("/"+variant))
		}
	}
	return r, true
}

// literal writes a text as a path that means it, as far as pathnorm does not.
var literalEscaper = strings.NewReplacer("%", "%25", "?", "%3F")

// isPlain tells a path that everybody reads alike.
func isUnambiguousPath(p string) bool {
	for i := range len(p) {
		if !isUnreserved(p[i]) && p[i] != '/' {
			return false
		}
	}
	return len(p) < 2 || p[len(p)-1] != '/' && !strings.Contains(p, "//")
}

func isUnreserved(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.IndexByte("-._~", c) >= 0
}

// spell adds a path as it is, and as programs escape it: those that write whole URLs leave what has a meaning in them, those that write segments
// escape that too.
func (r *pathInterpretations) addSpellings(normal, text string) {
	add := func(s string) {
		if s != normal && !slices.Contains(r.spellings, s) {
			r.spellings = append(r.spellings, s)
		}
	}
	add(text)
	for _, kept := range []string{"", "!$&'()*+,;=:@", "!$&'()*+,;=:@[]"} {
		add(percentEncode(text, kept, "0123456789ABCDEF"))
		add(percentEncode(text, kept, "0123456789abcdef"))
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

// unescape decodes a path once, as net/http does, and leaves a "%" that begins no escape.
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
