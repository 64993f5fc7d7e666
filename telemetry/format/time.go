package format

import (
	"sync/atomic"
	"time"
)

// timeOperator is %START_TIME(format)% and its kin: by default UTC with milliseconds, 2006-01-02T15:04:05.000Z, or with the
// offset of the local zone. The argument is a format as compileTime reads it.
func timeOperatorBuilder(local bool, get func(*record) (time.Time, bool)) func(token, Options) (operator, error) {
	return func(p token, _ Options) (operator, error) {
		layout := p.arg
		if layout == "" && local {
			layout = "%Y-%m-%dT%H:%M:%E3S%z"
		}
		steps, err := compileTimeFormat(layout)
		if err != nil {
			return nil, err
		}
		var cache timestampCache
		return func(dst []byte, r *record) ([]byte, valueKind) {
			t, ok := get(r)
			switch {
			case !ok:
				return dst, kindAbsent
			case layout == "":
				return cache.appendTime(dst, t), kindString
			case local:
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

func emitTime(*record) (time.Time, bool) { return time.Now(), true }

// clock writes the default format, 2006-01-02T15:04:05.000Z. It keeps the text of the second that it wrote last: a busy log has
// thousands of lines in it. It may be used by any number of goroutines.
type timestampCache struct{ last atomic.Pointer[cachedSecond] }

type cachedSecond struct {
	unix   int64
	prefix string // up to the point
}

func (c *timestampCache) appendTime(dst []byte, t time.Time) []byte {
	s, now := c.last.Load(), t.Unix()
	if s == nil || s.unix != now {
		s = &cachedSecond{now, t.UTC().Format("2006-01-02T15:04:05.")}
		c.last.Store(s)
	}
	ms := t.Nanosecond() / 1e6
	return append(append(dst, s.prefix...), byte('0'+ms/100), byte('0'+ms/10%10), byte('0'+ms%10), 'Z')
}
