// Package consult is what filters have in common that ask a service about a request before it may go on: how long they wait, for which
// requests they ask, what the log says when the service fails, and which headers a service may add.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// ErrGone means that the client gave up while the service was asked, or its time was over. Nobody is left to answer: the filter returns
// [filter.Abandon].
var ErrAborted = errors.New("client disconnected")

// Wait calls ask, whose context ends after timeout (0: never), and as soon as the client gives up; then the error is ErrGone.
func Call(x *filter.Exchange, timeout time.Duration, call func(ctx context.Context) error) error {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	if !x.OnAbort(func() { cancel(ErrAborted) }) {
		return ErrAborted
	}
	defer x.OnAbort(nil)
	return CallWithTimeout(ctx, timeout, call)
}

// Await waits for news, or until the client gives up: then the error is ErrGone.
func WaitFor(x *filter.Exchange, ready <-chan struct{}) error {
	return Call(x, 0, func(ctx context.Context) error {
		select {
		case <-ready:
			return nil
		case <-ctx.Done():
			return ErrAborted
		}
	})
}

// Within calls ask with a context that ends after timeout (0: never), with a cause that names it, for whoever reads the log.
func CallWithTimeout(ctx context.Context, timeout time.Duration, call func(ctx context.Context) error) error {
	if timeout > 0 {
		var stop context.CancelFunc
		ctx, stop = context.WithTimeoutCause(ctx, timeout, timeoutError(timeout))
		defer stop()
	}
	return call(ctx)
}

type timeoutError time.Duration

func (d timeoutError) Error() string {
	return "no response within the timeout of " + time.Duration(d).String()
}
func (timeoutError) Unwrap() error { return context.DeadlineExceeded }

// Metadata is what a service is told of metadata: those of the namespaces that find has.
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

// TooLong is the answer to a request whose body is longer than allowed. why is for the log.
func PayloadTooLargeReply(reason string) filter.Reply {
	return filter.Reply{
		Status: http.StatusRequestEntityTooLarge, Body: "Payload Too Large", Details: "request_payload_too_large",
		Cause: failures.BadRequest, Reason: reason,
	}
}

// Share is a fraction of requests.
type Fraction struct{ Numerator, Denominator uint64 }

// All is the share of everything.
var AllRequests = Fraction{100, 100}

// NewShare reads the default value of a fraction: there is no runtime that could have another one. nil: otherwise.
func RuntimeFraction(f *corev3.RuntimeFractionalPercent, fallback Fraction) Fraction {
	if f == nil {
		return fallback
	}
	return NewFraction(f.GetDefaultValue())
}

// ShareOf reads a fraction; nil is none.
func NewFraction(p *typev3.FractionalPercent) Fraction {
	numerator, denominator := xdsvalue.Fraction(p)
	return Fraction{uint64(numerator), uint64(denominator)}
}

// Hits tells whether a request is in the share, by chance.
func (s Fraction) Sample() bool { return s.SampleWith(rand.Uint64N) }

// HitsBy is Hits with dice of the caller's: draw returns a number below n.
func (s Fraction) SampleWith(draw func(n uint64) uint64) bool {
	return s.Numerator > 0 && (s.Numerator >= s.Denominator || draw(s.Denominator) < s.Numerator)
}

// Enabled reads the default value of a feature flag: there is no runtime that could have another one. nil: it is on.
func IsEnabled(f *corev3.RuntimeFeatureFlag) bool { return f == nil || f.GetDefaultValue().GetValue() }
