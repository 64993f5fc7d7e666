package traffic

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// segmentWildcard matches one path segment, as in an AuthorizationPolicy.
const segmentWildcard = "{*}"

// normalizePath returns path without its query, as policies see it in a mesh
// with default normalization. It returns false if a proxy would reject the
// path.
func normalizePath(path string) (string, bool) {
	path, _, ok := pathnorm.Normalize(pathnorm.StripFragment(path), pathnorm.Base)
	path, _, _ = strings.Cut(path, "?")
	return path, ok
}

// replaceIDsWithWildcards replaces each segment of path that looks like an
// identifier, such as a number, UUID, hash or date, with a wildcard.
func replaceIDsWithWildcards(path string) string {
	segments := strings.Split(path, "/")
	changed := false
	for i, s := range segments {
		if isIDSegment(s) || hasEmailAddress(s) {
			segments[i] = segmentWildcard
			changed = true
		}
	}
	if !changed {
		return path
	}
	return strings.Join(segments, "/")
}

// wildcardIDs replaces the path segments that look like IDs with wildcards, so
// that /orders/123 becomes /orders/{*}. The result is used in generated
// policies, where a wildcard allows any value.
//
// The function is therefore more cautious than replaceIDsWithWildcards. It does
// not replace file names such as 123.php. It also leaves single-segment paths
// unchanged, because /{*} would allow every top-level path.
func wildcardIDs(path string) string {
	segments := strings.Split(path, "/")
	for i, s := range segments {
		name, _, _ := strings.Cut(s, ";")
		switch {
		case isSingleSegment(segments):
		case hasEmailAddress(s): // However rare it is, personal data does not belong in a policy.
			segments[i] = wildcardForAddress(s)
		case isIDSegment(name) && !isFileNameSegment(name):
			segments[i] = segmentWildcard + s[len(name):]
		}
	}
	return strings.Join(segments, "/")
}

// wildcardForAddress returns the wildcard for a segment with an email address. If only a
// parameter has one, as in users;email=ann@example.com, the name stays, so that the rule
// allows none of its siblings.
func wildcardForAddress(segment string) string {
	name, parameters, _ := strings.Cut(segment, ";")
	if hasEmailAddress(name) || isIDSegment(name) {
		return wildcardFor(segment)
	}
	return name + ";" + wildcardFor(parameters)
}

// emailPattern matches an email address from the end of its local part. Its group is the
// last label of the domain.
var emailPattern = lazyregexp.New(`(?i)[^/@=;](?:@|%40|%2540)[\pL\d%-]+(?:\.[\pL\d%-]+)*\.([\pL%][\pL\d%-]+)`)

// assetExtensions lists the endings that no domain has, as in logo@2x.png or lodash@4.17.min.js.
const assetExtensions = " js mjs css map json html svg png jpg jpeg gif webp avif ico tgz "

// hasEmailAddress reports whether text, a path or a part of one, contains an email address.
func hasEmailAddress(text string) bool {
	if !strings.ContainsAny(text, "@%") {
		return false
	}
	isAddress := func(match []string) bool {
		return !strings.Contains(assetExtensions, " "+strings.ToLower(match[1])+" ")
	}
	return slices.ContainsFunc(emailPattern().FindAllStringSubmatch(text, -1), isAddress)
}

// isSingleSegment reports whether a path, split at its slashes into segments,
// has only one segment, with or without a trailing slash.
func isSingleSegment(segments []string) bool {
	return len(segments) == 2 || (len(segments) == 3 && segments[2] == "")
}

// scriptAndConfigFileExtensions is a space-separated list of the file
// extensions of scripts, configuration files and backups. A path segment with
// such an extension is treated as a specific file name, not as an ID that a
// wildcard may replace. Vulnerability scanners request hundreds of such files.
const scriptAndConfigFileExtensions = " php php3 php5 phtml asp aspx ashx axd jsp jspx do action cgi pl py rb sh cfm " +
	"bak old orig " +
	"swp save sql db zip tar gz tgz rar 7z env ini conf config cfg log yml yaml pem key "

// isFileNameSegment reports whether the path segment s names a specific file
// and so is never a resource identifier, even if it contains digits.
func isFileNameSegment(s string) bool {
	dot := strings.LastIndexByte(s, '.')
	return dot >= 0 &&
		(s[0] == '.' || strings.Contains(scriptAndConfigFileExtensions, " "+strings.ToLower(s[dot+1:])+" "))
}

// isIDSegment reports whether the path segment s is an identifier and not a
// word. For example, "v1" and "2fa" are words.
func isIDSegment(s string) bool {
	digits, hex, letters := 0, 0, 0
	for i := range len(s) {
		c := s[i]
		switch {
		case c >= '0' && c <= '9':
			digits++
			hex++
		case c >= 'a' && c <= 'f', c >= 'A' && c <= 'F':
			hex++
			letters++
		case c >= 'g' && c <= 'z', c >= 'G' && c <= 'Z':
			letters++
		case c == '-' || c == '_' || c == '.' || c == ':' || c == '~' || c == '=':
			// Identifiers may contain these separators.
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
