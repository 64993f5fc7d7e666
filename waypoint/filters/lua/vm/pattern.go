package vm

import "strings"

// A patternMatcher matches a Lua pattern against a string (Lua 5.1 manual,
// section 5.4.1, plus %f and %g). Backtracking counts against the script's
// time limit, so a pattern that takes exponential time aborts the script.
type patternMatcher struct {
	thread         *Thread
	text, pattern  string
	recursionDepth int
	captureCount   int // how many captures have been opened
	captures       [maxCaptures]captureSpan
}

// These limits are the same as in LuaJIT. Exceeding them raises an error that
// scripts can catch.
const (
	maxCaptures   = 32
	maxMatchDepth = 200
)

// A captureSpan is the range of the subject string that a capture covers.
type captureSpan struct{ from, to int }

// These are special values for the end position of a [captureSpan]. They mark a
// capture that is still open and a position capture, "()".
const (
	captureUnfinished = -1
	capturePosition   = -2 // "()"
)

// noMatch is returned instead of the end position of a match if the pattern
// does not match.
const noMatch = -1

// matchAt matches the whole pattern at position s of the subject. It returns
// the end of the match, or noMatch.
func (p *patternMatcher) matchAt(s int) int {
	p.captureCount = 0
	p.recursionDepth = 0
	return p.match(s, 0)
}

// match matches p.pattern[i:] against p.text[s:]. It returns the end of the
// match, or noMatch.
func (p *patternMatcher) match(s, i int) int {
	p.recursionDepth++
	if p.recursionDepth > maxMatchDepth {
		p.thread.Errorf("pattern too complex")
	}
	s = p.matchItems(s, i)
	p.recursionDepth--
	return s
}

func (p *patternMatcher) matchItems(s, i int) int {
	for s != noMatch && i < len(p.pattern) {
		p.thread.CheckTime()
		rest := p.pattern[i:]
		switch {
		case strings.HasPrefix(rest, "()"):
			return p.openCapture(s, i+2, capturePosition)
		case rest[0] == '(':
			return p.openCapture(s, i+1, captureUnfinished)
		case rest[0] == ')':
			return p.closeCapture(s, i+1)
		case rest == "$":
			if s < len(p.text) {
				return noMatch
			}
			return s
		case len(rest) > 1 && rest[0] == '%' && (rest[1] == 'b' || rest[1] == 'f' || isDigit(rest[1])):
			s, i = p.matchSpecialEscape(s, i)
			continue
		}
		next := p.charClassEndIndex(i)
		class, repeat := p.pattern[i:next], byte(0)
		if next < len(p.pattern) {
			repeat = p.pattern[next]
		}
		matches := p.matchesClassAt(s, class)
		switch {
		case repeat == '*', repeat == '+' && matches:
			return p.matchGreedy(s, class, next+1, repeat == '+')
		case repeat == '-':
			return p.matchLazy(s, class, next+1)
		case repeat == '?':
			if matches {
				if end := p.match(s+1, next+1); end != noMatch {
					return end
				}
			}
			i = next + 1
		case matches:
			s++
			i = next
		default:
			return noMatch
		}
	}
	return s
}

// matchGreedy matches the longest possible repetition of class at position s,
// followed by p.pattern[i:].
func (p *patternMatcher) matchGreedy(s int, class string, i int, atLeastOne bool) int {
	end := s
	for p.matchesClassAt(end, class) {
		p.thread.CheckTime()
		end++
	}
	if atLeastOne {
		s++
	}
	for ; end >= s; end-- {
		if all := p.match(end, i); all != noMatch {
			return all
		}
	}
	return noMatch
}

// matchLazy implements the "-" quantifier of Lua patterns. Starting at text
// position s, it consumes as few characters of the given class as needed for
// the rest of the pattern, p.pattern[i:], to match. It returns the position
// where the whole match ends, or noMatch.
func (p *patternMatcher) matchLazy(s int, class string, i int) int {
	for ; ; s++ {
		p.thread.CheckTime()
		if all := p.match(s, i); all != noMatch || !p.matchesClassAt(s, class) {
			return all
		}
	}
}

