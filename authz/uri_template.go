package authz

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
)

// A Template is a path pattern in the syntax of Envoy's URI templates
// (envoy.extensions.path.match.uri_template.v3), such as /users/*/files/**. A
// Template is immutable.
//
//   - "*" matches one non-empty segment.
//   - "**" matches zero or more characters, including slashes.
//   - "{name}" and "{name=*}" match like "*". The name is used only for path
//     rewriting.
//
// As in Envoy, wildcards match only the characters that RFC 3986 allows in a
// path segment. For example, "/*" does not match the unnormalized path /a|b, in
// either an ALLOW or a DENY policy.
type Template struct {
	text string
	// pathPrefixTokens is matched against the start of the path. It consists of
	// literals, which include their slashes, and "*" wildcards. multiSegment
	// reports whether "**" follows it. literalSuffix is the literal that must end the
	// path.
	pathPrefixTokens []string
	multiSegment     bool
	literalSuffix    string
	anySpelling      *Template // set by prepareSpellings
}

const (
	segmentWildcard      = "*"
	multiSegmentWildcard = "**"
	maxTemplateVariables = 5  // same limit as Envoy
	maxVariableNameLen   = 16 // same limit as Envoy
)

// Match reports whether path matches the template. The path must not include a
// query or fragment.
func (t *Template) Match(path string) bool {
	path, ok := strings.CutSuffix(path, t.literalSuffix)
	if !ok {
		return false
	}
	for _, part := range t.pathPrefixTokens {
		if part != segmentWildcard {
			if path, ok = strings.CutPrefix(path, part); !ok {
				return false
			}
			continue
		}
		n := segmentLen(path)
		if n == 0 {
			return false
		}
		path = path[n:]
	}
	if !t.multiSegment {
		return path == ""
	}
	for path != "" {
		if path[0] != '/' && !isSegmentByte(path[0]) {
			return false
		}
		path = path[1:]
	}
	return true
}

// String returns the template as written.
func (t *Template) String() string { return t.text }

// segmentLen returns the length of the path segment at the start of s. The
// segment ends at the first byte that the template wildcard "*" cannot match.
func segmentLen(s string) int {
	for i := range len(s) {
		if !isSegmentByte(s[i]) {
			return i
		}
	}
	return len(s)
}

// segmentPunctuation is what RFC 3986 allows in a segment besides letters and
// digits. The hyphen is first, so that the list can start a character class.
const segmentPunctuation = "-._~%!$&'()*+,;:@="

func isSegmentByte(c byte) bool { return segmentBytes[c] }

var segmentBytes = func() (t [256]bool) {
	for c := range byte(unicode.MaxASCII) {
		isAlphanumeric := unicode.IsLetter(rune(c)) || unicode.IsDigit(rune(c))
		t[c] = isAlphanumeric || strings.IndexByte(segmentPunctuation, c) >= 0
	}
	return t
}()

// ParseTemplate parses a URI path template. It enforces the same restrictions
// as Envoy. A template has at most five variables. A wildcard must be a whole
// segment, except that a literal may end the last segment, as in "/*.html". No
// wildcard may follow "**".
func ParseTemplate(text string) (Template, error) {
	fail := func(format string, args ...any) (Template, error) {
		return Template{}, fmt.Errorf("path template %q: "+format, append([]any{text}, args...)...)
	}
	rest, ok := strings.CutPrefix(text, "/")
	if !ok {
		return fail("must start with /")
	}
	parts := []string{"/"} // literals and wildcards in order
	var names []string
	for rest != "" {
		var segment []string
		var err error
		switch rest[0] {
		case '*':
			segment, rest = consumeWildcard(rest)
		case '{':
			var name string
			if name, segment, rest, err = parseURITemplateVariable(rest); err != nil {
				return fail("%w", err)
			}
			if slices.Contains(names, name) {
				return fail("duplicate variable %q", name)
			}
			if names = append(names, name); len(names) > maxTemplateVariables {
				return fail("has more than %d variables", maxTemplateVariables)
			}
		default:
			if segment, rest, err = consumeLiteral(rest); err != nil {
				return fail("%w", err)
			}
		}
		parts = append(parts, segment...)
		if after, slash := strings.CutPrefix(rest, "/"); slash {
			parts = append(parts, "/")
			rest = after
			continue
		}
		if rest != "" { // a literal that ends the last segment
			if segment, rest, err = consumeLiteral(rest); err != nil {
				return fail("%w", err)
			}
			if rest != "" {
				return fail("only literal text may follow %q", segment[0])
			}
			parts = append(parts, segment...)
		}
	}
	return newTemplate(text, parts)
}

