package traffic

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// wild stands for one segment of a path, as in AuthorizationPolicy.
const segmentWildcard = "{*}"

// normal is the path as policies see it in a mesh with default settings, without its query. ok is false for one that a proxy refuses.
func normalizePath(path string) (string, bool) {
	path, _, ok := pathnorm.Normalize(pathnorm.StripFragment(path), pathnorm.Base)
	path, _, _ = strings.Cut(path, "?")
	return path, ok
}

// fold puts a wildcard in the place of each segment that names one thing of many: a number, a UUID, a hash, a date.
func wildcardIDs(path string) string {
	segments := strings.Split(path, "/")
	changed := false
	for i, s := range segments {
		if isIDSegment(s) {
			segments[i], changed = segmentWildcard, true
		}
	}
	if !changed {
		return path
	}
	return strings.Join(segments, "/")
}

// foldThings is fold for a policy, in which a wildcard lets in whatever else may stand there. So it leaves pages as they are, and what stands alone behind the first
// slash: /{*} is every page of a server.
func wildcardIDsForPolicy(path string) string {
	segments := strings.Split(path, "/")
	for i, s := range segments {
		if isIDSegment(s) && !isPageSegment(s) && !isSingleSegment(segments) {
			segments[i] = segmentWildcard
		}
	}
	return strings.Join(segments, "/")
}

// alone tells whether a path has one segment, with or without a slash behind it.
func isSingleSegment(segments []string) bool {
	return len(segments) == 2 || len(segments) == 3 && segments[2] == ""
}

// pageEndings are those of scripts, settings and backups: each is a page of its own, and scanners ask for them by the hundred.
const pageExtensions = " php php3 php5 phtml asp aspx ashx axd jsp jspx do action cgi pl py rb sh cfm bak old orig " +
	"swp save sql db zip tar gz tgz rar 7z env ini conf config cfg log yml yaml pem key "

// isPage knows a segment that is not one of the many names of a resource, whatever it has in it.
func isPageSegment(s string) bool {
	dot := strings.LastIndexByte(s, '.')
	return dot >= 0 && (s[0] == '.' || strings.Contains(pageExtensions, " "+strings.ToLower(s[dot+1:])+" "))
}

// isID tells an identifier from a word. "v1" and "2fa" are words.
func isIDSegment(s string) bool {
	digits, hex, letters := 0, 0, 0
	for i := range len(s) {
		switch c := s[i]; {
		case c >= '0' && c <= '9':
			digits++
			hex++
		case c >= 'a' && c <= 'f', c >= 'A' && c <= 'F':
			hex++
			letters++
		case c >= 'g' && c <= 'z', c >= 'G' && c <= 'Z':
			letters++
		case c == '-' || c == '_' || c == '.' || c == ':' || c == '~' || c == '=':
		default:
			return false
		}
	}
	switch {
	case digits == 0:
		return false
	case letters == 0: // numbers, dates
		return true
	case hex == digits+letters && len(s) >= 12 && digits >= 3: // hashes, UUIDs
		return true
	}
	return digits >= 4 && len(s) >= 8 // order-20931, sk_9a8f77x1
}
