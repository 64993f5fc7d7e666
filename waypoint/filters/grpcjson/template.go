package grpcjson

import (
	"errors"
	"slices"
	"strings"
)

// Segments of a template that stand for any one of a path, and for any number of them.
const (
	anyOne  = "*"
	anyMany = "**"
)

// template is the path of a rule, such as /v1/{name=shelves/*}/books:list.
type template struct {
	segments  []string
	many      int // where anyMany is among them; -1: nowhere
	variables []variable
	verb      string
}

// variable names the field that gets some segments.
type variable struct {
	field    string
	from, to int
}

var errTemplate = errors.New("invalid path template")

func parseTemplate(text string) (template, error) {
	t := template{many: -1}
	rest, ok := strings.CutPrefix(text, "/")
	if !ok {
		return t, errTemplate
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
			return t, errTemplate
		}
		rest = strings.TrimPrefix(rest, "/")
		field, pattern, has := strings.Cut(part, "=")
		if !has {
			pattern = anyOne
		}
		from := len(t.segments)
		t.segments = append(t.segments, strings.Split(pattern, "/")...)
		t.variables = append(t.variables, variable{field, from, len(t.segments)})
	}
	t.many = slices.Index(t.segments, anyMany)
	for i, s := range t.segments {
		if s == "" || strings.ContainsAny(s, "{}") || s == anyMany && i != t.many {
			return t, errTemplate
		}
	}
	return t, nil
}

// place is where the template's segment i begins in a path of so many.
func (t *template) place(i, segments int) int {
	if t.many >= 0 && i > t.many {
		return i + segments - len(t.segments)
	}
	return i
}

func (t *template) matches(path []string) bool {
	if len(path) != len(t.segments) && (t.many < 0 || len(path) < len(t.segments)-1) {
		return false
	}
	for i, s := range t.segments {
		if s != anyOne && s != anyMany && s != path[t.place(i, len(path))] {
			return false
		}
	}
	return true
}

// ranks order templates: of those that match a path, the one that says more about an earlier segment counts.
func (t *template) ranks() []int {
	var out []int
	for _, s := range t.segments {
		out = append(out, slices.Index([]string{anyOne, anyMany}, s))
	}
	if t.many >= 0 {
		out = append(out, 2) // what goes on behind ** comes before what ends there
	}
	return out
}
