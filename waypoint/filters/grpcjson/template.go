package grpcjson

import (
	"errors"
	"slices"
	"strings"
)

// Segments of a template that stand for any one of a path, and for any number of them.
const (
	wildcardSegment  = "*"
	wildcardSegments = "**"
)

// template is the path of a rule, such as /v1/{name=shelves/*}/books:list.
type pathTemplate struct {
	segments           []string
	multiWildcardIndex int // where anyMany is among them; -1: nowhere
	variables          []pathVariable
	verb               string
}

// variable names the field that gets some segments.
type pathVariable struct {
	field    string
	from, to int
}

var errInvalidTemplate = errors.New("invalid path template")

func parseTemplate(text string) (pathTemplate, error) {
	t := pathTemplate{multiWildcardIndex: -1}
	rest, ok := strings.CutPrefix(text, "/")
	if !ok {
		return t, errInvalidTemplate
	}
	if i := strings.LastIndexByte(rest, ':'); i > strings.LastIndexAny(rest, "/}") {
		rest, t.verb = rest[:i], rest[i+1:]
	}
	for rest != "" {
		var part string
		if rest[0] != '{' {
			part, rest, _ = strings.Cut(rest, "/")
			t.segments = append(t.segments, part)
			continue
		}
		if part, rest, ok = strings.Cut(rest[1:], "}"); !ok || rest != "" && rest[0] != '/' {
			return t, errInvalidTemplate
		}
		rest = strings.TrimPrefix(rest, "/")
		field, pattern, has := strings.Cut(part, "=")
		if !has {
			pattern = wildcardSegment
		}
		from := len(t.segments)
		t.segments = append(t.segments, strings.Split(pattern, "/")...)
		t.variables = append(t.variables, pathVariable{field, from, len(t.segments)})
	}
	t.multiWildcardIndex = slices.Index(t.segments, wildcardSegments)
	for i, s := range t.segments {
		if s == "" || strings.ContainsAny(s, "{}") || s == wildcardSegments && i != t.multiWildcardIndex {
			return t, errInvalidTemplate
		}
	}
	return t, nil
}

// place is where the template's segment i begins in a path of so many.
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
		if s != wildcardSegment && s != wildcardSegments && s != path[t.pathIndex(i, len(path))] {
			return false
		}
	}
	return true
}

// ranks order templates: of those that match a path, the one that says more about an earlier segment counts.
func (t *pathTemplate) sortKey() []int {
	var out []int
	for _, s := range t.segments {
		out = append(out, slices.Index([]string{wildcardSegment, wildcardSegments}, s))
	}
	if t.multiWildcardIndex >= 0 {
		out = append(out, 2) // what goes on behind ** comes before what ends there
	}
	return out
}
