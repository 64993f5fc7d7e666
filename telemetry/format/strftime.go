package format

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A timeAppender appends one part of a formatted time to a byte slice.
type timeAppender func([]byte, time.Time) []byte

// goLayoutFormatter returns a function that appends a time formatted with the
// Go layout l.
func goLayoutFormatter(l string) timeAppender {
	return func(dst []byte, t time.Time) []byte { return t.AppendFormat(dst, l) }
}

// zeroPaddedFormatter returns a function that appends one numeric field of a
// time, padded with zeros to at least n digits. getNumber extracts the field.
func zeroPaddedFormatter(n int, getNumber func(time.Time) int) timeAppender {
	return func(dst []byte, t time.Time) []byte { return appendZeroPadded(dst, getNumber(t), n) }
}

// spacePaddedFormatter returns a function that appends one numeric field of a
// time, padded with a leading space to two characters. getNumber extracts the
// field.
func spacePaddedFormatter(getNumber func(time.Time) int) timeAppender {
	return func(dst []byte, t time.Time) []byte {
		v := getNumber(t)
		if v < 10 {
			dst = append(dst, ' ')
		}
		return strconv.AppendInt(dst, int64(v), 10)
	}
}

// strftimeConversions maps each conversion character of the C library's
// strftime to its implementation in the C locale.
var strftimeConversions = map[byte]timeAppender{
	'a': goLayoutFormatter("Mon"), 'A': goLayoutFormatter("Monday"), 'b': goLayoutFormatter("Jan"),
	'h': goLayoutFormatter("Jan"),
	'B': goLayoutFormatter("January"),
	'c': goLayoutFormatter("Mon Jan _2 15:04:05 2006"), 'D': goLayoutFormatter("01/02/06"),
	'F': goLayoutFormatter("2006-01-02"),
	'T': goLayoutFormatter("15:04:05"), 'R': goLayoutFormatter("15:04"),
	'r': goLayoutFormatter("03:04:05 PM"), 'x': goLayoutFormatter("01/02/06"), 'X': goLayoutFormatter("15:04:05"),
	'Y': goLayoutFormatter("2006"), 'y': goLayoutFormatter("06"), 'm': goLayoutFormatter("01"),
	'd': goLayoutFormatter("02"), 'e': goLayoutFormatter("_2"),
	'j': goLayoutFormatter("002"),
	'H': goLayoutFormatter("15"), 'I': goLayoutFormatter("03"), 'M': goLayoutFormatter("04"),
	'S': goLayoutFormatter("05"),
	'p': goLayoutFormatter("PM"),
	'P': goLayoutFormatter("pm"), 'Z': goLayoutFormatter("MST"), 'z': goLayoutFormatter("-0700"),
	'C': zeroPaddedFormatter(2, func(t time.Time) int { return t.Year() / 100 }),
	'G': zeroPaddedFormatter(1, isoYear),
	'g': zeroPaddedFormatter(2, func(t time.Time) int { return isoYear(t) % 100 }),
	'V': zeroPaddedFormatter(2, func(t time.Time) int {
		_, w := t.ISOWeek()
		return w
	}),
	'k': spacePaddedFormatter(time.Time.Hour),
	'l': spacePaddedFormatter(func(t time.Time) int { return (t.Hour()+11)%12 + 1 }),
	'u': zeroPaddedFormatter(1, func(t time.Time) int { return (int(t.Weekday())+6)%7 + 1 }),
	'w': zeroPaddedFormatter(1, func(t time.Time) int { return int(t.Weekday()) }),
	'U': zeroPaddedFormatter(2, func(t time.Time) int { return (t.YearDay() + 6 - int(t.Weekday())) / 7 }),
	'W': zeroPaddedFormatter(2, func(t time.Time) int { return (t.YearDay() + 6 - (int(t.Weekday())+6)%7) / 7 }),
	's': func(dst []byte, t time.Time) []byte { return strconv.AppendInt(dst, t.Unix(), 10) },
	'f': fractionalSecondFormatter(9),
	't': literalTextFormatter("\t"), '%': literalTextFormatter("%"),
}

