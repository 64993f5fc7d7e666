package vm

import (
	"cmp"
	"math"
	"strconv"
	"strings"
)

// A formatSpec is a conversion specification of string.format, such as
// "%-5.2f".
type formatSpec struct {
	flags     string
	width     int
	precision int // -1 if there is none
	verb      byte
}

func (s formatSpec) hasFlag(flag string) bool { return strings.Contains(s.flags, flag) }

// parseFormatSpec parses the specification at the start of text, which follows
// a percent sign. It also returns the specification's length.
func parseFormatSpec(text string) (s formatSpec, length int) {
	length = len(text) - len(strings.TrimLeft(text, "-+ #0"))
	s.flags = text[:length]
	s.precision = -1
	number := func() (n int) {
		for end := min(length+2, len(text)); length < end && isDigit(text[length]); length++ {
			n = 10*n + int(text[length]-'0')
		}
		return n
	}
	s.width = number()
	if strings.HasPrefix(text[length:], ".") {
		length++
		s.precision = number()
	}
	if length < len(text) {
		s.verb = text[length]
		length++
	}
	return s, length
}

func stringFormat(t *Thread) int {
	out, arg := stringBuilder{thread: t}, 1
	for rest := t.CheckString(1); ; {
		plain, after, found := strings.Cut(rest, "%")
		out.write(plain)
		if !found {
			return t.Return(out.finish())
		}
		s, length := parseFormatSpec(after)
		t.CheckTime()
		rest = after[length:]
		switch {
		case s.verb == '%' && length == 1:
			out.write("%")
		case strings.IndexByte("diuoxXeEfFgGaAcsq", s.verb) < 0:
			t.Errorf("invalid option '%%%s' to 'format'", after[:length])
		default:
			arg++
			s.writeArg(&out, arg)
		}
	}
}

// writeArg formats one argument of the current string.format call according to
// s and appends it to out. arg is the argument's index.
func (s formatSpec) writeArg(out *stringBuilder, arg int) {
	t := out.thread
	if arg > t.argCount {
		t.ArgError(arg, "no value")
	}
	switch s.verb {
	case 'q':
		writeQuoted(out, t.displayString(t.Arg(arg)))
	case 's':
		text := t.displayString(t.Arg(arg))
		if s.precision >= 0 {
			text = text[:min(len(text), s.precision)]
		}
		s.writePadded(out, "", text, false)
	case 'c':
		s.writePadded(out, "", string([]byte{byte(t.CheckInt(arg))}), false)
	case 'd', 'i', 'u', 'o', 'x', 'X':
		s.writeInteger(out, t.CheckNumber(arg))
	default:
		s.writeFloat(out, t.CheckNumber(arg))
	}
}

// writePadded writes prefix and text to out, padded to the specification's
// width. Padding zeros go between prefix and text.
func (s formatSpec) writePadded(out *stringBuilder, prefix, text string, zeros bool) {
	missing := max(s.width-len(prefix)-len(text), 0)
	switch {
	case s.hasFlag("-"):
		out.write(prefix)
		out.write(text)
		out.write(strings.Repeat(" ", missing))
	case zeros && s.hasFlag("0"):
		out.write(prefix + strings.Repeat("0", missing) + text)
	default:
		out.write(strings.Repeat(" ", missing) + prefix)
		out.write(text)
	}
}

func (s formatSpec) signPrefix(negative bool) string {
	switch {
	case negative:
		return "-"
	case s.hasFlag("+"):
		return "+"
	case s.hasFlag(" "):
		return " "
	}
	return ""
}

func (s formatSpec) writeInteger(out *stringBuilder, n float64) {
	signed := s.verb == 'd' || s.verb == 'i'
	bits := uint64(1 << 63) // the result of an overflow on x86-64
	if math.Abs(n) < 1<<63 {
		bits = uint64(int64(n))
	} else if !signed && n > 0 && n < 1<<64 {
		bits = uint64(n)
	}
	prefix, base := "", 10
	switch s.verb {
	case 'd', 'i':
		if prefix = s.signPrefix(int64(bits) < 0); prefix == "-" {
			bits = -bits
		}
	case 'o':
		base = 8
	case 'x', 'X':
		base = 16
		if s.hasFlag("#") && bits != 0 {
			prefix = "0" + string(s.verb)
		}
	}
	digits := strconv.FormatUint(bits, base)
	if s.verb == 'X' {
		digits = strings.ToUpper(digits)
	}
	if bits == 0 && s.precision == 0 {
		digits = ""
	}
	if s.verb == 'o' && s.hasFlag("#") && digits != "0" {
		digits = "0" + digits
	}
	s.writePadded(out, prefix, strings.Repeat("0", max(s.precision-len(digits), 0))+digits, s.precision < 0)
}

func (s formatSpec) writeFloat(out *stringBuilder, n float64) {
	prefix, finite := s.signPrefix(math.Signbit(n)), !math.IsInf(n, 0) && !math.IsNaN(n)
	var text string
	n = math.Abs(n)
	switch {
	case math.IsNaN(n):
		prefix = ""
		text = "nan"
		if s.hasFlag(" ") {
			prefix = " "
		}
	case !finite:
		text = "inf"
	case toLowerASCII(s.verb) == 'a':
		mantissa, exponent, _ := strings.Cut(strconv.FormatFloat(n, 'x', s.precision, 64), "p")
		prefix += "0x"
		text = mantissa[2:] + "p" + exponent[:1] + cmp.Or(strings.TrimLeft(exponent[1:], "0"), "0")
	default:
		text = s.formatDecimal(n)
	}
	if s.verb != toLowerASCII(s.verb) {
		prefix = strings.ToUpper(prefix)
		text = strings.ToUpper(text)
	}
	s.writePadded(out, prefix, text, finite)
}

// formatDecimal formats a finite, non-negative number for %e, %f or %g.
func (s formatSpec) formatDecimal(n float64) string {
	verb, precision := toLowerASCII(s.verb), s.precision
	if precision < 0 {
		precision = 6
	}
	format := func(verb byte, precision int) (mantissa, exponent string) {
		text, tie := formatRounded(n, verb, precision)
		if !tie {
			text = strconv.FormatFloat(n, verb, precision, 64)
		}
		if i := strings.IndexByte(text, 'e'); i >= 0 {
			return text[:i], text[i:]
		}
		return text, ""
	}
	var mantissa, exponent string
	if verb == 'g' {
		precision = max(precision, 1)
		mantissa, exponent = format('e', precision-1)
		if e, _ := strconv.Atoi(exponent[1:]); e >= -4 && e < precision {
			mantissa, exponent = format('f', precision-1-e)
		}
		if strings.Contains(mantissa, ".") && !s.hasFlag("#") {
			mantissa = strings.TrimSuffix(strings.TrimRight(mantissa, "0"), ".")
		}
	} else {
		mantissa, exponent = format(verb, precision)
	}
	if s.hasFlag("#") && !strings.Contains(mantissa, ".") {
		mantissa += "."
	}
	return mantissa + exponent
}

// writeQuoted writes text to out as a Lua string literal.
func writeQuoted(out *stringBuilder, text string) {
	out.write(`"`)
	for i := range len(text) {
		c := text[i]
		switch {
		case c == '"', c == '\\', c == '\n':
			out.write(`\` + text[i:i+1])
		case !inCharClass(c, 'c'):
			out.write(text[i : i+1])
		case i+1 < len(text) && isDigit(text[i+1]):
			out.write(`\` + strconv.Itoa(1000 + int(c))[1:])
		default:
			out.write(`\` + strconv.Itoa(int(c)))
		}
	}
	out.write(`"`)
}
