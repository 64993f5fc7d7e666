package authz

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// The readings of a path beyond the limits are not listed. One unknown reading stands for
// all of them, and the tests in this file decide by its outline.

// A pathOutline is a [pathnorm.Outline] that is prepared for tests that ignore spelling.
type pathOutline struct {
	pathnorm.Outline
	// start is the text with which every spelling starts, in lowercase.
	start string
}

// outline returns what is known about all readings of s.
func (s readingSource) outline() pathOutline {
	if s.rewrite.Climbs || s.splitsSegment() {
		return pathOutline{}
	}
	rest, hasPrefix := strings.CutPrefix(s.sent, s.rewrite.Prefix)
	isRewritten := hasPrefix && s.rewrite != (PrefixRewrite{})
	if isRewritten && pathnorm.MayClimb(s.rewrite.Replacement+rest) {
		return pathOutline{}
	}
	o := pathnorm.OutlineOf(s.sent)
	return pathOutline{Outline: o, start: lowerASCII(strings.TrimRight(o.Beginning, "/."))}
}

// matchesAllOf reports whether t, which matches a path as it was sent, matches each reading
// in its outline o.
func (t pathTest) matchesAllOf(o *pathOutline) bool {
	return t.hasOpenEnd() && o.Beginning != "" && t.matchesWithoutQuery(o.Beginning)
}

func (t pathTest) matchesWithoutQuery(path string) bool {
	t.query = ""
	return t.matches(path)
}

// hasOpenEnd reports whether t still matches a path if more segments are appended.
func (t pathTest) hasOpenEnd() bool {
	switch {
	case t.pattern == nil:
		return t.template.multiSegment && t.template.literalSuffix == ""
	case t.isExpression(): // such as ".+", which istiod generates for "*"
		globs := t.pattern.regex.globs
		return globs != nil && !slices.ContainsFunc(globs, glob.hasFixedEnd)
	}
	return t.pattern.matchOp == opPrefix
}

func (g glob) hasFixedEnd() bool {
	last := len(g.minBytesPerWildcard)
	return last == 0 || g.literals[last] != ""
}

// mayMatchAnyOf reports whether t can match a reading in o, in any spelling.
func (t pathTest) mayMatchAnyOf(o *pathOutline) bool {
	if t.pattern == nil {
		template := t.template.forAnySpelling()
		return template.mayStartWith(o.start) && o.mayContainLiteralsOf(template)
	}
	text := t.pattern.forAnySpelling().textToMatch
	path, _, _ := strings.Cut(text, "?")
	switch t.pattern.matchOp {
	case opExact:
		return strings.HasPrefix(text, o.start) && o.MayContain(path)
	case opPrefix:
		return startAlike(text, o.start) && o.MayContain(path)
	case opSuffix:
		return t.query != "" || o.MayContain(text)
	case opRegex:
		return startAlike(lowerASCII(t.pattern.regex.asciiPrefix()), o.start)
	}
	return true
}

// mayContainLiteralsOf reports whether a reading in o can have each literal of t, a result
// of forAnySpelling.
func (o *pathOutline) mayContainLiteralsOf(t *Template) bool {
	for _, token := range t.pathPrefixTokens {
		if token != segmentWildcard && !o.MayContain(token) {
			return false
		}
	}
	return o.MayContain(t.literalSuffix)
}

// mayStartWith reports whether t, a result of forAnySpelling, matches any path with that start.
func (t *Template) mayStartWith(start string) bool {
	for _, token := range t.pathPrefixTokens {
		length := len(token)
		if token == segmentWildcard {
			length = strings.IndexByte(start, '/')
		} else if !startAlike(token, start) {
			return false
		}
		if length < 0 || length >= len(start) {
			return true
		}
		start = start[length:]
	}
	return t.multiSegment || strings.HasPrefix(t.literalSuffix, start)
}

// startAlike reports whether one of a and b is a prefix of the other.
func startAlike(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }
