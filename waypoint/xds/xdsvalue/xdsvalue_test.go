package xdsvalue

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

func TestDefaultAppliesToUnsetValueButNotToZero(t *testing.T) {
	if ValueOr(wrapperspb.UInt32(0), 7) != 0 || ValueOr((*wrapperspb.UInt32Value)(nil), 7) != 7 {
		t.Error("ValueOr() does not distinguish zero from unset, want 0 and the default")
	}
	if DurationOr(durationpb.New(0), time.Second) != 0 || DurationOr(nil, time.Second) != time.Second {
		t.Error("DurationOr() does not distinguish zero from unset, want 0 and the default")
	}
}

func TestFractionSupportsEveryDenominator(t *testing.T) {
	for denominator, want := range map[typev3.FractionalPercent_DenominatorType]uint32{
		typev3.FractionalPercent_HUNDRED: 100, typev3.FractionalPercent_TEN_THOUSAND: 10_000,
		typev3.FractionalPercent_MILLION: 1_000_000, -1: 100,
	} {
		if n, of := Fraction(&typev3.FractionalPercent{Numerator: 3, Denominator: denominator}); n != 3 || of != want {
			t.Errorf("Fraction(3, %v) = %d of %d, want 3 of %v", denominator, n, of, want)
		}
	}
}
