package pathnorm

import (
	"cmp"
	"strings"
)

// An Outline is what is known about the [Readings] of a path without listing them. It
// also holds for a backend that decodes the path any number of times. The zero Outline
// says nothing.
type Outline struct {
	// Beginning is the text with which the path and all of its readings start. A [Trimmed]
	// form can be shorter, by the slashes and dots at the end of Beginning.
	Beginning string
	// decoded is the [Comparable] form of the fully decoded path, in lowercase, or "" if
	// that is not known.
	decoded string
}

// maxSearchedBytes is the length of the longest path that [Outline.MayContain] searches,
// which it does once for each rule. Node.js accepts that much, and nginx and Apache half.
const maxSearchedBytes = 16 << 10

// OutlineOf returns the outline of path, which must have no query. It is the zero Outline
// if the path may hide a "..".
func OutlineOf(path string) Outline {
	decoded := decodeFully(path)
	if !strings.HasPrefix(path, "/") || hasParentName(decoded) {
		return Outline{}
	}
	outline := Outline{Beginning: plainBeginning(path)}
	// A router that uses path.Clean takes /a/. for /a.
	rest := decoded[len(outline.Beginning):]
	if strings.HasSuffix(decoded, "/.") && strings.Trim(rest, "/.") == "" {
		outline.Beginning = cmp.Or(strings.TrimSuffix(outline.Beginning, "/"), "/")
	}
	if len(path) <= maxSearchedBytes {
		outline.decoded = strings.ToLower(Comparable(decoded))
	}
	return outline
}

// MayClimb reports whether a reading of path may have a ".." segment. It is much faster
// than [Readings], and never wrong if it returns false.
func MayClimb(path string) bool { return hasParentName(decodeFully(path)) }

func hasParentName(decoded string) bool {
	return strings.Contains(decoded, "/..") || strings.Contains(decoded, `\..`)
}

// plainBeginning returns path up to the first byte that a backend may decode or drop.
func plainBeginning(path string) string {
	for i := 1; i < len(path); i++ {
		kind := byteKinds[path[i]]
		startsOddSegment := kind&slashOrDot != 0 && path[i-1] == '/'
		if kind == special || startsOddSegment {
			return path[:i]
		}
	}
	return path
}

// MayContain reports whether text, which is in lowercase, can be a part of the [Comparable]
// form of a reading, in any case.
//
// A reading results from decoding escapes, and from dropping text at a separator. So each
// name in it is also in the fully decoded path, unless it is part of an escape.
func (o Outline) MayContain(text string) bool {
	isUnusual := func(c rune) bool { return c == '%' || c > '~' }
	if o.decoded == "" || strings.ContainsFunc(text, isUnusual) {
		return true
	}
	// In a reading, a percent sign may precede the first digits.
	for name := range strings.SplitSeq(strings.TrimLeft(text, hexDigits), "/") {
		if !strings.Contains(o.decoded, name) {
			return false
		}
	}
	return true
}

// decodeFully decodes path until it has no escape left, in one pass. The order in which
// escapes are decoded does not affect that result, because they cannot overlap.
func decodeFully(path string) string {
	if !strings.Contains(path, "%") {
		return path
	}
	out := make([]byte, 0, len(path))
	for i := range len(path) {
		out = append(out, path[i])
		for n := len(out); n >= 3 && out[n-3] == '%'; n = len(out) {
			c, ok := unhex(out[n-2], out[n-1])
			if !ok {
				break
			}
			out = append(out[:n-3], c)
		}
	}
	return string(out)
}