func isoYear(t time.Time) int {
	y, _ := t.ISOWeek()
	return y
}

func literalTextFormatter(s string) timeAppender {
	return func(dst []byte, _ time.Time) []byte { return append(dst, s...) }
}

// compileTimeFormat compiles a strftime format. As in Envoy, an unknown
// conversion is printed literally. The following extensions of Envoy and its
// time library are supported:
//   - %s: seconds since the epoch
//   - %f: nanoseconds, and %3f for their first three digits
//   - %E3S and %E*S: seconds with a fraction
//   - %Ez and %:z: the zone offset, such as +00:00
//   - %E4Y and %ET
func compileTimeFormat(format string) ([]timeAppender, error) {
	var steps []timeAppender
	for format != "" {
		before, rest, found := strings.Cut(format, "%")
		if before != "" {
			steps = append(steps, literalTextFormatter(before))
		}
		if !found {
			break
		}
		formatter, n := parseStrftimeConversion(rest)
		switch {
		case formatter != nil:
		case strings.HasPrefix(strings.TrimLeft(rest, "-_0^#123456789EO"), "n"):
			// Envoy rejects it too.
			return nil, errors.New("time format: %n is not allowed because it inserts a line break")
		default:
			formatter = literalTextFormatter("%" + rest[:n])
		}
		steps = append(steps, formatter)
		format = rest[n:]
	}
	return steps, nil
}

// parseStrftimeConversion parses the strftime conversion at the start of s,
// which begins just after the percent sign. It returns the formatting function,
// or nil if the conversion is invalid, and the number of bytes consumed.
func parseStrftimeConversion(s string) (timeAppender, int) {
	if s == "" {
		return nil, 0
	}
	if formatter := strftimeConversions[s[0]]; formatter != nil {
		return formatter, 1
	}
	if len(s) == 1 {
		return nil, 1
	}
	c, next := s[0], s[1]
	switch {
	case c >= '1' && c <= '9' && next == 'f':
		return fractionalSecondFormatter(int(c - '0')), 2
	case c == 'E':
		return parseStrftimeEModifier(s)
	case c == 'O' && strftimeConversions[next] != nil: // the C locale has no alternative digits
		return strftimeConversions[next], 2
	case c == ':':
		return parseZoneOffset(s)
	}
	return parsePaddedConversion(s)
}

// parseZoneOffset parses the strftime conversions %:z, %::z and %:::z, which
// print the time zone offset with colons. The last form omits the minutes if
// they are zero. It returns the formatting function, or nil if the conversion
// is invalid, and the number of bytes consumed.
func parseZoneOffset(s string) (timeAppender, int) {
	switch {
	case strings.HasPrefix(s, ":z"):
		return goLayoutFormatter("-07:00"), 2
	case strings.HasPrefix(s, "::z"):
		return goLayoutFormatter("-07:00:00"), 3
	case strings.HasPrefix(s, ":::z"):
		hours, minutes := goLayoutFormatter("-07"), goLayoutFormatter("-07:00")
		return func(dst []byte, t time.Time) []byte {
			if _, seconds := t.Zone(); seconds%3600 == 0 {
				return hours(dst, t)
			}
			return minutes(dst, t)
		}, 4
	}
	return nil, 1
}

// parsePaddedConversion parses a strftime conversion that has a GNU C library
// flag, a width or both, such as %-d, %_H, %^a or %5Y. It returns the
// formatting function, or nil if the conversion is invalid, and the number of
// bytes consumed.
func parsePaddedConversion(s string) (timeAppender, int) {
	n, flag := 0, byte(0)
	if strings.IndexByte("-_0^#", s[0]) >= 0 {
		n = 1
		flag = s[0]
	}
	width := 0
	// Larger numbers are not plausible widths.
	for ; n < len(s) && s[n] >= '0' && s[n] <= '9' && width < 100; n++ {
		width = 10*width + int(s[n]-'0')
	}
	if n == len(s) || strftimeConversions[s[n]] == nil || s[n] == 'f' {
		return nil, 1
	}
	formatter := strftimeConversions[s[n]]
	if flag != 0 {
		formatter = applyPaddingOrCaseFlag(flag, s[n], formatter)
	}
	if width == 0 {
		return formatter, n + 1
	}
	return func(dst []byte, t time.Time) []byte {
		start := len(dst)
		dst = formatter(dst, t)
		missing := width - (len(dst) - start)
		if missing <= 0 {
			return dst
		}
		pad := []byte(" ")
		if c := dst[start]; c >= '0' && c <= '9' && flag != '_' {
			pad[0] = '0'
		}
		return slices.Insert(dst, start, bytes.Repeat(pad, missing)...)
	}, n + 1
}

