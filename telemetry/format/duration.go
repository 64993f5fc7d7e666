package format

import (
	"fmt"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// millis is a duration in whole milliseconds, cut off as Envoy does.
func millisOperator(get func(*record) telemetry.Millis) operator {
	return durationOperator(get, time.Millisecond)
}

func durationOperator(get func(*record) telemetry.Millis, unit time.Duration) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		d, ok := get(r).Get()
		if !ok {
			return dst, kindAbsent
		}
		return appendUint(dst, uint64(d/unit)), kindRawJSON
	}
}

// since is the time from the start to a moment.
func sinceStartOperator(get func(*telemetry.Timing) telemetry.Moment) operator {
	return millisOperator(func(r *record) telemetry.Millis { return get(&r.Timing).SinceStart() })
}

// commonDuration is %COMMON_DURATION(START:END:PRECISION)%.
func compileCommonDuration(p token, o Options) (operator, error) {
	f := strings.Split(p.arg, ":")
	if len(f) < 2 || len(f) > 3 {
		return nil, fmt.Errorf("invalid argument %q: expected START:END, optionally followed by :ms, :us or :ns", p.arg)
	}
	unit := time.Millisecond
	if len(f) == 3 {
		switch f[2] {
		case "ms":
		case "us":
			unit = time.Microsecond
		case "ns":
			unit = time.Nanosecond
		default:
			return nil, fmt.Errorf("invalid argument %q: the precision must be ms, us or ns", p.arg)
		}
	}
	from, known := telemetry.MomentGetter(f[0])
	to, ok := telemetry.MomentGetter(f[1])
	if !known || !ok {
		// Envoy takes any other name for a moment that a filter may set. None does here.
		if o.Report == nil {
			return nil, fmt.Errorf("invalid argument %q: unknown time point; expected TUNNEL_BEG, DS_RX_BEG, "+
				"DS_RX_END, POLICY_BEG, POLICY_END, POOL_BEG, POOL_END, US_CX_BEG, US_CX_END, US_TX_BEG, "+
				"US_TX_END, US_RX_BEG, US_RX_BODY_BEG, US_RX_END, DS_TX_BEG or DS_TX_END", p.arg)
		}
		o.Report("%COMMON_DURATION(" + p.arg + ")%: this time point is never recorded, so the operator prints nothing")
		return appendAbsent, nil
	}
	if strings.Contains(p.arg, "POLICY_") {
		o.requestDetails(telemetry.WantPolicyTime)
	}
	return durationOperator(func(r *record) telemetry.Millis { return to(&r.Timing).After(from(&r.Timing)) }, unit), nil
}

// nothing is an operator whose value is never there.
func appendAbsent(dst []byte, _ *record) ([]byte, valueKind) { return dst, kindAbsent }

// zero is a count of what does not happen here.
func appendZero(dst []byte, _ *record) ([]byte, valueKind) { return append(dst, '0'), kindRawJSON }

// empty is text that is always there and always empty.
func appendEmpty(dst []byte, _ *record) ([]byte, valueKind) { return dst, kindString }

// localReply is text that is always there.
func appendLocalReplyBody(dst []byte, r *record) ([]byte, valueKind) {
	return append(dst, r.LocalReplyBody...), kindString
}
