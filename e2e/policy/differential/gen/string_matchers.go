package gen

import (
	"regexp"
	"regexp/syntax"
	"strings"

	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// validUTF8 removes invalid UTF-8 from s, because a protobuf string cannot hold
// it.
func validUTF8(s string) string { return strings.ToValidUTF8(s, "") }

// randomStringMatcher returns a random string matcher for values of kind k.
func (g Generator) randomStringMatcher(k attributeKind) *matcherv3.StringMatcher {
	m := &matcherv3.StringMatcher{IgnoreCase: g.chanceOneIn(4)}
	switch g.IntN(6) {
	case 0, 1:
		m.MatchPattern = &matcherv3.StringMatcher_Exact{Exact: g.randomWord(k)}
	case 2:
		m.MatchPattern = &matcherv3.StringMatcher_Prefix{Prefix: g.randomNonEmptyWord(k)}
	case 3:
		m.MatchPattern = &matcherv3.StringMatcher_Suffix{Suffix: g.randomNonEmptyWord(k)}
	case 4:
		m.MatchPattern = &matcherv3.StringMatcher_Contains{Contains: g.randomNonEmptyWord(k)}
	default:
		m.IgnoreCase = false // Envoy rejects ignore_case with a regex
		m.MatchPattern = &matcherv3.StringMatcher_SafeRegex{SafeRegex: g.randomRegexMatcher(k)}
	}
	return m
}

// randomRegexMatcher returns a random regular expression matcher. It uses only
// syntax on which RE2 and its descendant, Go's regexp, agree.
func (g Generator) randomRegexMatcher(k attributeKind) *matcherv3.RegexMatcher {
	m := &matcherv3.RegexMatcher{Regex: g.randomRegex(k, 2)}
	if g.chanceOneIn(8) {
		m.Regex = "(?i)" + m.Regex
	}
	if g.chanceOneIn(16) {
		m.EngineType = &matcherv3.RegexMatcher_GoogleRe2{GoogleRe2: &matcherv3.RegexMatcher_GoogleRE2{}}
	}
	return m
}

func (g Generator) randomRegex(k attributeKind, depth int) string {
	var b strings.Builder
	for range 1 + g.IntN(3) {
		n := g.IntN(14)
		switch {
		case n < 4:
			b.WriteString(regexp.QuoteMeta(g.randomWord(k)))
		case n < 7:
			b.WriteString(pickRandom(g, []string{".*", ".+", ".", ".?", "(.+/|)", ".{2,4}"}))
		case n < 9:
			b.WriteString(pickRandom(g, []string{
				"[a-z]+", "[^/]*", "[0-9]+", `\d`, `\w+`, `\s`, `[[:alpha:]]*`, `\.`, "[^a]", `\pL`, `\x{e9}`, "/ns/",
			}))
		case n < 10:
			b.WriteString(pickRandom(g, []string{"^", "$", `\b`}))
		case depth > 0 && n < 12:
			b.WriteString("(" + g.randomRegex(k, depth-1) + "|" + g.randomRegex(k, depth-1) + ")")
		case depth > 0:
			b.WriteString("(?:" + g.randomRegex(k, depth-1) + ")" + pickRandom(g, []string{"?", "*", "+", "{1,2}"}))
		}
	}
	if b.Len() == 0 {
		return ".*"
	}
	return b.String()
}

// sampleRegexMatch returns a string that is likely to match the regular
// expression expr.
func (g Generator) sampleRegexMatch(expr string) string {
	re, err := syntax.Parse(expr, syntax.Perl)
	if err != nil {
		return ""
	}
	var b strings.Builder
	g.writeRegexMatch(&b, re)
	return b.String()
}

func (g Generator) writeRegexMatch(b *strings.Builder, re *syntax.Regexp) {
	repeat := func(lo, hi int) {
		for range lo + g.IntN(hi-lo+1) {
			g.writeRegexMatch(b, re.Sub[0])
		}
	}
	switch re.Op {
	case syntax.OpLiteral:
		b.WriteString(string(re.Rune))
	case syntax.OpCharClass:
		if len(re.Rune) > 1 {
			i := 2 * g.IntN(len(re.Rune)/2)
			b.WriteRune(re.Rune[i] + rune(g.IntN(int(min(re.Rune[i+1]-re.Rune[i], 60))+1)))
		}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		b.WriteString(pickRandom(g, []string{"a", "/", "1", "x", "é"}))
	case syntax.OpStar:
		repeat(0, 2)
	case syntax.OpPlus:
		repeat(1, 2)
	case syntax.OpQuest:
		repeat(0, 1)
	case syntax.OpRepeat:
		repeat(re.Min, max(re.Min, min(re.Max, re.Min+2)))
	case syntax.OpCapture:
		g.writeRegexMatch(b, re.Sub[0])
	case syntax.OpConcat:
		for _, sub := range re.Sub {
			g.writeRegexMatch(b, sub)
		}
	case syntax.OpAlternate:
		g.writeRegexMatch(b, pickRandom(g, re.Sub))
	}
}

// mutateString returns s after zero or more small random edits.
func (g Generator) mutateString(s string) string {
	for !g.chanceOneIn(2) {
		s = g.mutateStringOnce(s)
	}
	return s
}

func (g Generator) mutateStringOnce(s string) string {
	at := 0
	if s != "" {
		at = g.IntN(len(s))
	}
	switch g.IntN(14) {
	case 0:
		return s[:at]
	case 1:
		return s[min(at, 1):]
	case 2:
		if s != "" {
			return s[:len(s)-1]
		}
		return s
	case 3:
		return s + pickRandom(g, []string{"a", "/", ".", ",", " x", "0", ":80", "*"})
	case 4:
		return pickRandom(g, []string{"a", "/", ".", ",", "x "}) + s
	case 5:
		if s == "" {
			return s
		}
		return s[:at] + string([]byte{s[at] ^ 0x20}) + s[at+1:]
	case 6:
		return strings.ToUpper(s)
	case 7:
		return strings.ToLower(s)
	case 8:
		return s[:at] + pickRandom(g, []string{"\xff", "\xc3", "\xe9", "\xc9", "日", "é", "\u2028", "\x80"}) + s[at:]
	case 9:
		return s + "," + s
	case 10:
		return ""
	case 11:
		if g.chanceOneIn(8) {
			return s + strings.Repeat("a", 1000+g.IntN(3000))
		}
		return s + s
	case 12:
		if s == "" {
			return s
		}
		return s[:at] + string([]byte{s[at] + 1}) + s[at+1:]
	}
	return s
}

// sanitizeHeaderValue makes s a valid header value. It removes control
// characters, as well as leading and trailing spaces, which are not part of a
// value.
func sanitizeHeaderValue(s string) string {
	b := make([]byte, 0, len(s))
	for i := range len(s) {
		if c := s[i]; c >= 0x20 && c != 0x7f {
			b = append(b, c)
		}
	}
	return strings.Trim(string(b), " ")
}
