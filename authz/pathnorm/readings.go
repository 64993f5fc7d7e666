package pathnorm

import (
	"bytes"
	"iter"
	"slices"
	"strings"
	"unicode"
)

// A Reading is another path that a backend may serve for a request's path, such as
// /admin for //admin.
type Reading struct {
	// Path keeps the escapes that do not affect its segments, so a client could send it.
	Path string
	// Climbs reports whether Path results from resolving a ".." that normalization has
	// left, as /admin does from /public/..%2Fadmin.
	Climbs bool
}

// MaxReadings is the largest number of readings of one path.
const MaxReadings = 33

// Readings returns the other paths that a backend may serve for path, which must
// have no query. A backend may drop ";parameters", decode slashes, take a backslash
// for a slash, decode the path twice, merge slashes and resolve dot segments.
//
// Backends also decode other escapes, and ignore letter case or a trailing slash,
// dot or space. Readings does not list those spellings, of path or of its readings.
// To ignore them, compare each of the [Trimmed] forms of the [Comparable] path, in
// any case.
//
// The cost is linear in the length of path. For most paths, Readings returns nil and
// does not allocate.
func Readings(path string) []Reading {
	if !strings.HasPrefix(path, "/") || !mayHaveReadings(path) {
		return nil
	}
	var decoded []string
	addDecoded := func(forms ...string) {
		for _, p := range forms {
			if !slices.Contains(decoded, p) {
				decoded = append(decoded, p)
			}
		}
	}
	forms := decodings(path)
	addDecoded(forms[:]...)
	if beforeParameters, _, ok := strings.Cut(path, ";"); ok {
		stripped := decodings(StripParameters(path))
		addDecoded(stripped[:]...)
		addDecoded(beforeParameters) // for some routers, a semicolon starts the query
	}
	// A proxy in front of the application may decode the path first.
	for _, p := range []string{forms[slashesDecoded], forms[decodedTwice]} {
		addDecoded(StripParameters(decodeOnly(p, ";")))
	}

	var all []Reading
	add := func(r Reading) {
		if r.Path != path && !slices.Contains(all, r) {
			all = append(all, r)
		}
	}
	for _, p := range decoded {
		merged := withSingleSlashes(p)
		add(Reading{Path: merged})
		if !hasDotSegment(p) {
			continue
		}
		climbs := strings.Contains(p+"/", "/../")
		add(Reading{Path: resolveDots(merged), Climbs: climbs})
		if merged != p { // a ".." can also remove an empty segment
			add(Reading{Path: withSingleSlashes(resolveDots(p)), Climbs: climbs})
		}
	}
	return all
}

