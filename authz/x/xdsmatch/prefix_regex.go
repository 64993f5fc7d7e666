package xdsmatch

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// A PrefixRegex is a regex_rewrite that only replaces the start of a path. istiod
// generates one for an HTTPRoute that removes a prefix. Policies must treat it as a
// prefix rewrite, and can do so without running the expression.
type PrefixRegex struct {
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

// ParsePrefixRegex returns the rewrite with the given pattern and substitution, which have
// RE2's syntax. It returns nil if that may do more than replace a literal prefix.
func ParsePrefixRegex(pattern, substitution string) *PrefixRegex {
	from := prefixExpression().FindStringSubmatch(pattern)
	to := prefixSubstitution().FindStringSubmatch(substitution)
	re, err := regexp.Compile(pattern)
	if from == nil || to == nil || err != nil {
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
	return &PrefixRegex{
		literal:     strings.ReplaceAll(literal, `\`, ""),
		replacement: replacement,
		skipsSlash:  separator != "",
		needsSlash:  restHasSlash || strings.Contains(separator, "$"),
	}
}

// Rewrite returns the change that r makes to path. r may be nil.
func (r *PrefixRegex) Rewrite(path string) authz.PrefixRewrite {
	if r == nil {
		return authz.PrefixRewrite{}
	}
	rest, ok := strings.CutPrefix(path, r.literal)
	if !ok || (r.needsSlash && !strings.HasPrefix(rest, "/")) {
		return authz.PrefixRewrite{}
	}
	if r.skipsSlash {
		rest = strings.TrimPrefix(rest, "/")
	}
	return NewPrefixRewrite(strings.TrimSuffix(path, rest), r.replacement, rest)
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
