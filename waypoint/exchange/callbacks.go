package exchange

import (
	"errors"
	"io"
	"iter"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// The exported methods in this file implement [filter.Callbacks], and are
// documented there.
var _ filter.Callbacks = (*exchange)(nil)

func (e *exchange) PerRouteFilterConfig(name string) any {
	r := e.matchRoute()
	if r == nil {
		return nil
	}
	return r.FilterConfig(name, e.weightedCluster)
}

func (e *exchange) Route() (any, string) {
	r := e.matchRoute()
	if r == nil {
		return nil, ""
	}
	return r, e.clusterName(r)
}

func (e *exchange) ClearRoute() {
	e.fwd.route = nil
	e.routed = false
	e.weightedCluster = nil
}

func (e *exchange) LaterFilters() iter.Seq[filter.HTTPFilter] {
	return func(yield func(filter.HTTPFilter) bool) {
		for _, f := range e.hcm.Filters[e.filtersRun:] {
			if !yield(f.HTTPFilter) {
				return
			}
		}
	}
}

func (e *exchange) OnAbort(f func()) bool { return e.fwd.deadlines.onAbort(f) }

func (e *exchange) AbortRequest() { e.fwd.deadlines.abort(endReasonFilterTimeout) }

func (e *exchange) SleepUnlessAborted(d time.Duration) bool { return e.fwd.deadlines.sleep(d) }

func (e *exchange) HasBody() bool {
	if e.x.Response != nil {
		return !e.noResponseBody
	}
	return !e.noRequestBody
}

// activeBodyFilters returns the body filter chain of the message that the
// filters are processing, which is the response if there is one and the request
// otherwise.
func (e *exchange) activeBodyFilters() *bodyFilterChain {
	if e.x.Response != nil {
		return e.ensureResponseFilters()
	}
	return &e.fwd.body.bodyFilterChain
}

func (e *exchange) AddBodyFilter(b filter.BodyFilter) {
	if e.HasBody() {
		c := e.activeBodyFilters()
		c.filters = append(c.filters, b)
	}
}

func (e *exchange) ReadBody(limit int) (body []byte, complete bool, err error) {
	switch {
	case !e.HasBody():
		return nil, true, nil
	case e.x.Response != nil:
		return e.readResponseBody(limit)
	}
	return e.readRequestBody(limit)
}

// readRequestBody implements ReadBody for the request. A stream timeout or a
// client reset interrupts the read.
func (e *exchange) readRequestBody(limit int) (body []byte, complete bool, err error) {
	available, all := e.fwd.body.source().Buffered()
	if available == 0 && !all && !e.fwd.body.complete && !e.fwd.body.hasReplacementBody() {
		e.send100Continue()
	}
	down := e.downstream
	if !e.fwd.deadlines.onAbort(func() { stopReading(down) }) {
		return nil, false, errRequestAborted
	}
	defer e.fwd.deadlines.onAbort(nil)
	defer e.fwd.deadlines.markClockStale()
	err = e.fwd.body.readAhead(e.fwd.body.source(), limit, e.budget(), func(n int, _ error) {
		if !e.fwd.body.hasReplacementBody() {
			e.fwd.rec.BytesReceived += uint64(n)
		}
		e.fwd.deadlines.markActivity()
	})
	if err != nil {
		e.fwd.body.recordReadError(err)
		return nil, false, err
	}
	if e.fwd.body.complete {
		e.fwd.deadlines.stopRequestTimeout()
	}
	body, complete = e.fwd.body.peek(limit)
	return body, complete, nil
}

// errRequestAborted means that the client has disconnected or the request has
// timed out.
var errRequestAborted = errors.New("client is no longer waiting for the response")

// ensureResponseFilters returns the body filter chain of the response. It is
// allocated on first use, because few responses need it.
func (e *exchange) ensureResponseFilters() *bodyFilterChain {
	if e.responseFilters == nil {
		e.responseFilters = &bodyFilterChain{}
	}
	// A local reply's body is complete.
	if e.optional != nil && e.optional.replyBody != "" {
		e.responseFilters.buffered = append(e.responseFilters.buffered,
			e.optional.replyBody...)
		e.responseFilters.complete = true
		e.optional.replyBody = ""
	}
	return e.responseFilters
}

// readResponseBody implements ReadBody while the filters are processing the
// response headers.
func (e *exchange) readResponseBody(limit int) (body []byte, complete bool, err error) {
	c := e.ensureResponseFilters()
	if c.readErr == nil {
		from := c.currentBody(e.fwd.lease.Stream)
		c.readErr = c.readAhead(from, limit, e.budget(), func(n int, err error) {
			if !c.hasReplacementBody() {
				e.fwd.rec.UpstreamWireBytesReceived += uint64(n)
			}
			e.fwd.deadlines.markActivity()
			e.fwd.deadlines.markClockStale()
			if err == io.EOF {
				e.recordResponseEnd(from.Trailer())
			}
		})
	}
	if c.readErr != nil {
		return nil, false, c.readErr
	}
	body, complete = c.peek(limit)
	return body, complete, nil
}

func (e *exchange) Trailer() *header.Fields {
	if !e.HasBody() {
		return nil
	}
	return e.activeBodyFilters().trailer
}

func (e *exchange) OnEnd(f func()) {
	r := e.ensureOptional()
	r.endCallbacks = append(r.endCallbacks, f)
}

func (e *exchange) TryReserveMemory(n int) bool {
	held := &e.ensureOptional().heldByFilters
	return held.resize(e.budget(), held.bytes+n)
}

func (e *exchange) NewReservation() *filter.MemoryReservation {
	r := filter.NewReservation(e.budget())
	e.OnEnd(r.Close)
	return r
}

func (e *exchange) InjectTrace(request *message.Head) { e.span.Inject((*traceCarrier)(request)) }

// ReceivedHeaders returns the request headers as the first filter saw them, or
// nil if no filter has run. [filter.Exchange.Redact] uses it.
func (e *exchange) ReceivedHeaders() *message.Head { return e.recheck.snapshots.First() }
