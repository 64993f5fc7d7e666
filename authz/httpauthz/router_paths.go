package httpauthz

import (
	"cmp"
	"net/http"
	"net/url"
	"path"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// addRouterPaths adds the paths by which a router in front of the middleware may
// have chosen the handler. Such a router never sees normalizedPath. It matches u
// as it was received (chi), with each segment decoded (http.ServeMux) or fully
// decoded, and it may clean the path first. The middleware cannot tell whether
// there is a router, so it always assumes one.
//
// addRouterPaths returns false if the path is too long to check.
func (f *ambiguousPathForms) addRouterPaths(normalizedPath string, r *http.Request, u *url.URL) bool {
	received := receivedPath(u)
	// "~" is the one unreserved character that ordinary clients escape, because
	// RFC 1738 required it.
	if strings.Contains(received, "%7") && !matchedEscapedTilde(r) {
		received = tildeDecoder.Replace(received)
	}
	if received == normalizedPath && !strings.Contains(received, "%") {
		return true
	}
	if len(received) > maxAmbiguousURLPathBytes {
		return false
	}
	for _, escaped := range withCleanedPath(received) {
		literal := normalizeSpelling(decodedPathEscaper.Replace(escaped))
		f.addRequired(normalizedPath, strings.ReplaceAll(literal, "%25", "%"))
		f.addRequired(normalizedPath, normalizeSpelling(escaped))
		f.addEncoding(normalizedPath, percentDecode(escapedSlashKeeper.Replace(escaped)))
		for _, decoded := range withCleanedPath(percentDecode(escaped)) {
			f.addRequired(normalizedPath, normalizeSpelling(decodedPathEscaper.Replace(decoded)))
			f.addEncodingVariants(normalizedPath, decoded)
		}
	}
	return true
}

var (
	escapedSlashKeeper = strings.NewReplacer("%2F", "%252F", "%2f", "%252f")
	tildeDecoder       = strings.NewReplacer("%7E", "~", "%7e", "~")
	segmentProtector   = strings.NewReplacer("/", "/x", `\`, "%5C")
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
	if u.RawPath != "" && percentDecode(u.RawPath) == u.Path {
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

// normalizeSpelling escapes the characters of p as the mesh does, but keeps all
// segments, including "..". p must not contain a NUL.
func normalizeSpelling(p string) string {
	normalized, _, _ := pathnorm.Normalize(segmentProtector.Replace(p), pathnorm.Base)
	return strings.ReplaceAll(normalized, "/x", "/")
}
