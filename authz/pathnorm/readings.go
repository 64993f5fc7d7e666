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
	// DropsParameters reports whether Path results from removing each ";parameter" that
	// the client sent, as /admin does from /admin;.css.
	DropsParameters bool
	// DecodesSlashes reports whether Path results from decoding each "%2F" once, as
	// /users/7/tokens does from /users/7%2Ftokens.
	DecodesSlashes bool
}

// These limits bound the work that a client can cause with a crafted path. A URL that
// is encoded as one segment has about four readings.
const (
	// MaxReadings is the largest number of readings of one path.
	MaxReadings = 20
	// MaxAmbiguousBytes limits the total length of a path's readings, and so the length of
	// a path that has any. It allows four readings of the longest path that nginx and
	// Apache accept.
	MaxAmbiguousBytes = 32 << 10
)

// Readings returns the other paths that a backend may serve for path, which must
// have no query. A backend may drop ";parameters", decode slashes, take a backslash
// for a slash, decode the path twice, merge slashes and resolve dot segments.
//
// The result ok is false if path exceeds [MaxAmbiguousBytes] or [MaxReadings]. The
// caller must then assume that a backend may serve any path that fits its [Outline].
//
// Backends also decode other escapes, and ignore letter case or a trailing slash,
// dot or space. Readings does not list those spellings, of path or of its readings.
// To ignore them, compare each of the [Trimmed] forms of the [Comparable] path, in
// any case.
//
// For most paths, Readings returns nil and does not allocate.
func Readings(path string) (all []Reading, ok bool) {
	if !strings.HasPrefix(path, "/") || !mayHaveReadings(path) {
		return nil, true
	}
	if len(path) > MaxAmbiguousBytes {
		return nil, false
	}
	add := func(r Reading, other string) {
		if other != path {
			r.Path = other
			all = addReading(all, r)
		}
	}
	for _, r := range decodedReadings(path) {
		merged := withSingleSlashes(r.Path)
		add(r, merged)
		if hasDotSegment(r.Path) {
			r.Climbs = strings.Contains(r.Path, "/../") || strings.HasSuffix(r.Path, "/..")
			add(r, resolveDots(merged))
			if merged != r.Path { // a ".." can also remove an empty segment
				add(r, withSingleSlashes(resolveDots(r.Path)))
			}
		}
		if len(all) > MaxReadings || TotalLength(all) > MaxAmbiguousBytes {
			return nil, false
		}
	}
	return all, true
}

// TotalLength returns the sum of the lengths of readings, in bytes.
func TotalLength(readings []Reading) (n int) {
	for _, r := range readings {
		n += len(r.Path)
	}
	return n
}

// addReading appends r to all, or adds its properties to the reading with its path.
func addReading(all []Reading, r Reading) []Reading {
	i := slices.IndexFunc(all, func(known Reading) bool { return known.Path == r.Path })
	if i < 0 {
		return append(all, r)
	}
	known := &all[i]
	known.Climbs = known.Climbs || r.Climbs
	known.DropsParameters = known.DropsParameters || r.DropsParameters
	known.DecodesSlashes = known.DecodesSlashes || r.DecodesSlashes
	return all
}

// decodedReadings returns the readings of path before their slashes are merged and their
// dot segments are resolved. One of them may be path itself.
func decodedReadings(path string) (all []Reading) {
	add := func(forms [decodedTwice + 1]string, dropsParameters bool) {
		for way, form := range forms {
			all = addReading(all, Reading{
				Path:            form,
				DropsParameters: dropsParameters && way <= slashesDecoded,
				DecodesSlashes:  way == slashesDecoded && form != forms[dotsDecoded],
			})
		}
	}
	forms := decodings(path)
	add(forms, false)
	if beforeParameters, _, ok := strings.Cut(path, ";"); ok {
		add(decodings(StripParameters(path)), true)
		all = addReading(all, Reading{Path: beforeParameters}) // for some routers, a semicolon starts the query
	}
	// A proxy in front of the application may decode the path first.
	for _, p := range []string{forms[slashesDecoded], forms[decodedTwice]} {
		all = addReading(all, Reading{Path: StripParameters(decodeOnly(p, ";"))})
	}
	return all
}

