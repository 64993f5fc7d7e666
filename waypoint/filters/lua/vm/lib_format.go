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

func (c formatSpec) hasFlag(flag string) bool { return strings.Contains(c.flags, flag) }

// parseFormatSpec parses the specification at the start of text, which follows
// a percent sign. It also returns the specification's length.
func parseFormatSpec(text string) (c formatSpec, length int) {
	length = len(text) - len(strings.TrimLeft(text, "-+ #0"))
	c.flags, c.precision = text[:length], -1
	number := func() (n int) {
		for end := min(length+2, len(text)); length < end && isDigit(text[length]); length++ {
			n = 10*n + int(text[length]-'0')
		}
		return n
	}
	if c.width = number(); strings.HasPrefix(text[length:], ".") {
		length++
		c.precision = number()
	}
	if length < len(text) {
		c.verb = text[length]
		length++
	}
	return c, length
}

func stringFormat(t *Thread) int {
	out, arg := stringBuilder{thread: t}, 1
	for rest := t.CheckString(1); ; {
		plain, after, found := strings.Cut(rest, "%")
		if out.write(plain); !found {
			return t.Return(out.finish())
		}
		c, length := parseFormatSpec(after)
		t.CheckTime()
		switch rest = after[length:]; {
		case c.verb == '%' && length == 1:
			out.write("%")
		case strings.IndexByte("diuoxXeEfFgGaAcsq", c.verb) < 0:
			t.Errorf("invalid option '%%%s' to 'format'", after[:length])
		default:
			arg++
			c.writeArg(&out, arg)
		}
	}
}

// writeArg formats one argument of the current string.format call according to
// c and appends it to out. arg is the argument's index.
func (c formatSpec) writeArg(out *stringBuilder, arg int) {
	t := out.thread
	if arg > t.argCount {
		t.ArgError(arg, "no value")
	}
	switch c.verb {
	case 'q':
		writeQuoted(out, t.displayString(t.Arg(arg)))
	case 's':
		text := t.displayString(t.Arg(arg))
		if c.precision >= 0 {
			text = text[:min(len(text), c.precision)]
		}
		c.writePadded(out, "", text, false)
	case 'c':
		c.writePadded(out, "", string([]byte{byte(t.CheckInt(arg))}), false)
	case 'd', 'i', 'u', 'o', 'x', 'X':
		c.writeInteger(out, t.CheckNumber(arg))
	default:
		c.writeFloat(out, t.CheckNumber(arg))
	}
}

// writePadded writes prefix and text to out, padded to the specification's
// width. Padding zeros go between prefix and text.
func (c formatSpec) writePadded(out *stringBuilder, prefix, text string, zeros bool) {
	missing := max(c.width-len(prefix)-len(text), 0)
	switch {
	case c.hasFlag("-"):
		out.write(prefix)
		out.write(text)
		out.write(strings.Repeat(" ", missing))
	case zeros && c.hasFlag("0"):
		out.write(prefix + strings.Repeat("0", missing) + text)
	default:
		out.write(strings.Repeat(" ", missing) + prefix)
		out.write(text)
	}
}

func (c formatSpec) signPrefix(negative bool) string {
	switch {
	case negative:
		return "-"
	case c.hasFlag("+"):
		return "+"
	case c.hasFlag(" "):
		return " "
	}
	return ""
}

func (c formatSpec) writeInteger(out *stringBuilder, n float64) {
	signed := c.verb == 'd' || c.verb == 'i'
	bits := uint64(1 << 63) // the result of an overflow on x86-64
	if math.Abs(n) < 1<<63 {
		bits = uint64(int64(n))
	} else if !signed && n > 0 && n < 1<<64 {
		bits = uint64(n)
	}
	prefix, base := "", 10
	switch c.verb {
	case 'd', 'i':
		if prefix = c.signPrefix(int64(bits) < 0); prefix == "-" {
			bits = -bits
		}
	case 'o':
		base = 8
	case 'x', 'X':
		if base = 16; c.hasFlag("#") && bits != 0 {
			prefix = "0" + string(c.verb)
		}
	}
	digits := strconv.FormatUint(bits, base)
	if c.verb == 'X' {
		digits = strings.ToUpper(digits)
	}
	if bits == 0 && c.precision == 0 {
		digits = ""
	}
	if c.verb == 'o' && c.hasFlag("#") && digits != "0" {
		digits = "0" + digits
	}
	c.writePadded(out, prefix, strings.Repeat("0", max(c.precision-len(digits), 0))+digits, c.precision < 0)
}

func (c formatSpec) writeFloat(out *stringBuilder, n float64) {
	prefix, finite := c.signPrefix(math.Signbit(n)), !math.IsInf(n, 0) && !math.IsNaN(n)
	var text string
	switch n = math.Abs(n); {
	case math.IsNaN(n):
		prefix, text = "", "nan"
		if c.hasFlag(" ") {
			prefix = " "
		}
	case !finite:
		text = "inf"
	case toLowerASCII(c.verb) == 'a':
		mantissa, exponent, _ := strings.Cut(strconv.FormatFloat(n, 'x', c.precision, 64), "p")
		prefix += "0x"
		text = mantissa[2:] + "p" + exponent[:1] + cmp.Or(strings.TrimLeft(exponent[1:], "0"), "0")
	default:
		text = c.formatDecimal(n)
	}
	if c.verb != toLowerASCII(c.verb) {
		prefix, text = strings.ToUpper(prefix), strings.ToUpper(text)
	}
	c.writePadded(out, prefix, text, finite)
}

// formatDecimal formats a finite, non-negative number for %e, %f or %g.
func (c formatSpec) formatDecimal(n float64) string {
	verb, precision := toLowerASCII(c.verb), c.precision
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
		if strings.Contains(mantissa, ".") && !c.hasFlag("#") {
			mantissa = strings.TrimSuffix(strings.TrimRight(mantissa, "0"), ".")
		}
	} else {
		mantissa, exponent = format(verb, precision)
	}
	if c.hasFlag("#") && !strings.Contains(mantissa, ".") {
		mantissa += "."
	}
	return mantissa + exponent
}

// writeQuoted writes text to out as a Lua string literal.
func writeQuoted(out *stringBuilder, text string) {
	out.write(`"`)
	for i := range len(text) {
		switch c := text[i]; {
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
