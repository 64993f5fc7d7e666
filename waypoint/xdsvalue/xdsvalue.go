// Package setting reads the values that occur all over Envoy's configuration: those that may be left out, fractions, and lists.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package xdsvalue

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// wrapper is a message around one value, which tells "not set" from zero: a UInt32Value, a BoolValue, a Percent.
type wrapperMessage[T any] interface {
	comparable
	GetValue() T
}

// Or returns the value in w, or otherwise if w is not set.
func Or[T any, W wrapperMessage[T]](w W, def T) T {
	var unset W
	if w == unset {
		return def
	}
	return w.GetValue()
}

// Duration returns d, or otherwise if d is not set.
func Duration(d *durationpb.Duration, def time.Duration) time.Duration {
	if d == nil {
		return def
	}
	return d.AsDuration()
}

// Fraction returns p as numbers; nil is 0 of 100.
func Fraction(p *typev3.FractionalPercent) (numerator, denominator uint32) {
	switch p.GetDenominator() {
	case typev3.FractionalPercent_TEN_THOUSAND:
		return p.GetNumerator(), 10_000
	case typev3.FractionalPercent_MILLION:
		return p.GetNumerator(), 1_000_000
	}
	return p.GetNumerator(), 100
}

// Each compiles the elements of a list, up to the first that fails. where is the format of that one's error, with its index: "rules[%d]: %w".
func CompileEach[M, C any](errFormat string, list []M, compile func(M) (C, error)) ([]C, error) {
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