// Flatten returns text, which is a path or a part of one, without its parameters, and
// with its dots and slashes decoded and its slashes merged.
func Flatten(text string) string { return flatten(text, "./") }

// FlattenKeepingSlashes is like [Flatten], but keeps escaped slashes.
func FlattenKeepingSlashes(text string) string { return flatten(text, ".") }

func flatten(text, decoded string) string {
	text = decodeOnly(StripParameters(text), decoded)
	if strings.Contains(text, "//") {
		return withSingleSlashes(text)
	}
	return text
}

// HasEscapedSlash reports whether text contains "%2F" or "%2f".
func HasEscapedSlash(text string) bool {
	return strings.Contains(text, "%2F") || strings.Contains(text, "%2f")
}

func mayHaveReadings(path string) bool {
	return strings.Contains(path, ";") || strings.Contains(path, `\`) || strings.Contains(path, "//") ||
		hasDotSegment(path) || indexEscape(path, setOf(`./\;%?#`+hexDigits)) >= 0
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
func Decode(path string) string { return decode(path, byteSet{}.complement()) }

// decodeOnly decodes the escapes of the given characters.
func decodeOnly(path, characters string) string { return decode(path, setOf(characters)) }

// A byteSet has a bit for each byte.
type byteSet [4]uint64

func setOf(characters string) (s byteSet) {
	for i := range len(characters) {
		s[characters[i]/64] |= 1 << (characters[i] % 64)
	}
	return s
}

func (s byteSet) complement() byteSet { return byteSet{^s[0], ^s[1], ^s[2], ^s[3]} }

func (s *byteSet) has(c byte) bool { return s[c/64]&(1<<(c%64)) != 0 }

// indexEscape returns the offset of the first escape of a wanted byte, or -1.
func indexEscape(path string, wanted byteSet) int {
	first := strings.IndexByte(path, '%')
	if first < 0 {
		return -1
	}
	for i := first; i+2 < len(path); i++ {
		if path[i] != '%' {
			continue
		}
		if c, ok := unhex(path[i+1], path[i+2]); ok && wanted.has(c) {
			return i
		}
	}
	return -1
}

// decode decodes the escapes of the wanted bytes. It allocates only if there are any.
func decode(path string, wanted byteSet) string {
	first := indexEscape(path, wanted)
	if first < 0 {
		return path
	}
	out := append(make([]byte, 0, len(path)), path[:first]...)
	for i := first; i < len(path); i++ {
		c := path[i]
		if c == '%' && i+2 < len(path) {
			if decoded, ok := unhex(path[i+1], path[i+2]); ok && wanted.has(decoded) {
				c = decoded
				i += 2
			}
		}
		out = append(out, c)
	}
	return string(out)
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
	for {
		start := strings.Index(path, "/.")
		if start < 0 {
			return string(append(out, path...))
		}
		segment, _, hasMore := strings.Cut(path[start+1:], "/")
		end := start + 1 + len(segment)
		if segment != "." && segment != ".." {
			out = append(out, path[:end]...)
			path = path[end:]
			continue
		}
		out = append(out, path[:start]...)
		path = path[end:]
		if segment == ".." {
			out = out[:max(bytes.LastIndexByte(out, '/'), 0)]
		}
		if !hasMore {
			out = append(out, '/')
		}
	}
}

// Comparable returns path with every escape but that of a slash decoded. It also
// converts letters outside ASCII to one case, so that two spellings of a path can
// differ only in the case of ASCII letters. It allocates only if it changes path.
func Comparable(path string) string {
	path = decode(path, setOf("/").complement())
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
	// capitals, or ends with one slash or dot.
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
	case previous&slashOrDot != 0 && len(path) > 1 && path[len(path)-2] == '.':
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