func (p *patternMatcher) openCapture(s, i, kind int) int {
	if p.captureCount == maxCaptures {
		p.thread.Errorf("too many captures")
	}
	p.captures[p.captureCount] = captureSpan{s, kind}
	p.captureCount++
	end := p.match(s, i)
	if end == noMatch {
		p.captureCount--
	}
	return end
}

func (p *patternMatcher) closeCapture(s, i int) int {
	for k := p.captureCount - 1; k >= 0; k-- {
		if c := &p.captures[k]; c.to == captureUnfinished {
			c.to = s
			end := p.match(s, i)
			if end == noMatch {
				c.to = captureUnfinished
			}
			return end
		}
	}
	p.thread.Errorf("invalid pattern capture")
	return noMatch
}

// matchSpecialEscape matches a balanced match (%b), a frontier (%f) or a back
// reference such as %1. The item starts at index i of the pattern and is
// matched at index s of the input string. It returns the positions at which
// matching continues in the input and in the pattern.
func (p *patternMatcher) matchSpecialEscape(s, i int) (end, next int) {
	switch rest := p.pattern[i+2:]; p.pattern[i+1] {
	case 'b':
		if len(rest) < 2 {
			p.thread.Errorf("unbalanced pattern")
		}
		return p.matchBalanced(s, rest[0], rest[1]), i + 4
	case 'f':
		if !strings.HasPrefix(rest, "[") {
			p.thread.Errorf("missing '[' after '%%f' in pattern")
		}
		next = p.charClassEndIndex(i + 2)
		if set := p.pattern[i+2 : next]; inBracketSet(p.byteAt(s-1), set) || !inBracketSet(p.byteAt(s), set) {
			return noMatch, next
		}
		return s, next
	}
	k := int(p.pattern[i+1]) - '1'
	if k < 0 || k >= p.captureCount || p.captures[k].to < 0 {
		p.thread.Errorf("invalid capture index")
	}
	again := p.text[p.captures[k].from:p.captures[k].to]
	if !strings.HasPrefix(p.text[s:], again) {
		return noMatch, i + 2
	}
	return s + len(again), i + 2
}

// byteAt returns the byte at position s of the subject, or 0 if s is out of
// range.
func (p *patternMatcher) byteAt(s int) byte {
	if s < 0 || s >= len(p.text) {
		return 0
	}
	return p.text[s]
}

func (p *patternMatcher) matchBalanced(s int, opens, closes byte) int {
	if s >= len(p.text) || p.text[s] != opens {
		return noMatch
	}
	for depth, end := 1, s+1; end < len(p.text); end++ {
		switch p.text[end] {
		case closes:
			depth--
			if depth == 0 {
				return end + 1
			}
		case opens:
			depth++
		}
	}
	return noMatch
}

// charClassEndIndex returns the index just after the character class that
// starts at index i of the pattern. A class is a single character, an escape
// such as %d, or a set in brackets.
func (p *patternMatcher) charClassEndIndex(i int) int {
	switch p.pattern[i] {
	case '%':
		if i+1 == len(p.pattern) {
			p.thread.Errorf("malformed pattern (ends with '%%')")
		}
		return i + 2
	case '[':
		i++
		if i < len(p.pattern) && p.pattern[i] == '^' {
			i++
		}
		for first := i; i < len(p.pattern); i++ {
			if p.pattern[i] == ']' && i > first {
				return i + 1
			}
			if p.pattern[i] == '%' {
				i++
			}
		}
		p.thread.Errorf("malformed pattern (missing ']')")
	}
	return i + 1
}

