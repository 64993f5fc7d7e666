package filtertest

import (
	"bytes"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// FakeCallbacks is a configurable implementation of [filter.Callbacks] for
// tests. The zero value describes a request without a body or a route.
type FakeCallbacks struct {
	// PerRouteConfig is the per-route configuration of every filter.
	PerRouteConfig any
	// MatchedRoute and Cluster are the results of Route.
	MatchedRoute any
	Cluster      string
	// ClearRouteCalls counts the calls to ClearRoute.
	ClearRouteCalls int

	// Body is the message's body, none of which has been forwarded yet. If
	// BodyIncomplete is true, the body has more bytes that never arrive.
	Body           []byte
	BodyIncomplete bool
	// Trailers holds the trailers that follow Body.
	Trailers *header.Fields
	// ReadErr, if non-nil, is the error that ReadBody returns.
	ReadErr error
	// BodyFilters lists the filters passed to AddBodyFilter since the last call
	// to [RunBodyFilters].
	BodyFilters []filter.BodyFilter
	// BodySource is the argument of SetBodySource, and ReplacedBody is the
	// argument of SetBody.
	BodySource   filter.BodySource
	ReplacedBody []byte
	// If OutOfMemory is true, TryReserveMemory fails. ReservedMemoryBytes is
	// the total that filters have reserved with TryReserveMemory.
	OutOfMemory         bool
	ReservedMemoryBytes int
	// MemoryBudget is the budget of NewReservation. It may be nil.
	MemoryBudget filter.MemoryBudget

	// ClientAborted simulates a client that disconnected before the filter
	// began to wait.
	ClientAborted bool
	// ClientAbortSignal, when closed, simulates a client that disconnects while
	// a filter has an OnAbort callback registered. If it is nil, the client
	// stays connected.
	ClientAbortSignal chan struct{}
	// TotalWait is the sum of the durations passed to Wait, which does not
	// actually sleep.
	TotalWait time.Duration

	endCallbacks []func()
}

var _ filter.Callbacks = (*FakeCallbacks)(nil)

// GetFakeCallbacks returns the fake callbacks of an exchange created by [New]
// or [NewExchangeOnConn].
func GetFakeCallbacks(x *filter.Exchange) *FakeCallbacks { return x.Callbacks.(*FakeCallbacks) }

// PerRouteFilterConfig returns l.PerRouteConfig.
func (l *FakeCallbacks) PerRouteFilterConfig(string) any { return l.PerRouteConfig }

// Route returns l.MatchedRoute and l.Cluster.
func (l *FakeCallbacks) Route() (any, string) { return l.MatchedRoute, l.Cluster }

// ClearRoute increments l.ClearRouteCalls.
func (l *FakeCallbacks) ClearRoute() { l.ClearRouteCalls++ }

// HasBody reports whether l.Body is non-nil.
func (l *FakeCallbacks) HasBody() bool { return l.Body != nil }

// ReadBody returns l.Body truncated to limit bytes, or l.ReadErr if it is set.
func (l *FakeCallbacks) ReadBody(limit int) ([]byte, bool, error) {
	if l.ReadErr != nil {
		return nil, false, l.ReadErr
	}
	return l.Body[:min(len(l.Body), limit)], len(l.Body) <= limit && !l.BodyIncomplete, nil
}

// AddBodyFilter appends b to l.BodyFilters.
func (l *FakeCallbacks) AddBodyFilter(b filter.BodyFilter) { l.BodyFilters = append(l.BodyFilters, b) }

// SetBody stores b in l.Body and l.ReplacedBody.
func (l *FakeCallbacks) SetBody(b []byte) { l.ReplacedBody, l.Body = b, b }

// TakeBody returns a source that reads l.Body, or nil if there is no body.
func (l *FakeCallbacks) TakeBody() filter.BodySource {
	if l.Body == nil {
		return nil
	}
	return &completeBody{bytes.NewReader(l.Body)}
}

// SetBodySource stores s in l.BodySource.
func (l *FakeCallbacks) SetBodySource(s filter.BodySource) { l.BodySource = s }

// A completeBody is a [filter.BodySource] for a body that has fully arrived.
type completeBody struct{ *bytes.Reader }

func (w *completeBody) Buffered() (int, bool)   { return w.Len(), true }
func (w *completeBody) Trailer() *header.Fields { return nil }
func (w *completeBody) Close()                  {}

// Trailer returns l.Trailers.
func (l *FakeCallbacks) Trailer() *header.Fields { return l.Trailers }

// OnEnd registers f to be called by [FakeCallbacks.EndRequest].
func (l *FakeCallbacks) OnEnd(f func()) { l.endCallbacks = append(l.endCallbacks, f) }

// EndRequest simulates the end of the request by calling the functions passed
// to OnEnd.
func (l *FakeCallbacks) EndRequest() {
	for _, f := range l.endCallbacks {
		f()
	}
	l.endCallbacks = nil
}

// TryReserveMemory adds n to l.ReservedMemoryBytes. It returns false instead if
// l.OutOfMemory is set.
func (l *FakeCallbacks) TryReserveMemory(n int) bool {
	if l.OutOfMemory {
		return false
	}
	l.ReservedMemoryBytes += n
	return true
}

// NewReservation returns a memory reservation for a filter's buffer. If
// l.OutOfMemory is set, the reservation behaves as if the proxy were out of
// memory. Otherwise it uses l.MemoryBudget, or has no limit.
func (l *FakeCallbacks) NewReservation() *filter.MemoryReservation {
	budget := l.MemoryBudget
	if budget == nil || l.OutOfMemory {
		budget = fakeBudget{exhausted: l.OutOfMemory}
	}
	r := filter.NewReservation(budget)
	l.OnEnd(r.Close)
	return r
}

type fakeBudget struct{ exhausted bool }

func (b fakeBudget) TryReserve(int64) bool { return !b.exhausted }
func (fakeBudget) Release(int64)           {}

// SleepUnlessAborted adds d to l.TotalWait without sleeping. It returns false
// if l.ClientAborted is set.
func (l *FakeCallbacks) SleepUnlessAborted(d time.Duration) bool {
	l.TotalWait += d
	return !l.ClientAborted
}

// OnAbort calls f when the test closes the channel l.ClientAbortSignal. It
// returns false if l.ClientAborted is set and f is not nil.
func (l *FakeCallbacks) OnAbort(f func()) bool {
	if f != nil && l.ClientAbortSignal != nil && !l.ClientAborted {
		go func() { <-l.ClientAbortSignal; f() }()
	}
	return !l.ClientAborted || f == nil
}

// AbortRequest does nothing, because there is no upstream request to abort.
func (l *FakeCallbacks) AbortRequest() {}

// InjectTrace does nothing.
func (l *FakeCallbacks) InjectTrace(*message.Head) {}

// RunBodyFilters passes chunks through the body filters that were added since
// the last call, and returns their concatenated output. The filters may modify
// trailers, which may be nil.
func RunBodyFilters(x *filter.Exchange, trailers *header.Fields, chunks ...string) (string, error) {
	l := GetFakeCallbacks(x)
	bodies := l.BodyFilters
	l.BodyFilters = nil
	if trailers == nil {
		trailers = &header.Fields{}
	}
	out := ""
	for i, chunk := range append(chunks, "") {
		p, end := []byte(chunk), (*header.Fields)(nil)
		if i == len(chunks) {
			end = trailers
		}
		for _, b := range bodies {
			var err error
			if p, err = b.Data(p, end); err != nil {
				return out, err
			}
		}
		out += string(p)
	}
	return out, nil
}
