package xdsmatch

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A RegexRewrite is a route's regex_rewrite, as policies must take it into account.
type RegexRewrite struct {
	pattern      *regexp.Regexp
	substitution string       // in Go's syntax
	prefixOnly   *prefixRegex // nil if the pattern may do more than replace a prefix
}

// ParseRegexRewrite returns the rewrite with the given pattern and substitution, which have
// RE2's syntax. It returns nil if either is invalid, because no path is rewritten then.
func ParseRegexRewrite(pattern, substitution string) *RegexRewrite {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil
	}
	converted, ok := ConvertSubstitution(substitution, re.NumSubexp())
	if !ok {
		return nil
	}
	return &RegexRewrite{
		pattern: re,
		// A ".." that the route itself spells is intended, and must not count as the client's.
		substitution: strings.ReplaceAll(converted, "/..", "/__"),
		prefixOnly:   parsePrefixRegex(re, substitution),
	}
}

// Rewrite returns the change that r makes to path. r may be nil.
func (r *RegexRewrite) Rewrite(path string) authz.PrefixRewrite {
	if r == nil {
		return authz.PrefixRewrite{}
	}
	if change, ok := r.prefixOnly.rewrite(path); ok {
		return change
	}
	return authz.PrefixRewrite{Climbs: r.climbs(path)}
}

// climbs reports whether r rewrites path to one in which a backend may find a ".." segment.
// It must run the expression, because that can form such a segment from parts of others.
func (r *RegexRewrite) climbs(path string) bool {
	const startOfDot = ".%"
	path, _, _ = strings.Cut(path, "?")
	if !strings.ContainsAny(path, startOfDot) && !strings.ContainsAny(r.substitution, startOfDot) {
		return false
	}
	rewritten := r.pattern.ReplaceAllString(path, r.substitution)
	if rewritten == path {
		return false
	}
	rewritten = "/" + strings.TrimLeft(rewritten, " /")
	if !pathnorm.MayClimb(rewritten) {
		return false
	}
	readings, ok := pathnorm.Readings(rewritten)
	return !ok || slices.ContainsFunc(readings, func(r pathnorm.Reading) bool { return r.Climbs })
}

// ConvertSubstitution converts the RE2 substitution string s, which writes a
// group as \1, to Go's syntax, ${1}. groups is the number of groups in the
// pattern. It returns false if s is malformed or refers to a missing group.
func ConvertSubstitution(s string, groups int) (string, bool) {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '$':
			b.WriteString("$$")
		case s[i] != '\\':
			b.WriteByte(s[i])
		case i+1 < len(s) && s[i+1] == '\\':
			i++
			b.WriteByte('\\')
		case i+1 < len(s) && s[i+1] >= '0' && int(s[i+1]-'0') <= min(groups, 9):
			i++
			b.WriteString("${" + s[i:i+1] + "}")
		default:
			return "", false
		}
	}
	return b.String(), true
}

// A prefixRegex is a regex_rewrite that only replaces the start of a path. istiod
// generates one for an HTTPRoute that removes a prefix. Policies must treat it as a
// prefix rewrite, and can do so without running the expression.
type prefixRegex struct {
	literal     string
	replacement string
	skipsSlash  bool // it also replaces a slash after the literal
	needsSlash  bool // it changes only a path that has that slash
}

var (
	// prefixExpression captures the literal, the separator and the group for the rest of the
	// path in an expression such as ^/app(/|$)(.*).
	prefixExpression = lazyregexp.New(`^\^?((?:[-\w/.~%]|\\[-/.])*?)` +
		`(/\?|\(/\?\)|\(/\)\?|\((?:\?:)?(?:/\|\$|\$\|/)\))?` +
		`(?:(\(/?\.[*+]\)\??)\$?)?$`)
	// prefixSubstitution captures the literal and the group's number in a text such as /v2/\1.
	prefixSubstitution = lazyregexp.New(`^([^\\?]*)(?:\\(\d))?$`)
)

// parsePrefixRegex returns the rewrite of re to substitution, which has RE2's syntax. It
// returns nil if that may do more than replace a literal prefix.
func parsePrefixRegex(re *regexp.Regexp, substitution string) *prefixRegex {
	pattern := re.String()
	from := prefixExpression().FindStringSubmatch(pattern)
	to := prefixSubstitution().FindStringSubmatch(substitution)
	if from == nil || to == nil {
		return nil
	}
	literal, separator, restGroup := from[1], from[2], from[3]
	replacement, reference := to[1], to[2]
	keepsRest := reference == strconv.Itoa(re.NumSubexp())
	if restGroup == "" { // Without an anchor, every occurrence of the literal is replaced.
		keepsRest = reference == "" && strings.HasPrefix(pattern, "^")
	}
	restHasSlash := strings.HasPrefix(restGroup, "(/")
	if !keepsRest || (restHasSlash && separator != "") {
		return nil
	}
	return &prefixRegex{
		literal:     strings.ReplaceAll(literal, `\`, ""),
		replacement: replacement,
		skipsSlash:  separator != "",
		needsSlash:  restHasSlash || strings.Contains(separator, "$"),
	}
}

// rewrite returns the change that r makes to the start of path. It returns false if path does
// not start with the prefix, or if r is nil.
func (r *prefixRegex) rewrite(path string) (authz.PrefixRewrite, bool) {
	if r == nil {
		return authz.PrefixRewrite{}, false
	}
	rest, ok := strings.CutPrefix(path, r.literal)
	if !ok || (r.needsSlash && !strings.HasPrefix(rest, "/")) {
		return authz.PrefixRewrite{}, false
	}
	if r.skipsSlash {
		rest = strings.TrimPrefix(rest, "/")
	}
	return NewPrefixRewrite(strings.TrimSuffix(path, rest), r.replacement, rest), true
}

// NewPrefixRewrite returns the change that a route makes to the path prefix+rest, if it
// is configured to replace prefix with replacement.
func NewPrefixRewrite(prefix, replacement, rest string) authz.PrefixRewrite {
	// A VirtualService cannot rewrite a prefix to "", so people use a space.
	replacement = strings.TrimLeft(replacement, " ")
	startsWithSlash := strings.HasPrefix(replacement, "/") || (replacement == "" && strings.HasPrefix(rest, "/"))
	if !startsWithSlash {
		replacement = "/" + replacement
	}
	return authz.PrefixRewrite{Prefix: prefix, Replacement: replacement}
}
