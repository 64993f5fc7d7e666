package vm

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"time"
)

func osLibrary() NativeFuncsByName {
	created := time.Now()
	return NativeFuncsByName{
		"date": osDate,
		"time": osTime,
		// Scripts use the clock to measure intervals, so elapsed time is
		// sufficient.
		"clock": func(t *Thread) int { return t.Return(NumberValue(time.Since(created).Seconds())) },
		"difftime": func(t *Thread) int {
			earlier := 0.0
			if !t.Arg(2).IsNil() {
				earlier = t.CheckNumber(2)
			}
			return t.Return(NumberValue(math.Trunc(t.CheckNumber(1)) - math.Trunc(earlier)))
		},
		// A user who may attach a script may also read the proxy's environment.
		"getenv": func(t *Thread) int {
			if v, ok := os.LookupEnv(t.CheckString(1)); ok {
				return t.Return(t.String(v))
			}
			return t.Return(Value{})
		},
		"setlocale": func(t *Thread) int {
			if name := t.OptString(1, ""); name != "" && name != "C" && name != "POSIX" {
				return t.Return(Value{})
			}
			return t.Return(t.String("C"))
		},
	}
}

func osTime(t *Thread) int {
	if t.Arg(1).IsNil() {
		return t.Return(NumberValue(float64(time.Now().Unix())))
	}
	table := t.CheckTable(1).Value()
	field := func(name string, fallback int) int {
		n, ok := t.indexWithMetamethods(table, t.String(name)).Float()
		switch {
		case ok:
			return toInt(n)
		case fallback < 0:
			t.Errorf("field '%s' missing in date table", name)
		}
		return fallback
	}
	second := field("sec", 0)
	minute := field("min", 0)
	hour := field("hour", 12)
	day := field("day", -1)
	month := field("month", -1)
	year := field("year", -1)
	when := time.Date(year, time.Month(month), day, hour, minute, second, 0, time.Local)
	return t.Return(NumberValue(float64(when.Unix())))
}

func osDate(t *Thread) int {
	when := time.Now()
	if !t.Arg(2).IsNil() {
		when = time.Unix(int64(t.CheckNumber(2)), 0)
	}
	format, utc := strings.CutPrefix(t.OptString(1, "%c"), "!")
	if utc {
		when = when.In(time.FixedZone("GMT", 0))
	}
	if format == "*t" {
		table := t.NewTable(0, 9)
		t.Push(table.Value())
		values := [...]int{
			when.Year(), int(when.Month()), when.Day(), when.Hour(), when.Minute(), when.Second(),
			int(when.Weekday()) + 1, when.YearDay(),
		}
		for i, name := range [...]string{"year", "month", "day", "hour", "min", "sec", "wday", "yday"} {
			t.SetField(table, name, Int(values[i]))
		}
		t.SetField(table, "isdst", Bool(when.IsDST()))
		return 1
	}
	b := stringBuilder{thread: t}
	for i := 0; i < len(format); i++ {
		if format[i] != '%' || i+1 == len(format) {
			b.write(format[i : i+1])
			continue
		}
		i++
		flags := i
		for i+1 < len(format) && strings.IndexByte("-_0^EO", format[i]) >= 0 {
			i++
		}
		b.write(applyTimeFlags(formatTime(when, format[i]), format[flags:i]))
	}
	return t.Return(b.finish())
}

// applyTimeFlags applies the GNU flags of a strftime conversion to its result.
// The modifiers E and O have no effect in the C locale.
func applyTimeFlags(text, flags string) string {
	if strings.Contains(flags, "^") {
		text = strings.ToUpper(text)
	}
	i := strings.LastIndexAny(flags, "-_0")
	if i < 0 || strings.Trim(text, " 0123456789") != "" {
		return text
	}
	digits := cmp.Or(strings.TrimLeft(text, " 0"), "0")
	padding := map[byte]string{'_': " ", '0': "0"}[flags[i]]
	return strings.Repeat(padding, len(text)-len(digits)) + digits
}

// timeLayouts maps the conversions of strftime in the C locale to Go layouts.
var timeLayouts = map[byte]string{
	'a': "Mon", 'A': "Monday", 'b': "Jan", 'B': "January", 'c': "Mon Jan _2 15:04:05 2006", 'd': "02",
	'D': "01/02/06", 'e': "_2", 'F': "2006-01-02", 'h': "Jan", 'H': "15", 'I': "03", 'j': "002", 'm': "01",
	'M': "04", 'n': "\n", 'p': "PM", 'P': "pm", 'r': "03:04:05 PM", 'R': "15:04", 'S': "05", 't': "\t",
	'T': "15:04:05", 'x': "01/02/06", 'X': "15:04:05", 'y': "06", 'Y': "2006", 'z': "-0700", 'Z': "MST", '%': "%",
}

// formatTime formats t for the strftime conversion with the given letter.
func formatTime(t time.Time, letter byte) string {
	twoDigits := func(n int) string { return strconv.Itoa(100 + n)[1:] }
	year, week := t.ISOWeek()
	switch day := int(t.Weekday()); letter {
	case 'C':
		return twoDigits(t.Year() / 100)
	case 'G':
		return strconv.Itoa(year)
	case 'g':
		return twoDigits(year % 100)
	case 'k':
		return fmt.Sprintf("%2d", t.Hour())
	case 'l':
		return fmt.Sprintf("%2d", (t.Hour()+11)%12+1)
	case 's':
		return strconv.FormatInt(t.Unix(), 10)
	case 'u':
		return strconv.Itoa((day+6)%7 + 1)
	case 'U':
		return twoDigits((t.YearDay() + 6 - day) / 7)
	case 'V':
		return twoDigits(week)
	case 'w':
		return strconv.Itoa(day)
	case 'W':
		return twoDigits((t.YearDay() + 6 - (day+6)%7) / 7)
	}
	if layout, ok := timeLayouts[letter]; ok {
		return t.Format(layout)
	}
	return string([]byte{'%', letter})
}
