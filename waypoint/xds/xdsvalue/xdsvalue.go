// Package xdsvalue reads the kinds of values that occur throughout Envoy's
// configuration: optional wrapper values, durations, fractions and lists.
package xdsvalue

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// A wrapperMessage is a protobuf message that wraps one value to distinguish
// unset from zero, such as UInt32Value, BoolValue or Percent.
type wrapperMessage[T any] interface {
	comparable
	GetValue() T
}

// ValueOr returns the value in the protobuf wrapper w, or the default def if w
// is nil.
func ValueOr[T any, W wrapperMessage[T]](w W, def T) T {
	var unset W
	if w == unset {
		return def
	}
	return w.GetValue()
}

// DurationOr returns d as a time.Duration, or def if d is nil.
func DurationOr(d *durationpb.Duration, def time.Duration) time.Duration {
	if d == nil {
		return def
	}
	return d.AsDuration()
}

// Timeout is like [DurationOr] for a limit that 0 disables. Envoy reads whole
// milliseconds, so less than one disables it too.
func Timeout(d *durationpb.Duration, def time.Duration) time.Duration {
	return DurationOr(d, def).Truncate(time.Millisecond)
}

// Fraction returns the numerator and denominator of p. If p is nil, it returns
// 0 and 100.
func Fraction(p *typev3.FractionalPercent) (numerator, denominator uint32) {
	switch p.GetDenominator() {
	case typev3.FractionalPercent_TEN_THOUSAND:
		return p.GetNumerator(), 10_000
	case typev3.FractionalPercent_MILLION:
		return p.GetNumerator(), 1_000_000
	}
	return p.GetNumerator(), 100
}

// Map converts each element of a repeated xDS field with the given function and
// returns the results. It stops at the first error, and wraps it with
// errFormat, which receives the element's index and the error, as in
// "rules[%d]: %w".
func Map[M, C any](errFormat string, list []M, compile func(M) (C, error)) ([]C, error) {
	out := slices.Grow([]C(nil), len(list))
	for i, m := range list {
		c, err := compile(m)
		if err != nil {
			return nil, fmt.Errorf(errFormat, i, err)
		}
		out = append(out, c)
	}
	return out, nil
}