// matchesClassAt reports whether the character at position s of the subject
// belongs to class.
func (p *patternMatcher) matchesClassAt(s int, class string) bool {
	if s >= len(p.text) {
		return false
	}
	switch c := p.text[s]; class[0] {
	case '.':
		return true
	case '%':
		return inCharClass(c, class[1])
	case '[':
		return inBracketSet(c, class)
	default:
		return c == class[0]
	}
}

// inBracketSet reports whether the character c matches a Lua pattern set such
// as "[a-z]". The string set includes the brackets.
func inBracketSet(c byte, set string) bool {
	set, negated := strings.CutPrefix(set[1:len(set)-1], "^")
	for set != "" {
		found, n := set[0] == c, 1
		if set[0] == '%' && len(set) > 1 {
			found = inCharClass(c, set[1])
			n = 2
		} else if len(set) > 2 && set[1] == '-' {
			found = set[0] <= c && c <= set[2]
			n = 3
		}
		if found {
			return !negated
		}
		set = set[n:]
	}
	return negated
}

// inCharClass reports whether the character c belongs to a Lua pattern class
// such as %d. class is the letter after the percent sign. An uppercase letter
// negates the class.
func inCharClass(c, class byte) bool {
	visible := c > ' ' && c < 0x7f
	var found bool
	switch toLowerASCII(class) {
	case 'a':
		found = isLetter(c)
	case 'c':
		found = c < ' ' || c == 0x7f
	case 'd':
		found = isDigit(c)
	case 'g':
		found = visible
	case 'l':
		found = c != toUpperASCII(c)
	case 'p':
		found = visible && !isLetter(c) && !isDigit(c)
	case 's':
		found = isSpace(c)
	case 'u':
		found = c != toLowerASCII(c)
	case 'w':
		found = isLetter(c) || isDigit(c)
	case 'x':
		found = isHex(c)
	case 'z':
		found = c == 0
	default:
		return c == class
	}
	return found == (class == toLowerASCII(class))
}

// capture returns the value of the parenthesized capture with the zero-based
// index k, after a Lua pattern has matched. If the pattern has no captures,
// index 0 yields the whole match, which is p.text[s:end].
func (p *patternMatcher) capture(k, s, end int) Value {
	switch {
	case k == 0 && p.captureCount == 0:
		return p.thread.String(p.text[s:end])
	case k >= p.captureCount:
		p.thread.Errorf("invalid capture index")
	case p.captures[k].to == captureUnfinished:
		p.thread.Errorf("unfinished capture")
	case p.captures[k].to == capturePosition:
		return Int(p.captures[k].from + 1)
	}
	return p.thread.String(p.text[p.captures[k].from:p.captures[k].to])
}

// pushCaptures pushes the first n captures of the match from s to end, and
// returns n.
func (p *patternMatcher) pushCaptures(n, s, end int) int {
	for k := range n {
		p.thread.Push(p.capture(k, s, end))
	}
	return n
}

// search finds the first match at or after position s, or only at s if anchored
// is true. end is noMatch if there is no match.
func (p *patternMatcher) search(s int, anchored bool) (from, end int) {
	literal := p.requiredFirstByte()
	for ; s <= len(p.text); s++ {
		if literal >= 0 && !anchored {
			skip := strings.IndexByte(p.text[s:], byte(literal))
			if skip < 0 {
				break
			}
			s += skip
		}
		if end = p.matchAt(s); end != noMatch || anchored {
			return s, end
		}
	}
	return 0, noMatch
}

// requiredFirstByte returns the byte with which every match of the pattern must
// start, or -1 if there is no such byte.
func (p *patternMatcher) requiredFirstByte() int {
	if p.pattern == "" || strings.IndexByte(patternSpecialChars+")", p.pattern[0]) >= 0 ||
		(len(p.pattern) > 1 && strings.IndexByte("*?-", p.pattern[1]) >= 0) {
		return -1
	}
	return int(p.pattern[0])
}

const patternSpecialChars = "^$*+?.([%-"
