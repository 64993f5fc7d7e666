package grpcjson

import (
	"errors"
	"slices"
	"strings"
)

// These template segments match any single path segment and any number of path
// segments.
const (
	singleSegmentWildcard = "*"
	multiSegmentWildcard  = "**"
)

// A pathTemplate is the path pattern of an HTTP rule, such as
// /v1/{name=shelves/*}/books:list.
type pathTemplate struct {
	segments           []string
	multiWildcardIndex int // index of "**" in segments, or -1
	variables          []pathVariable
	customVerb         string
}

// A pathVariable binds the template segments in the range [startSegment,
// endSegment) to a field of the request message.
type pathVariable struct {
	field                    string
	startSegment, endSegment int
}

var errInvalidTemplate = errors.New("invalid path template")

func parseTemplate(text string) (pathTemplate, error) {
	t := pathTemplate{multiWildcardIndex: -1}
	rest, ok := strings.CutPrefix(text, "/")
	if !ok {
		return t, errInvalidTemplate
	}
	if i := strings.LastIndexByte(rest, ':'); i > strings.LastIndexAny(rest, "/}") {
		t.customVerb = rest[i+1:]
		rest = rest[:i]
	}
	for rest != "" {
		var part string
		if rest[0] != '{' {
			part, rest, _ = strings.Cut(rest, "/")
			t.segments = append(t.segments, part)
			continue
		}
		if part, rest, ok = strings.Cut(rest[1:], "}"); !ok || (rest != "" && rest[0] != '/') {
			return t, errInvalidTemplate
		}
		rest = strings.TrimPrefix(rest, "/")
		field, pattern, has := strings.Cut(part, "=")
		if !has {
			pattern = singleSegmentWildcard
		}
		from := len(t.segments)
		t.segments = append(t.segments, strings.Split(pattern, "/")...)
		t.variables = append(t.variables, pathVariable{field, from, len(t.segments)})
	}
	t.multiWildcardIndex = slices.Index(t.segments, multiSegmentWildcard)
	for i, s := range t.segments {
		if s == "" || strings.ContainsAny(s, "{}") || (s == multiSegmentWildcard && i != t.multiWildcardIndex) {
			return t, errInvalidTemplate
		}
	}
	return t, nil
}

// pathIndex returns the index of the request path segment that matches segment
// i of the template. segments is the number of segments in the request path.
// The index differs from i only after a "**" wildcard. For example, segment 2
// of "/a/**/b" matches segment 3 of "/a/x/y/b".
func (t *pathTemplate) pathIndex(i, segments int) int {
	if t.multiWildcardIndex >= 0 && i > t.multiWildcardIndex {
		return i + segments - len(t.segments)
	}
	return i
}

func (t *pathTemplate) matches(path []string) bool {
	if len(path) != len(t.segments) && (t.multiWildcardIndex < 0 || len(path) < len(t.segments)-1) {
		return false
	}
	for i, s := range t.segments {
		if s != singleSegmentWildcard && s != multiSegmentWildcard && s != path[t.pathIndex(i, len(path))] {
			return false
		}
	}
	return true
}

// sortKey returns the key that orders path templates by precedence. If several
// templates match a path, the first one in this order is used. Templates are
// compared segment by segment, and the more specific segment sorts first.
func (t *pathTemplate) sortKey() []int {
	var out []int
	for _, s := range t.segments {
		out = append(out, slices.Index([]string{singleSegmentWildcard, multiSegmentWildcard}, s))
	}
	if t.multiWildcardIndex >= 0 {
		// A template that continues after "**" sorts before one that ends
		// there.
		out = append(out, 2)
	}
	return out
}
