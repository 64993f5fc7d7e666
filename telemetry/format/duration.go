package format

import (
	"fmt"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// newMillisecondsLogOperator returns an operator that prints a duration in
// whole milliseconds, truncated as in Envoy.
func newMillisecondsLogOperator(getTime func(*record) telemetry.Millis) operator {
	return durationOperator(getTime, time.Millisecond)
}

func durationOperator(getTime func(*record) telemetry.Millis, unit time.Duration) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		d, ok := getTime(r).Get()
		if !ok {
			return dst, kindAbsent
		}
		return appendUint(dst, uint64(d/unit)), kindRawJSON
	}
}

// sinceStartOperator returns an access log operator that prints the
// milliseconds from the start of the request to the event that getTime selects.
func sinceStartOperator(getTime func(*telemetry.Timing) telemetry.RelativeTime) operator {
	return newMillisecondsLogOperator(func(r *record) telemetry.Millis { return getTime(&r.Timing).SinceStart() })
}

// compileCommonDuration compiles %COMMON_DURATION(START:END:PRECISION)%.
func compileCommonDuration(p formatToken, o Options) (operator, error) {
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
		// Envoy treats any other name as a time point that a filter may set. No
		// filter in this proxy sets one.
		if o.Report == nil {
			return nil, fmt.Errorf("invalid argument %q: unknown time point; "+
				"expected TUNNEL_BEG, DS_RX_BEG, DS_RX_END, POLICY_BEG, POLICY_END, POOL_BEG, POOL_END, US_CX_BEG, "+
				"US_CX_END, US_TX_BEG, US_TX_END, US_RX_BEG, US_RX_BODY_BEG, US_RX_END, DS_TX_BEG or DS_TX_END", p.arg)
		}
		o.Report("%COMMON_DURATION(" + p.arg + ")%: this time point is never recorded, so the operator prints nothing")
		return absentOperator, nil
	}
	if strings.Contains(p.arg, "POLICY_") {
		o.want(telemetry.WantPolicyTime)
	}
	return durationOperator(func(r *record) telemetry.Millis { return to(&r.Timing).After(from(&r.Timing)) }, unit), nil
}

// absentOperator implements an access log operator that never has a value. It
// returns dst unchanged.
func absentOperator(dst []byte, _ *record) ([]byte, valueKind) { return dst, kindAbsent }

// appendConstantZero is an operator that always prints 0. It is used for
// counters of events that cannot occur in this proxy.
func appendConstantZero(dst []byte, _ *record) ([]byte, valueKind) {
	return append(dst, '0'), kindRawJSON
}

// appendEmpty is an operator whose value is always the empty string, as opposed
// to absent.
func appendEmpty(dst []byte, _ *record) ([]byte, valueKind) { return dst, kindString }

// appendLocalReplyBody implements %LOCAL_REPLY_BODY%. The value may be empty
// but is never absent.
func appendLocalReplyBody(dst []byte, r *record) ([]byte, valueKind) {
	return append(dst, r.LocalReplyBody...), kindString
}
