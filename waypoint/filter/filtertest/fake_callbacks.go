package filtertest

import (
	"bytes"
	"iter"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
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
	// Later holds the result of LaterFilters.
	Later []filter.HTTPFilter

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
	// TotalWait is the sum of the durations passed to SleepUnlessAborted, which does not
	// actually sleep.
	TotalWait time.Duration

	endCallbacks []func()
}

var _ filter.Callbacks = (*FakeCallbacks)(nil)

// GetFakeCallbacks returns the fake callbacks of an exchange created by [New]
// or [NewExchangeOnConn].
func GetFakeCallbacks(x *filter.Exchange) *FakeCallbacks { return x.Callbacks.(*FakeCallbacks) }

// PerRouteFilterConfig returns c.PerRouteConfig.
func (c *FakeCallbacks) PerRouteFilterConfig(string) any { return c.PerRouteConfig }

// Route returns c.MatchedRoute and c.Cluster.
func (c *FakeCallbacks) Route() (any, string) { return c.MatchedRoute, c.Cluster }

// ClearRoute increments c.ClearRouteCalls.
func (c *FakeCallbacks) ClearRoute() { c.ClearRouteCalls++ }

// HasBody reports whether c.Body is non-nil.
func (c *FakeCallbacks) HasBody() bool { return c.Body != nil }

// ReadBody returns c.Body truncated to limit bytes, or c.ReadErr if it is set.
func (c *FakeCallbacks) ReadBody(limit int) ([]byte, bool, error) {
	if c.ReadErr != nil {
		return nil, false, c.ReadErr
	}
	return c.Body[:min(len(c.Body), limit)], len(c.Body) <= limit && !c.BodyIncomplete, nil
}

// AddBodyFilter appends b to c.BodyFilters.
func (c *FakeCallbacks) AddBodyFilter(b filter.BodyFilter) { c.BodyFilters = append(c.BodyFilters, b) }

// SetBody stores b in c.Body and c.ReplacedBody.
func (c *FakeCallbacks) SetBody(b []byte) {
	c.ReplacedBody = b
	c.Body = b
}

// TakeBody returns a source that reads c.Body, or nil if there is no body.
func (c *FakeCallbacks) TakeBody() filter.BodySource {
	if c.Body == nil {
		return nil
	}
	return &completeBody{bytes.NewReader(c.Body)}
}

// SetBodySource stores s in c.BodySource.
func (c *FakeCallbacks) SetBodySource(s filter.BodySource) { c.BodySource = s }

// A completeBody is a [filter.BodySource] for a body that has fully arrived.
type completeBody struct{ *bytes.Reader }

func (b *completeBody) Buffered() (int, bool)   { return b.Len(), true }
func (b *completeBody) Trailer() *header.Fields { return nil }
func (b *completeBody) Close()                  {}

// Trailer returns c.Trailers.
func (c *FakeCallbacks) Trailer() *header.Fields { return c.Trailers }

// OnEnd registers f to be called by [FakeCallbacks.EndRequest].
func (c *FakeCallbacks) OnEnd(f func()) { c.endCallbacks = append(c.endCallbacks, f) }

// EndRequest simulates the end of the request by calling the functions passed
// to OnEnd.
func (c *FakeCallbacks) EndRequest() {
	for _, f := range c.endCallbacks {
		f()
	}
	c.endCallbacks = nil
}

// TryReserveMemory adds n to c.ReservedMemoryBytes. It returns false instead if
// c.OutOfMemory is set.
func (c *FakeCallbacks) TryReserveMemory(n int) bool {
	if c.OutOfMemory {
		return false
	}
	c.ReservedMemoryBytes += n
	return true
}

// NewReservation returns a memory reservation for a filter's buffer. If
// c.OutOfMemory is set, the reservation behaves as if the proxy were out of
// memory. Otherwise it uses c.MemoryBudget, or has no limit.
func (c *FakeCallbacks) NewReservation() *filter.MemoryReservation {
	budget := c.MemoryBudget
	if budget == nil || c.OutOfMemory {
		budget = fakeBudget{exhausted: c.OutOfMemory}
	}
	r := filter.NewReservation(budget)
	c.OnEnd(r.Close)
	return r
}

type fakeBudget struct{ exhausted bool }

func (b fakeBudget) TryReserve(int64) bool { return !b.exhausted }
func (fakeBudget) Release(int64)           {}

// SleepUnlessAborted adds d to c.TotalWait without sleeping. It returns false
// if c.ClientAborted is set.
func (c *FakeCallbacks) SleepUnlessAborted(d time.Duration) bool {
	c.TotalWait += d
	return !c.ClientAborted
}

// OnAbort calls f when the test closes the channel c.ClientAbortSignal. It
// returns false if c.ClientAborted is set and f is not nil.
func (c *FakeCallbacks) OnAbort(f func()) bool {
	if f != nil && c.ClientAbortSignal != nil && !c.ClientAborted {
		go func() {
			<-c.ClientAbortSignal
			f()
		}()
	}
	return !c.ClientAborted || f == nil
}

// AbortRequest does nothing, because there is no upstream request to abort.
func (c *FakeCallbacks) AbortRequest() {}

// InjectTrace does nothing.
func (c *FakeCallbacks) InjectTrace(*message.Head) {}

// RunBodyFilters passes chunks through the body filters that were added since
// the last call, and returns their concatenated output. The filters may modify
// trailers, which may be nil.
func RunBodyFilters(x *filter.Exchange, trailers *header.Fields, chunks ...string) (string, error) {
	c := GetFakeCallbacks(x)
	bodies := c.BodyFilters
	c.BodyFilters = nil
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

// LaterFilters yields c.Later.
func (c *FakeCallbacks) LaterFilters() iter.Seq[filter.HTTPFilter] { return slices.Values(c.Later) }
