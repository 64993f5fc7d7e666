package authz

import (
	"cmp"
	"slices"
	"strings"
	"unicode"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// A pathTest is the part of a clause that tests the path. It can ignore the spelling of
// a path, as many backends do: its escapes, its letter case, and a trailing slash, dot or
// space.
type pathTest struct {
	pattern  *Pattern // if nil, template is set
	template *Template
	query    string // follows the path for a clause on the header :path
}

// decidingPartOf returns as much of a query as p can compare, so that a long one is not
// copied for each reading of the path.
func (p *Pattern) decidingPartOf(query string) string {
	// In the form for any spelling, an invalid byte takes three.
	length := min(len(query), 3*len(p.textToMatch)+1)
	switch p.matchOp {
	case opExact, opPrefix:
		return query[:length]
	case opSuffix:
		return query[len(query)-length:]
	}
	return query
}

func (t pathTest) matches(path string) bool {
	if t.pattern == nil {
		return t.template.Match(path)
	}
	return t.pattern.match(path+t.query, possibleMatch)
}

// isPlain reports whether ignoring the spelling changes nothing for a plain path.
func (t pathTest) isPlain() bool {
	if t.pattern == nil {
		return t.template.anySpelling == t.template
	}
	return t.pattern.anySpelling == t.pattern && t.query == ""
}

// matchesAnySpelling reports whether a comparable path passes the test in any case, with or
// without its trailing slashes, dots and spaces.
func (t pathTest) matchesAnySpelling(comparable string) bool {
	for form := range pathnorm.Trimmed(comparable) {
		if t.matchesIgnoringCase(form) {
			return true
		}
	}
	return false
}

func (t pathTest) matchesIgnoringCase(comparable string) bool {
	if t.pattern == nil {
		return t.template.forAnySpelling().matchIgnoringCase(comparable, nil)
	}
	p := t.pattern.forAnySpelling()
	if p.matchOp == opRegex && p.regex.globs != nil {
		return p.match(lowerASCII(comparable+t.query), possibleMatch)
	}
	if p.matchOp >= opRegex {
		return p.match(comparable+t.query, possibleMatch)
	}
	return p.matchIgnoringCase(comparable + t.query)
}

// respell returns a comparable path that passes matchesIgnoringCase as the clause spells it.
func (t pathTest) respell(form string) string {
	if t.pattern == nil {
		return t.template.respell(form)
	}
	text, _, _ := strings.Cut(t.pattern.textToMatch, "?")
	rest := len(form) - len(t.pattern.forAnySpelling().textToMatch)
	switch op := t.pattern.matchOp; {
	case op == opExact, op == opPrefix && rest < 0:
		return text
	case op == opPrefix:
		return text + escapePath(form[len(form)-rest:])
	case op == opSuffix && t.query == "":
		return escapePath(form[:rest]) + text
	}
	return escapePath(lowerASCII(form))
}

// escapePath escapes the bytes of a comparable path that a segment cannot have.
func escapePath(path string) string {
	var b []byte
	copied := 0
	for i := range len(path) {
		if c := path[i]; c != '/' && !isSegmentByte(c) {
			const hex = "0123456789ABCDEF"
			if b == nil {
				b = make([]byte, 0, len(path)+2*(len(path)-i))
			}
			b = append(b, path[copied:i]...)
			b = append(b, '%', hex[c>>4], hex[c&15])
			copied = i + 1
		}
	}
	if b == nil {
		return path
	}
	return string(append(b, path[copied:]...))
}

// prepareSpellings prepares the clauses in c that can restrict access by path, if c is
// evaluated in mode m. Those that grant access rarely need to ignore a spelling, and are
// prepared then.
func (s *PolicySet) prepareSpellings(c Clause, m ambiguousInputMode) {
	switch c := c.(type) {
	case And:
		for _, part := range c {
			s.prepareSpellings(part, m)
		}
	case Or:
		for _, part := range c {
			s.prepareSpellings(part, m)
		}
	case *Not:
		s.prepareSpellings(c.Clause, m.opposite())
	case *Path:
		s.preparePattern(&c.Pattern, m)
	case *URITemplate:
		c.Template.anySpelling = nil // it may be from another set
		if m == possibleMatch {
			s.restrictsByPath = true
			c.Template.anySpelling = c.Template.forAnySpelling()
			s.hasOtherSpellings = s.hasOtherSpellings || c.Template.anySpelling != &c.Template
		} else {
			s.grantsByPath = true
		}
	case *Header:
		if c.Invert {
			m = m.opposite()
		}
		if c.Name == ":path" {
			s.preparePattern(&c.Pattern, m)
		}
		s.restrictsByHost = s.restrictsByHost || (c.isHost && m == possibleMatch)
	}
}

func (s *PolicySet) preparePattern(p *Pattern, m ambiguousInputMode) {
	p.anySpelling = nil // it may be from another set
	if m == possibleMatch {
		s.restrictsByPath = true
		p.anySpelling = p.forAnySpelling()
		s.hasOtherSpellings = s.hasOtherSpellings || p.anySpelling != p
	} else {
		s.grantsByPath = true
	}
}

// forAnySpelling returns the form of p for comparable paths, which may be p itself.
// Its text is in lowercase, or it is an expression that ignores case.
func (p *Pattern) forAnySpelling() *Pattern {
	if p.anySpelling != nil {
		return p.anySpelling
	}
	switch p.matchOp {
	case opRegex:
		return cmp.Or(p.expressionForAnySpelling(), p)
	case opAddressInRanges:
		return p
	}
	path, query, hasQuery := strings.Cut(p.textToMatch, "?")
	text := comparableLiteral(path, p.matchOp == opExact || p.matchOp == opSuffix)
	if hasQuery {
		text += "?" + lowerASCII(query)
	}
	if text == p.textToMatch {
		return p
	}
	return &Pattern{matchOp: p.matchOp, textToMatch: text, ignoreCase: p.ignoreCase}
}

// expressionForAnySpelling is like forAnySpelling for a regular expression. It returns nil
// if p needs no change.
func (p *Pattern) expressionForAnySpelling() *Pattern {
	if !strings.ContainsFunc(p.textToMatch, unicode.IsLetter) {
		return nil
	}
	if p.regex.globs == nil {
		// Compiling is slow, and a clause that grants access does it for a request.
		folded := p.regex.ignoringCase.Load()
		if folded == nil {
			folded = p.caseInsensitive()
			p.regex.ignoringCase.Store(folded)
		}
		return folded
	}
	// Globs stay globs, which are many times as fast as an expression that ignores case.
	globs := slices.Clone(p.regex.globs)
	isChanged := false
	for i := range globs {
		globs[i].literals = slices.Clone(globs[i].literals)
		for j, literal := range globs[i].literals {
			globs[i].literals[j] = lowerASCII(literal)
			isChanged = isChanged || globs[i].literals[j] != literal
		}
	}
	if !isChanged {
		return nil
	}
	return &Pattern{matchOp: opRegex, textToMatch: p.textToMatch, regex: &compiledRegex{globs: globs}}
}

// forAnySpelling is like [Pattern.forAnySpelling].
func (t *Template) forAnySpelling() *Template {
	if t.anySpelling != nil {
		return t.anySpelling
	}
	if comparableLiteral(t.text, true) == t.text {
		return t
	}
	out := &Template{
		text:          t.text,
		multiSegment:  t.multiSegment,
		literalSuffix: comparableLiteral(t.literalSuffix, true),
	}
	isLiteral := len(t.pathPrefixTokens) == 1 && !t.multiSegment
	for _, token := range t.pathPrefixTokens {
		out.pathPrefixTokens = append(out.pathPrefixTokens, comparableLiteral(token, isLiteral))
	}
	if out.literalSuffix == t.literalSuffix && slices.Equal(out.pathPrefixTokens, t.pathPrefixTokens) {
		return t
	}
	return out
}

// comparableLiteral returns a part of a pattern in the form of a comparable path, in
// lowercase. A part that ends the path loses the slash after its last name, so that a
// rule for /admin/ covers /admin. A prefix keeps it: /users/* must not cover /users.
func comparableLiteral(text string, endsPath bool) string {
	if endsPath && len(text) > 1 {
		text = strings.TrimSuffix(text, "/")
	}
	return lowerASCII(pathnorm.Comparable(text))
}

// matchIgnoringCase is like [Template.Match] for the result of forAnySpelling and a
// comparable path, in which a wildcard can match any character. If onWildcard is not
// nil, it gets the text that each wildcard matches.
func (t *Template) matchIgnoringCase(path string, onWildcard func(string)) bool {
	end := len(path) - len(t.literalSuffix)
	if end < 0 || !equalFoldASCII(path[end:], t.literalSuffix) {
		return false
	}
	path = path[:end]
	for _, token := range t.pathPrefixTokens {
		if token != segmentWildcard {
			if len(path) < len(token) || !equalFoldASCII(path[:len(token)], token) {
				return false
			}
			path = path[len(token):]
			continue
		}
		segment, _, _ := strings.Cut(path, "/")
		if segment == "" {
			return false
		}
		if onWildcard != nil {
			onWildcard(segment)
		}
		path = path[len(segment):]
	}
	if t.multiSegment && onWildcard != nil {
		onWildcard(path)
	}
	return t.multiSegment || path == ""
}

// respell is like [pathTest.respell].
func (t *Template) respell(form string) string {
	var wildcards []string
	t.forAnySpelling().matchIgnoringCase(form, func(text string) { wildcards = append(wildcards, escapePath(text)) })
	var b strings.Builder
	for _, token := range t.pathPrefixTokens {
		if token == segmentWildcard {
			token = wildcards[0]
			wildcards = wildcards[1:]
		}
		b.WriteString(token)
	}
	return b.String() + strings.Join(wildcards, "") + t.literalSuffix
}
