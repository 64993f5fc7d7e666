// Package pathnorm normalizes request paths as Envoy's HTTP connection manager
// does, so that policies, routes and the backend all see the same path. The
// proxy and the offline policy tools both use it.
//
// The steps and their order are the same as in Envoy 1.40. Escaped slashes are
// decoded first. Then the path is normalized according to RFC 3986
// (normalize_path). Slashes are merged last (merge_slashes), so that a slash
// produced by decoding is merged too. A dot segment with parameters, such as
// "/..;x/", is treated as a plain dot segment, because some backends interpret
// it that way. Istio's mesh-wide pathNormalization setting selects the steps:
// NONE, BASE (the default), MERGE_SLASHES or DECODE_AND_MERGE_SLASHES.
//
// BASE leaves //admin, /%2fadmin, /%5cadmin and /;/admin unchanged, so a policy
// on /admin does not match them. This is how Envoy behaves and how Istio
// documents it. [Readings] lists the paths that a backend may take them for.
package pathnorm

import "strings"

// Options select the normalization steps to apply.
type Options struct {
	// Normalize resolves dot segments, replaces "\" with "/", decodes
	// unreserved characters and encodes unsafe ones.
	Normalize bool
	// MergeSlashes replaces consecutive slashes with a single slash.
	MergeSlashes bool
	// UnescapeSlashes decodes %2F and %5C, in either case, to "/" and "\"
	// before the other steps. The caller decides whether to forward, redirect
	// or reject a request whose path was changed by this step.
	UnescapeSlashes bool
}

// These are the options for Istio's normalization modes
// (MeshConfig.pathNormalization).
var (
	None                  = Options{}
	Base                  = Options{Normalize: true}
	MergeSlashes          = Options{Normalize: true, MergeSlashes: true}
	DecodeAndMergeSlashes = Options{Normalize: true, MergeSlashes: true, UnescapeSlashes: true}
)

// Normalize normalizes target, a path with an optional query. The result
// unescaped reports whether an escaped slash was decoded. The result ok is
// false if the path cannot be normalized because it contains a NUL, escaped or
// not. The request must then be rejected with status 400.
//
// The query is not modified. If the path needs no change, target is returned
// without an allocation. The targets "*" (OPTIONS) and "" (CONNECT) are
// returned unchanged.
func Normalize(target string, o Options) (result string, unescaped, ok bool) {
	if target == "" || target == "*" {
		return target, false, true
	}
	path, query := target, ""
	if i := strings.IndexByte(target, '?'); i >= 0 {
		path = target[:i]
		query = target[i:]
	}
	if path == "" {
		return target, false, true
	}
	changed := false
	if o.UnescapeSlashes && strings.IndexByte(path, '%') >= 0 {
		if p := decodeOnly(path, `/\`); p != path {
			path = p
			changed = true
			unescaped = true
		}
	}
	if o.Normalize && strings.Contains(path, ".;") {
		if p := stripDotSegmentParameters(path); p != path {
			path = p
			changed = true
		}
	}
	if o.Normalize && !isCanonical(path) {
		p, valid := canonicalize(path, false)
		if !valid {
			return target, unescaped, false
		}
		path = p
		changed = true
	}
	if o.MergeSlashes && strings.Contains(path, "//") {
		path = mergeSlashes(path)
		changed = true
	}
	if !changed {
		return target, false, true
	}
	return path + query, unescaped, true
}

// StripFragment returns target without the first "#" and everything after it,
// whether the "#" is in the path or in the query.
func StripFragment(target string) string {
	if i := strings.IndexByte(target, '#'); i >= 0 {
		return target[:i]
	}
	return target
}

// stripDotSegmentParameters removes ";" parameters from the path segments "."
// and "..", so that "/..;x/" becomes "/../". It does not treat "%2e" as a dot
// or "\" as a separator. A later normalization step handles those.
func stripDotSegmentParameters(path string) string {
	var b strings.Builder
	for segment := range strings.SplitSeq(path, "/") {
		name, _, ok := strings.Cut(segment, ";")
		if ok && (name == "." || name == "..") {
			segment = name
		}
		b.WriteString(segment)
		b.WriteByte('/')
	}
	joined := b.String()
	return joined[:len(joined)-1]
}

// StripParameters removes the parameters from each segment of path, which must
// not include a query. For example, "/a;v=1/b;w" becomes "/a/b". An escaped ";"
// does not start a parameter. With ignore_path_parameters_in_path_matching,
// policies and routes see this form of the path, as in Envoy since 1.39.1.
//
// StripParameters allocates only if a segment other than the last has
// parameters.
func StripParameters(path string) string {
	first := strings.IndexByte(path, ';')
	if first < 0 {
		return path
	}
	if strings.IndexByte(path[first:], '/') < 0 {
		return path[:first]
	}
	out := make([]byte, 0, len(path))
	for path != "" {
		end := strings.IndexByte(path, ';')
		if end < 0 {
			end = len(path)
		}
		out = append(out, path[:end]...)
		path = path[end:]
		next := strings.IndexByte(path, '/')
		if next < 0 {
			break
		}
		path = path[next:]
	}
	return string(out)
}

// mergeSlashes replaces consecutive slashes in path with a single slash. A path
// that consists only of slashes becomes "//", because Envoy preserves the
// leading and the trailing slash separately.
func mergeSlashes(path string) string {
	if strings.Trim(path, "/") == "" {
		return "//"
	}
	var b strings.Builder
	b.Grow(len(path))
	for {
		before, after, found := strings.Cut(path, "//")
		b.WriteString(before)
		if !found {
			return b.String()
		}
		b.WriteByte('/')
		path = strings.TrimLeft(after, "/")
	}
}
