package httpauthz

import (
	"cmp"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// routerPaths lists the other paths by which a Go router may choose a handler, such as
// /a/b for /a%2Fb. A waypoint only makes sure that such a path is not denied, because few
// backends decode a slash before they route. Many Go routers do, so in the middleware the
// policies must also allow each of these.
type routerPaths struct {
	normalized string // the path as a waypoint normalizes it
	others     []string
	// keepsSlashes is [Options].KeepEscapedSlashes.
	keepsSlashes bool
	// isIncomplete is true if the path is too long to list the others. They then fit the
	// [pathnorm.Outline] of a path that is listed.
	isIncomplete bool
}

// maxListedPathBytes is the length of the longest path for which the others are listed. An
// encoded URL has about four of those.
const maxListedPathBytes = pathnorm.MaxAmbiguousBytes / 4

// exceedsBudget reports whether the other paths and all readings take more than
// [pathnorm.MaxAmbiguousBytes], which limits the work for the whole request.
func (p *routerPaths) exceedsBudget() bool {
	if p.isIncomplete || len(p.others) == 0 {
		return p.isIncomplete // The evaluator applies the limit to a single path.
	}
	total := 0
	for _, other := range p.others {
		total += len(other)
	}
	if (total+len(p.normalized))*(pathnorm.MaxReadings+1) <= pathnorm.MaxAmbiguousBytes {
		return false
	}

	for _, path := range append([]string{p.normalized}, p.others...) {
		readings, ok := pathnorm.Readings(path)
		total += pathnorm.TotalLength(readings)
		if !ok || total > pathnorm.MaxAmbiguousBytes {
			return true
		}
	}
	return false
}

// decode is like [pathnorm.Decode], but leaves "%2F" if the router does.
func (p *routerPaths) decode(text string) string {
	if p.keepsSlashes {
		text = slashProtector.Replace(text)
	}
	return pathnorm.Decode(text)
}

// addDecoded adds the normalized path as a router behind the middleware decodes it, and as
// a second server does if the handler passes it on in a URL. It returns false if that gives
// a NUL.
func (p *routerPaths) addDecoded() bool {
	if !strings.Contains(p.normalized, "%") && !strings.Contains(p.normalized, "//") {
		return true
	}
	if len(p.normalized) > maxListedPathBytes {
		p.isIncomplete = true
		return !strings.Contains(pathnorm.Decode(pathnorm.Decode(p.normalized)), "\x00")
	}
	decoded := p.decode(p.normalized)
	asURL := decoded
	if i := strings.IndexAny(decoded, "?#"); i >= 0 {
		asURL = decoded[:i]
	}
	for _, text := range []string{decoded, p.decode(asURL)} {
		resolved, _, ok := pathnorm.Normalize(decodedPathEscaper.Replace(text), pathnorm.DecodeAndMergeSlashes)
		if !ok {
			return false
		}
		p.add(resolved)
	}
	return true
}

// addReceived adds the paths by which a router in front of the middleware may
// have chosen the handler. Such a router never sees the normalized path. It matches u
// as it was received (chi), with each segment decoded (http.ServeMux) or fully
// decoded, and it may clean the path first. The middleware cannot tell whether
// there is a router, so it always assumes one.
func (p *routerPaths) addReceived(r *http.Request, u *url.URL) {
	received := receivedPath(u)
	// "~" is the one unreserved character that ordinary clients escape, because
	// RFC 1738 required it.
	if strings.Contains(received, "%7") && !matchedEscapedTilde(r) {
		received = tildeDecoder.Replace(received)
	}
	if received == p.normalized && !strings.Contains(received, "%") {
		return
	}
	if len(received) > maxListedPathBytes {
		p.isIncomplete = true
		p.add(received)
		return
	}
	for _, escaped := range withCleanedPath(received) {
		literal := pathnorm.NormalizeEscapes(decodedPathEscaper.Replace(escaped))
		p.add(strings.ReplaceAll(literal, "%25", "%"))
		p.add(pathnorm.NormalizeEscapes(escaped))
		for _, decoded := range withCleanedPath(p.decode(escaped)) {
			p.add(pathnorm.NormalizeEscapes(decodedPathEscaper.Replace(decoded)))
		}
	}
}

// addAll adds each path of from, after the given prefix.
func (p *routerPaths) addAll(prefix string, from routerPaths) {
	p.isIncomplete = p.isIncomplete || from.isIncomplete
	p.add(prefix + from.normalized)
	for _, other := range from.others {
		p.add(prefix + other)
	}
}

func (p *routerPaths) add(other string) {
	if p.keepsSlashes {
		other = slashRestorer.Replace(other)
	}
	// Brackets are the only characters that normalization leaves unescaped and
	// that no wildcard of a template matches, so keep the client's spelling.
	if !strings.ContainsAny(p.normalized, "[]") {
		other = bracketEscaper.Replace(other)
	}
	if other != p.normalized && !slices.Contains(p.others, other) {
		p.others = append(p.others, other)
	}
}

var (
	// decodedPathEscaper escapes the characters of a decoded path that would
	// otherwise be read as URL syntax and that pathnorm does not escape itself.
	decodedPathEscaper = strings.NewReplacer("%", "%25", "?", "%3F")
	bracketEscaper     = strings.NewReplacer("[", "%5B", "]", "%5D")
	tildeDecoder       = strings.NewReplacer("%7E", "~", "%7e", "~")
	slashProtector     = strings.NewReplacer("%2F", "%252F", "%2f", "%252f")
	slashRestorer      = strings.NewReplacer("%252F", "%2F", "%252f", "%2f")
)

// matchedEscapedTilde reports whether a router has matched "%7E" with a wildcard
// without decoding it, and so may have passed over a route with "~".
func matchedEscapedTilde(r *http.Request) bool {
	words := strings.FieldsFunc(r.Pattern, func(c rune) bool { return strings.ContainsRune("/{}:", c) })
	for _, name := range append(words, "*") {
		if value := r.PathValue(name); tildeDecoder.Replace(value) != value {
			return true
		}
	}
	return false
}

// receivedPath returns the path of u as the client spelled it.
func receivedPath(u *url.URL) string {
	// EscapedPath ignores a RawPath that lacks an escape, but routers do not.
	if u.RawPath != "" && pathnorm.Decode(u.RawPath) == u.Path {
		return u.RawPath
	}
	return cmp.Or(u.EscapedPath(), "/")
}

// withCleanedPath returns p and, if it differs by more than a trailing slash,
// its cleaned form.
func withCleanedPath(p string) []string {
	cleaned := path.Clean(p)
	if strings.HasSuffix(p, "/") && cleaned != "/" {
		cleaned += "/"
	}
	if cleaned == p {
		return []string{p}
	}
	return []string{p, cleaned}
}
