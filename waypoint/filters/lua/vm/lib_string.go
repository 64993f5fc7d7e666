package vm

import (
	"math"
	"slices"
	"strings"
)

func stringLibrary() NativeFuncsByName {
	transform := func(change func([]byte)) NativeFunc {
		return func(t *Thread) int {
			text := t.CheckString(1)
			b := t.allocBytes(len(text))
			copy(b, text)
			change(b)
			return t.Return(newStringNoCopy(b))
		}
	}
	each := func(change func(byte) byte) NativeFunc {
		return transform(func(b []byte) {
			for i, c := range b {
				b[i] = change(c)
			}
		})
	}
	return NativeFuncsByName{
		"sub":     stringSub,
		"byte":    stringByte,
		"char":    stringChar,
		"rep":     stringRep,
		"format":  stringFormat,
		"gmatch":  stringGmatch,
		"gsub":    stringGsub,
		"lower":   each(toLowerASCII),
		"upper":   each(toUpperASCII),
		"reverse": transform(slices.Reverse[[]byte]),
		"len":     func(t *Thread) int { return t.Return(Int(len(t.CheckString(1)))) },
		"find":    func(t *Thread) int { return stringFind(t, true) },
		"match":   func(t *Thread) int { return stringFind(t, false) },
	}
}

// substring returns the bytes of text from first to last inclusive, counted
// from 1. Negative positions count from the end.
func substring(text string, first, last int) string {
	if first < 0 {
		first += len(text) + 1
	}
	if last < 0 {
		last += len(text) + 1
	}
	first = max(first, 1)
	last = min(last, len(text))
	if first > last {
		return ""
	}
	return text[first-1 : last]
}

func stringSub(t *Thread) int {
	return t.Return(t.String(substring(t.CheckString(1), t.CheckInt(2), t.OptInt(3, -1))))
}

func stringByte(t *Thread) int {
	text, first := t.CheckString(1), t.OptInt(2, 1)
	text = substring(text, first, t.OptInt(3, first))
	if len(text) > maxReturnValues {
		t.Errorf("string slice too long")
	}
	for i := range len(text) {
		t.Push(Int(int(text[i])))
	}
	return len(text)
}

func stringChar(t *Thread) int {
	b := make([]byte, t.argCount)
	for i := range b {
		c := t.CheckInt(i + 1)
		if c < 0 || c > math.MaxUint8 {
			t.ArgError(i+1, "invalid value")
		}
		b[i] = byte(c)
	}
	return t.Return(t.Bytes(b))
}

func stringRep(t *Thread) int {
	text := t.CheckString(1)
	n := t.CheckInt(2)
	separator := t.OptString(3, "")
	if n <= 0 {
		return t.Return(t.String(""))
	}
	b := t.allocBytes(n*(len(text)+len(separator)) - len(separator))
	done := copy(b, text)
	done += copy(b[done:], separator)
	for done < len(b) {
		done += copy(b[done:], b[:done])
	}
	return t.Return(newStringNoCopy(b))
}

// stringFind implements string.find if positions is true, and string.match
// otherwise.
func stringFind(t *Thread, positions bool) int {
	text := t.CheckString(1)
	pattern := t.CheckString(2)
	from := t.OptInt(3, 1)
	if from < 0 {
		from += len(text) + 1
	}
	from, end := max(from-1, 0), noMatch
	p := patternMatcher{thread: t, text: text}
	switch {
	case from > len(text):
	case positions && (t.Arg(4).Truthy() || !strings.ContainsAny(pattern, patternSpecialChars)):
		if i := strings.Index(text[from:], pattern); i >= 0 {
			from, end = from+i, from+i+len(pattern)
		}
	default:
		var anchored bool
		p.pattern, anchored = strings.CutPrefix(pattern, "^")
		from, end = p.search(from, anchored)
	}
	switch {
	case end == noMatch:
		return t.Return(Value{})
	case positions:
		return t.Return(Int(from+1), Int(end)) + p.pushCaptures(p.captureCount, from, end)
	}
	return p.pushCaptures(max(p.captureCount, 1), from, end)
}

func stringGmatch(t *Thread) int {
	text := t.CheckString(1)
	pattern := t.CheckString(2)
	next := 0
	return t.Return(t.NewFunction(func(t *Thread) int {
		p := patternMatcher{thread: t, text: text, pattern: pattern}
		from, end := p.search(next, false)
		if end == noMatch {
			return 0
		}
		next = max(end, from+1) // An empty match advances by one byte.
		return p.pushCaptures(max(p.captureCount, 1), from, end)
	}, t.Arg(1), t.Arg(2)))
}

func stringGsub(t *Thread) int {
	text := t.CheckString(1)
	pattern, anchored := strings.CutPrefix(t.CheckString(2), "^")
	replacement, limit := t.Arg(3), t.OptInt(4, len(text)+1)
	if !isStringOrNumber(replacement) && replacement.Table() == nil && replacement.function() == nil {
		t.ArgError(3, "string/function/table expected")
	}
	p, out := patternMatcher{thread: t, text: text, pattern: pattern}, stringBuilder{thread: t}
	n, copied := 0, 0
	for next := 0; n < limit && (n == 0 || !anchored); n++ {
		from, end := p.search(next, anchored)
		if end == noMatch {
			break
		}
		out.write(text[copied:from])
		p.writeReplacement(&out, replacement, from, end)
		copied = end
		next = max(end, from+1)
	}
	if n == 0 && t.Arg(1).asLuaString() != nil {
		return t.Return(t.Arg(1), Int(0))
	}
	out.write(text[copied:])
	return t.Return(out.finish(), Int(n))
}

// writeReplacement writes the string.gsub replacement for the match
// p.text[from:end] to out.
func (p *patternMatcher) writeReplacement(out *stringBuilder, replacement Value, from, end int) {
	t := p.thread
	var v Value
	switch replacement.Kind() {
	case KindTable:
		v = t.indexWithMetamethods(replacement, p.capture(0, from, end))
	case KindFunction:
		slot := t.stackTop
		t.Push(replacement)
		p.pushCaptures(max(p.captureCount, 1), from, end)
		var err *Error
		if v, err = t.tryCallWithPushedArgs(slot); err != nil {
			panic(err)
		}
	default:
		template, _ := replacement.CoerceToString()
		p.expandTemplate(out, template, from, end)
		return
	}
	text, ok := v.CoerceToString()
	if !v.Truthy() {
		text = p.text[from:end]
	} else if !ok {
		t.Errorf("invalid replacement value (a %s)", v.Kind())
	}
	out.write(text)
}

// expandTemplate writes a string.gsub replacement template to out. It replaces
// %1 to %9 with the captures, and %0 with the whole match.
func (p *patternMatcher) expandTemplate(out *stringBuilder, template string, from, end int) {
	for {
		plain, rest, found := strings.Cut(template, "%")
		out.write(plain)
		switch {
		case !found:
			return
		case rest == "":
			out.write("\x00") // LuaJIT reads the string's terminator.
			return
		case rest[0] == '0':
			out.write(p.text[from:end])
		case isDigit(rest[0]):
			text, _ := p.capture(int(rest[0]-'1'), from, end).CoerceToString()
			out.write(text)
		default:
			out.write(rest[:1])
		}
		template = rest[1:]
	}
}
