package vm

import (
	"errors"
	"math"
	"strconv"
	"strings"
)

// formatNumber formats n as C's "%.14g" does.
func formatNumber(n float64) string {
	switch {
	case n == math.Trunc(n) && math.Abs(n) < 1e14 && (n != 0 || !math.Signbit(n)):
		return strconv.FormatInt(int64(n), 10)
	case math.IsNaN(n):
		return "nan"
	case math.IsInf(n, 1):
		return "inf"
	case math.IsInf(n, -1):
		return "-inf"
	}
	if text, ok := formatRounded(n, 'e', 13); ok {
		n, _ = strconv.ParseFloat(text, 64)
	}
	return strconv.FormatFloat(n, 'g', 14, 64)
}

// formatRounded handles the case in which strconv and LuaJIT format a number
// differently. If n is exactly halfway between two results, strconv may round
// it toward zero, but LuaJIT always rounds away from zero. In that case it
// returns LuaJIT's result and true. Otherwise it returns false. verb ('e' or
// 'f') and precision are the same as in strconv.
func formatRounded(n float64, verb byte, precision int) (string, bool) {
	var buf [64]byte
	digits, exponent, _ := strings.Cut(unsafeString(strconv.AppendFloat(buf[:0], n, verb, precision+1, 64)), "e")
	kept, endsInFive := strings.CutSuffix(digits, "5")
	kept = strings.TrimSuffix(kept, ".")
	last := len(kept) - 1
	if !endsInFive || kept[last]%2 == 1 {
		return "", false
	}
	// A float64 that is not a tie differs from one within the next 40 digits.
	exact, _, _ := strings.Cut(strconv.FormatFloat(n, verb, precision+41, 64), "e")
	if strings.TrimRight(exact, "0") != digits {
		return "", false
	}
	if exponent != "" {
		exponent = "e" + exponent
	}
	return kept[:last] + string(kept[last]+1) + exponent, true // An even digit does not carry.
}

// parseNumber parses a decimal, hexadecimal or binary number, with optional
// white space around it.
func parseNumber(text string) (float64, bool) {
	text = strings.Trim(text, spaceChars)
	sign := 1.0
	if text != "" && (text[0] == '-' || text[0] == '+') {
		if text[0] == '-' {
			sign = -1
		}
		text = text[1:]
	}
	if text == "" || text[0] == '-' || text[0] == '+' || strings.Contains(text, "_") {
		return 0, false
	}
	if len(text) > 2 && text[0] == '0' {
		switch toLowerASCII(text[1]) {
		case 'b':
			n, err := strconv.ParseUint(text[2:], 2, 64)
			return sign * float64(n), err == nil
		case 'x':
			if !strings.ContainsAny(text, "pP") {
				text += "p0" // strconv requires an exponent.
			}
		}
	}
	n, err := strconv.ParseFloat(text, 64)
	return sign * n, err == nil || errors.Is(err, strconv.ErrRange)
}

// modulo implements Lua's % operator. The explicit float64 conversion in its
// body stops the compiler from using a fused multiply-add, which would round
// differently on some CPUs.
func modulo(a, b float64) float64 { return a - float64(math.Floor(a/b)*b) }

// toInt truncates n and clamps it to the range of an int32. NaN becomes the
// smallest value.
func toInt(n float64) int {
	if n >= math.MinInt32 {
		return int(min(n, math.MaxInt32))
	}
	return math.MinInt32
}

// spaceChars lists the white space characters. All character classes are ASCII
// only, because Lua strings are byte strings.

const spaceChars = " \t\n\v\f\r"

func isSpace(c byte) bool  { return c == ' ' || ('\t' <= c && c <= '\r') }
func isDigit(c byte) bool  { return '0' <= c && c <= '9' }
func isLetter(c byte) bool { return 'a' <= c|0x20 && c|0x20 <= 'z' }
func isHex(c byte) bool    { return isDigit(c) || ('a' <= c|0x20 && c|0x20 <= 'f') }

func toLowerASCII(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

func toUpperASCII(c byte) byte {
	if 'a' <= c && c <= 'z' {
		return c - 'a' + 'A'
	}
	return c
}