// newTemplate builds a Template from parts, the sequence of literals and
// wildcards that was parsed from the template string text. The parts before a
// "**" wildcard are matched from the start of a path. The parts after it must
// be literals, and become the suffix that the path must end with.
func newTemplate(text string, parts []string) (Template, error) {
	t := Template{text: text}
	parts = mergeAdjacentLiterals(parts)
	if at := slices.Index(parts, multiSegmentWildcard); at >= 0 {
		t.multiSegment = true
		for _, part := range parts[at+1:] {
			if part == segmentWildcard || part == multiSegmentWildcard {
				return Template{}, fmt.Errorf("path template %q: ** must be the last wildcard", text)
			}
			t.literalSuffix += part
		}
		t.pathPrefixTokens = parts[:at]
		return t, nil
	}
	t.pathPrefixTokens = parts
	// Match a literal after the last wildcard as a suffix, as in /*.html.
	// Otherwise the wildcard would consume it.
	if at := slices.Index(parts, segmentWildcard); at >= 0 {
		for i := len(parts) - 1; parts[i] != segmentWildcard; i-- {
			t.literalSuffix = parts[i] + t.literalSuffix
			t.pathPrefixTokens = parts[:i]
		}
	}
	return t, nil
}

func mergeAdjacentLiterals(parts []string) []string {
	joined := parts[:1] // the leading slash
	for _, part := range parts[1:] {
		last := len(joined) - 1
		if part[0] == '*' || joined[last][0] == '*' {
			joined = append(joined, part)
		} else {
			joined[last] += part
		}
	}
	return joined
}

func consumeWildcard(s string) (segment []string, rest string) {
	if rest, ok := strings.CutPrefix(s, multiSegmentWildcard); ok {
		return []string{multiSegmentWildcard}, rest
	}
	return []string{segmentWildcard}, s[1:]
}

func consumeLiteral(s string) (segment []string, rest string, err error) {
	n := segmentLen(s)
	if n == 0 || (n < len(s) && s[n] != '/') {
		return nil, "", fmt.Errorf("%q is not allowed in a literal", s[n:n+1])
	}
	// A "*" here follows a wildcard. Envoy accepts it and treats it as a
	// literal character.
	if s[0] == '*' {
		return nil, "", errors.New("literal text in a path template must not start with *")
	}
	return []string{s[:n]}, s[n:], nil
}

func parseURITemplateVariable(s string) (name string, segment []string, rest string, err error) {
	body, rest, ok := strings.Cut(s[1:], "}")
	if !ok {
		return "", nil, "", errors.New("missing closing }")
	}
	name, form, explicit := strings.Cut(body, "=")
	if !isValidVariableName(name) {
		return "", nil, "", fmt.Errorf("invalid variable name %q: must start with a letter and have at most %d letters, digits or underscores",
			name, maxVariableNameLen)
	}
	if !explicit {
		return name, []string{segmentWildcard}, rest, nil
	}
	if form == "" || strings.HasSuffix(form, "/") {
		return "", nil, "", fmt.Errorf("variable %q: incomplete pattern %q", name, form)
	}
	for form != "" {
		var part []string
		if form[0] == '*' {
			part, form = consumeWildcard(form)
		} else if part, form, err = consumeLiteral(form); err != nil {
			return "", nil, "", err
		}
		segment = append(segment, part...)
		if form != "" {
			if form, ok = strings.CutPrefix(form, "/"); !ok {
				return "", nil, "", fmt.Errorf("variable %q: a wildcard must be a whole segment", name)
			}
			segment = append(segment, "/")
		}
	}
	return name, segment, rest, nil
}

func isValidVariableName(s string) bool {
	for i := range len(s) {
		c := s[i]
		letter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
		if !letter && (i == 0 || (c != '_' && (c < '0' || c > '9'))) {
			return false
		}
	}
	return 1 <= len(s) && len(s) <= maxVariableNameLen
}
