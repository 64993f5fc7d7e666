package authz

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// A wildcard must not grant access by matching text that a backend discards, or reads as
// several segments. A rule that spells such text is meant for it, though. The methods in
// this file tell the two apart, for a test that matches the path as it was sent.

// spellsSeparators reports whether t still matches reading if flatten changes both as a
// backend does. sent is the path as it was sent.
func (t pathTest) spellsSeparators(sent, reading string, flatten func(string) string) bool {
	if t.pattern == nil {
		return t.template.matchesFlattened(reading, flatten)
	}
	flat := *t.pattern
	if flat.matchOp >= opRegex { // its syntax cannot be flattened
		return namesSeparatorsOf(flat.textToMatch, sent, flatten)
	}
	path, query, hasQuery := strings.Cut(flat.textToMatch, "?")
	flat.textToMatch = flatten(path)
	if flat.textToMatch == path {
		return false
	}
	if flat.matchOp == opExact || flat.matchOp == opPrefix {
		return true
	}
	if hasQuery {
		flat.textToMatch += "?" + query
	}
	return flat.Match(flatten(reading) + t.query)
}

// matchesFlattened is like [pathTest.spellsSeparators] for a template.
func (t *Template) matchesFlattened(reading string, flatten func(string) string) bool {
	if text := flatten(t.text); text != t.text {
		flat, err := ParseTemplate(text)
		if err != nil {
			return false
		}
		t = &flat
		reading = flatten(reading)
	}
	// Istio defines {**} as zero or more segments, but it matches zero only between two
	// slashes, which a reading has merged. RabbitMQ's /queues/%2F/orders is an example.
	before, hasSuffix := strings.CutSuffix(reading, t.literalSuffix)
	if hasSuffix && t.multiSegment && strings.HasPrefix(t.literalSuffix, "/") {
		return t.Match(before + "/" + t.literalSuffix)
	}
	return t.Match(reading)
}

// namesSeparatorsOf reports whether a regular expression has a semicolon if path has
// one, and an escaped slash if path has one that flatten decodes.
func namesSeparatorsOf(expr, path string, flatten func(string) string) bool {
	if strings.Contains(path, ";") && !strings.Contains(expr, ";") {
		return false
	}
	decodesSlash := pathnorm.HasEscapedSlash(path) && flatten("%2F") == "/"
	return !decodesSlash || strings.Contains(expr, "%2")
}

// spellsByteAt reports whether the result of t does not depend on a wildcard for one
// segment that matches the byte of the path at the given offset.
func (t pathTest) spellsByteAt(offset int) bool {
	if t.pattern == nil {
		return len(t.template.pathPrefixTokens[0]) > offset
	}
	return t.pattern.matchOp != opRegex || len(t.pattern.regex.asciiPrefix()) > offset
}

func (t pathTest) isExpression() bool { return t.pattern != nil && t.pattern.matchOp == opRegex }