// parseStrftimeEModifier parses a strftime conversion that starts with the E
// modifier, such as %E3S or %Ez. It returns the formatting function, or nil if
// the conversion is invalid, and the number of bytes consumed.
func parseStrftimeEModifier(s string) (timeAppender, int) {
	if len(s) > 2 && (s[2] == 'S' || s[2] == 'f') && (s[1] == '*' || (s[1] >= '0' && s[1] <= '9')) {
		part := appendTrimmedFraction
		if s[1] != '*' {
			part = fractionalSecondFormatter(int(s[1] - '0'))
		}
		if s[2] == 'f' {
			return part, 3
		}
		return func(dst []byte, t time.Time) []byte {
			dst = append(appendZeroPadded(dst, t.Second(), 2), '.')
			if with := part(dst, t); len(with) > len(dst) {
				return with
			}
			return dst[:len(dst)-1]
		}, 3
	}
	switch {
	case strings.HasPrefix(s, "E4Y"):
		return strftimeConversions['Y'], 3
	case strings.HasPrefix(s, "E*z"):
		return goLayoutFormatter("-07:00:00"), 3
	case s[1] == 'z':
		return goLayoutFormatter("-07:00"), 2
	case s[1] == 'T':
		return literalTextFormatter("T"), 2
	}
	return strftimeConversions[s[1]], 2
}

// applyPaddingOrCaseFlag wraps formatter to apply a GNU C library strftime
// flag. '-' removes the padding, '_' pads with spaces, '0' pads with zeros, and
// '^' converts to uppercase. '#' swaps the case, which means lowercase for %p
// and %Z and uppercase for other conversions.
func applyPaddingOrCaseFlag(flag, conversion byte, formatter timeAppender) timeAppender {
	return func(dst []byte, t time.Time) []byte {
		start := len(dst)
		dst = formatter(dst, t)
		v := dst[start:]
		switch flag {
		case '^', '#':
			if flag == '#' && (conversion == 'p' || conversion == 'Z') {
				copy(v, bytes.ToLower(v))
			} else {
				copy(v, bytes.ToUpper(v))
			}
		case '-':
			cut := bytes.TrimLeft(v[:len(v)-1], "0 ")
			n := copy(v, append(bytes.Clone(cut), v[len(v)-1]))
			dst = dst[:start+n]
		default:
			from, to := byte('0'), byte(' ')
			if flag == '0' {
				from, to = to, from
			}
			for i := 0; i < len(v)-1 && v[i] == from; i++ {
				v[i] = to
			}
		}
		return dst
	}
}

// fractionalSecondFormatter returns a function that appends the first n digits
// of a time's fractional second.
func fractionalSecondFormatter(n int) timeAppender {
	if n == 0 {
		return literalTextFormatter("")
	}
	unit := int(math.Pow10(9 - n))
	return func(dst []byte, t time.Time) []byte { return appendZeroPadded(dst, t.Nanosecond()/unit, n) }
}

// appendTrimmedFraction appends the fractional second of t without trailing
// zeros.
func appendTrimmedFraction(dst []byte, t time.Time) []byte {
	if t.Nanosecond() == 0 {
		return dst
	}
	return bytes.TrimRight(appendZeroPadded(dst, t.Nanosecond(), 9), "0")
}

// appendZeroPadded appends v in decimal, padded with zeros to at least n
// digits.
func appendZeroPadded(dst []byte, v, n int) []byte {
	for limit := int(math.Pow10(n - 1)); limit > 1 && v < limit; limit /= 10 {
		dst = append(dst, '0')
	}
	return strconv.AppendInt(dst, int64(v), 10)
}
