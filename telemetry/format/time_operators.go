package format

import (
	"sync/atomic"
	"time"
)

// newTimeOperatorCompiler returns the function that compiles an access log
// operator such as %START_TIME(format)%. The operator prints the time from
// getTime in UTC, or in the local time zone if useLocalZone is true. Its
// argument is a strftime format. The default format is
// 2006-01-02T15:04:05.000Z, with the zone offset in place of Z for local time.
func newTimeOperatorCompiler(
	useLocalZone bool, getTime func(*record) (time.Time, bool),
) func(formatToken, Options) (operator, error) {
	return func(p formatToken, _ Options) (operator, error) {
		layout := p.arg
		if layout == "" && useLocalZone {
			layout = "%Y-%m-%dT%H:%M:%E3S%z"
		}
		steps, err := compileTimeFormat(layout)
		if err != nil {
			return nil, err
		}
		var cache cachingTimestampFormatter
		return func(dst []byte, r *record) ([]byte, valueKind) {
			t, ok := getTime(r)
			switch {
			case !ok:
				return dst, kindAbsent
			case layout == "":
				return cache.appendTime(dst, t), kindString
			case useLocalZone:
				t = t.Local()
			default:
				t = t.UTC()
			}
			for _, step := range steps {
				dst = step(dst, t)
			}
			return dst, kindString
		}, nil
	}
}

func startTime(r *record) (time.Time, bool) { return r.Start, true }

func logEmitTime(*record) (time.Time, bool) { return time.Now(), true }

// A cachingTimestampFormatter formats times in the default format,
// 2006-01-02T15:04:05.000Z. It caches the string for the most recent second,
// because a busy log has thousands of lines per second. It is safe for
// concurrent use.
type cachingTimestampFormatter struct {
	latestSecond atomic.Pointer[cachedFormattedTime]
}

type cachedFormattedTime struct {
	unixSeconds     int64
	formattedPrefix string // up to and including the decimal point
}

func (c *cachingTimestampFormatter) appendTime(dst []byte, t time.Time) []byte {
	s, now := c.latestSecond.Load(), t.Unix()
	if s == nil || s.unixSeconds != now {
		s = &cachedFormattedTime{now, t.UTC().Format("2006-01-02T15:04:05.")}
		c.latestSecond.Store(s)
	}
	ms := t.Nanosecond() / 1e6
	return append(append(dst, s.formattedPrefix...), byte('0'+ms/100), byte('0'+ms/10%10), byte('0'+ms%10), 'Z')
}