func mayHaveReadings(path string) bool {
	return strings.ContainsAny(path, `%;\`) || strings.Contains(path, "//") || hasDotSegment(path)
}

func hasDotSegment(path string) bool {
	if !strings.Contains(path, "/.") {
		return false
	}
	return strings.Contains(path, "/./") || strings.Contains(path, "/../") ||
		strings.HasSuffix(path, "/.") || strings.HasSuffix(path, "/..")
}

// These are the ways in which a backend can decode a path.
const (
	dotsDecoded = iota
	slashesDecoded
	backslashesDecoded
	decodedTwice
)

// decodings returns path in each of those ways.
func decodings(path string) (forms [decodedTwice + 1]string) {
	forms[dotsDecoded] = decodeOnly(path, ".")
	forms[slashesDecoded] = decodeOnly(path, "./")
	forms[backslashesDecoded] = decodeSeparators(path)

	// A backend that passes the decoded path on in a URL ends it at a "?" or "#", and the
	// next one decodes it again.
	once := decodeOnly(path, "%?#"+hexDigits)
	if end := strings.IndexAny(once, "?#"); end >= 0 {
		once = once[:end]
	}
	forms[decodedTwice] = decodeSeparators(once)
	return forms
}

const hexDigits = "0123456789ABCDEFabcdef"

func decodeSeparators(path string) string {
	return strings.ReplaceAll(decodeOnly(path, `./\`), `\`, "/")
}

// Decode decodes path once, as net/http does. A "%" that does not start a valid escape
// is left unchanged.
func Decode(path string) string { return decode(path, func(byte) bool { return true }) }

// decodeOnly decodes the escapes of the given characters.
func decodeOnly(path, characters string) string {
	return decode(path, func(c byte) bool { return strings.IndexByte(characters, c) >= 0 })
}

// decode decodes the escapes of the bytes that wanted accepts. It allocates only if
// there are any.
func decode(path string, wanted func(byte) bool) string {
	var b strings.Builder
	copied := 0
	for i := 0; i+2 < len(path); i++ {
		if path[i] != '%' {
			continue
		}
		if c, ok := unhex(path[i+1], path[i+2]); ok && wanted(c) {
			b.Grow(len(path) - copied)
			b.WriteString(path[copied:i])
			b.WriteByte(c)
			copied = i + 3
		}
	}
	if copied == 0 {
		return path
	}
	b.WriteString(path[copied:])
	return b.String()
}

func withSingleSlashes(path string) string {
	if strings.Trim(path, "/") == "" {
		return "/"
	}
	if strings.Contains(path, "//") {
		return mergeSlashes(path)
	}
	return path
}

// resolveDots removes the dot segments of path as RFC 3986, section 5.2.4, does.
func resolveDots(path string) string {
	out := make([]byte, 0, len(path)+1)
	endsWithDots := false
	for segment := range strings.SplitSeq(path[1:], "/") {
		endsWithDots = segment == "." || segment == ".."
		if segment == ".." {
			out = out[:max(bytes.LastIndexByte(out, '/'), 0)]
		} else if !endsWithDots {
			out = append(out, '/')
			out = append(out, segment...)
		}
	}
	if endsWithDots {
		out = append(out, '/')
	}
	return string(out)
}

// Comparable returns path with every escape but that of a slash decoded. It also
// converts letters outside ASCII to one case, so that two spellings of a path can
// differ only in the case of ASCII letters. It allocates only if it changes path.
func Comparable(path string) string {
	path = decode(path, func(c byte) bool { return c != '/' })
	return strings.Map(func(r rune) rune {
		if r <= unicode.MaxASCII {
			return r
		}
		// Some become ASCII: for a server that converts a path to lowercase, İ is i.
		return unicode.ToLower(unicode.ToUpper(r))
	}, path)
}

// Trimmed yields a [Comparable] path, and then its shorter forms without a trailing
// slash, and without any trailing slashes, dots and spaces.
func Trimmed(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if !yield(path) {
			return
		}
		if path == "" || !isTrimmed(path[len(path)-1]) {
			return
		}
		withoutSlash := strings.TrimSuffix(path, "/")
		if withoutSlash != path && withoutSlash != "" && !yield(withoutSlash) {
			return
		}
		if bare := strings.TrimRight(withoutSlash, "/. "); bare != withoutSlash && bare != "" {
			yield(bare)
		}
	}
}

func isTrimmed(c byte) bool { return c == '/' || c == '.' || c == ' ' }

// A Spelling says which other forms a path can have.
type Spelling uint8

// These are the spellings of a path.
const (
	// Plain is a path in lowercase that has no other form.
	Plain Spelling = iota + 1
	// Simple is a path that has no [Readings], and is its own [Comparable] form. It has
	// capitals or [Trimmed] forms.
	Simple
	// Complex is a path that may have any other form.
	Complex
)

// SpellingOf returns the spelling of path. It is much faster than [Readings].
func SpellingOf(path string) Spelling {
	var previous, found byteKind
	for i := range len(path) {
		kind := byteKinds[path[i]]
		found |= kind & (previous>>1 | capital | special)
		previous = kind
	}
	switch {
	case found&(special|slashOrDot) != 0:
		return Complex
	case found&capital != 0, previous&slashOrDot != 0:
		return Simple
	}
	return Plain
}

// A byteKind is a set of properties of a byte in a path.
type byteKind uint8

const (
	slashOrDot byteKind = 1 << iota // counts only after a slash, or at the end
	slash                           // shifted right, this selects slashOrDot in the next byte
	_
	capital
	special
)

var byteKinds = func() (t [256]byteKind) {
	for c := range t {
		t[c] = special
	}
	for _, c := range []byte("abcdefghijklmnopqrstuvwxyz0123456789-_~!$&'()*+,=:@") {
		t[c] = 0
	}
	for c := 'A'; c <= 'Z'; c++ {
		t[c] = capital
	}
	t['.'] = slashOrDot
	t['/'] = slashOrDot | slash
	return t
}()

// HostReadings yields the other hosts that a backend may take authority for: the host
// without its port, without a trailing dot, and without both. It allocates only if
// authority has both.
func HostReadings(authority string) iter.Seq[string] {
	return func(yield func(string) bool) {
		host, port := authority, ""
		if colon := strings.LastIndexByte(authority, ':'); colon > strings.LastIndexByte(authority, ']') {
			host = authority[:colon]
			port = authority[colon:]
		}
		if port != "" && !yield(host) {
			return
		}
		bare, hasDot := strings.CutSuffix(host, ".")
		if hasDot && yield(bare) && port != "" {
			yield(bare + port)
		}
	}
}
