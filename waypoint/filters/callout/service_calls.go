// Package callout provides helpers for filters that call an external service
// before a request may continue. It covers timeouts, sampling, reporting of
// service outages, and the headers that a service may change.
package callout

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// ErrAborted means that the client disconnected or the request timed out during
// a call to a service. The filter must not reply, and returns [filter.Abandon].
var ErrAborted = errors.New("client disconnected")

// CallExternalService runs the given function, which calls an external service
// on behalf of the request x, and returns its error. The function's context
// expires after timeout, or never if timeout is 0. The context is canceled with
// the cause [ErrAborted] when the request is aborted. If x has already been
// aborted, CallExternalService returns ErrAborted without running the function.
func CallExternalService(x *filter.Exchange, timeout time.Duration, call func(ctx context.Context) error) error {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	if !x.OnAbort(func() { cancel(ErrAborted) }) {
		return ErrAborted
	}
	defer x.OnAbort(nil)
	return CallWithTimeout(ctx, timeout, call)
}

// WaitUnlessAborted blocks until it receives from the channel ready. It returns
// [ErrAborted] if the request x is aborted first.
func WaitUnlessAborted(x *filter.Exchange, ready <-chan struct{}) error {
	return CallExternalService(x, 0, func(ctx context.Context) error {
		select {
		case <-ready:
			return nil
		case <-ctx.Done():
			return ErrAborted
		}
	})
}

// CallWithTimeout runs call with a context that expires after timeout, or never
// if timeout is 0. The context's cause includes the timeout, for use in log
// messages.
func CallWithTimeout(ctx context.Context, timeout time.Duration, call func(ctx context.Context) error) error {
	if timeout > 0 {
		var stop context.CancelFunc
		ctx, stop = context.WithTimeoutCause(ctx, timeout, timeoutError(timeout))
		defer stop()
	}
	return call(ctx)
}

type timeoutError time.Duration

func (e timeoutError) Error() string {
	return "no response within the timeout of " + time.Duration(e).String()
}
func (timeoutError) Unwrap() error { return context.DeadlineExceeded }

// SelectMetadata returns the metadata to send to an external service. It calls
// the function find for each of the given namespaces, and includes the results
// that are not nil.
func SelectMetadata(namespaces []string, find func(namespace string) *structpb.Struct) *corev3.Metadata {
	out := &corev3.Metadata{}
	for _, name := range namespaces {
		if s := find(name); s != nil {
			if out.FilterMetadata == nil {
				out.FilterMetadata = map[string]*structpb.Struct{}
			}
			out.FilterMetadata[name] = s
		}
	}
	return out
}

// TooLargeReply returns the 413 reply for a request whose body exceeds a limit.
// reason is written to the failure log.
func TooLargeReply(reason string) filter.Reply {
	return filter.Reply{
		Status:  http.StatusRequestEntityTooLarge,
		Body:    "Payload Too Large",
		Details: "request_payload_too_large",
		Cause:   failures.BadRequest,
		Reason:  reason,
	}
}

// A RequestFraction is the proportion of requests to which a feature applies.
type RequestFraction struct{ Numerator, Denominator uint64 }

// HundredPercent is the [RequestFraction] that selects every request.
var HundredPercent = RequestFraction{100, 100}

// RuntimeFraction returns the default value of f, or fallback if f is nil. The
// runtime key is ignored, because this proxy has no runtime layer.
func RuntimeFraction(f *corev3.RuntimeFractionalPercent, fallback RequestFraction) RequestFraction {
	if f == nil {
		return fallback
	}
	return RequestFractionFromProto(f.GetDefaultValue())
}

// RequestFractionFromProto converts p to a Fraction. A nil p selects no
// requests.
func RequestFractionFromProto(p *typev3.FractionalPercent) RequestFraction {
	numerator, denominator := xdsvalue.Fraction(p)
	return RequestFraction{uint64(numerator), uint64(denominator)}
}

// ShouldSampleRequest randomly decides whether a request is selected. It
// returns true with the probability f.
func (f RequestFraction) ShouldSampleRequest() bool { return f.SampleWithRand(rand.Uint64N) }

// SampleWithRand randomly decides whether a request is selected, and returns
// true with the probability f. It gets random numbers from the given function,
// which must return a number in [0, n).
func (f RequestFraction) SampleWithRand(draw func(n uint64) uint64) bool {
	return f.Numerator > 0 && (f.Numerator >= f.Denominator || draw(f.Denominator) < f.Numerator)
}

// FeatureEnabled returns the default value of the feature flag f, or true if f
// is nil. The runtime key is ignored, because this proxy has no runtime layer.
func FeatureEnabled(f *corev3.RuntimeFeatureFlag) bool {
	return f == nil || f.GetDefaultValue().GetValue()
}
