package filtertest

import (
	"bytes"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Life is the life of a request as a test wants it. Its zero value is that of a request without a body and without a route.
type FakeCallbacks struct {
	// Config is every filter's per-route configuration.
	PerRouteConfig any
	// To is the route, and Cluster where it leads.
	MatchedRoute any
	Cluster      string
	// Cleared counts the calls of ClearRoute.
	ClearRouteCalls int

	// Body is the message's body, of which nothing has been sent on. Partial: there is more than that, which never comes.
	Body           []byte
	BodyIncomplete bool
	// Trailers are those of Body.
	Trailers *header.Fields
	// Unreadable is the error of reading the body.
	ReadErr error
	// Bodies are those that PassBody has named since the last call of [Pass].
	BodyFilters []filter.BodyFilter
	// Given is what GiveBody has named; Set what SetBody has put in the body's place.
	BodySource   filter.BodySource
	ReplacedBody []byte
	// Full: there is no memory to hold anything. Held is what filters hold.
	BudgetExhausted bool
	HeldBytes       int

	// Left: the client gave up before the filter could wait.
	Aborted bool
	// Leaves is closed when the client gives up while a filter waits for something else than Wait; nil: it stays.
	Abort chan struct{}
	// Slept is how long filters have waited. Nobody really does.
	TotalWait time.Duration

	endCallbacks []func()
}

var _ filter.Callbacks = (*FakeCallbacks)(nil)

// LifeOf returns the life of an exchange that New or On has made.
func CallbacksOf(x *filter.Exchange) *FakeCallbacks { return x.Callbacks.(*FakeCallbacks) }

// PerRoute returns Config.
func (l *FakeCallbacks) PerRoute(string) any { return l.PerRouteConfig }

// Route returns To and Cluster.
func (l *FakeCallbacks) Route() (any, string) { return l.MatchedRoute, l.Cluster }

// ClearRoute counts.
func (l *FakeCallbacks) ClearRoute() { l.ClearRouteCalls++ }

// HasBody tells whether there is a body.
func (l *FakeCallbacks) HasBody() bool { return l.Body != nil }

// ReadBody returns Body, cut off at limit.
func (l *FakeCallbacks) ReadBody(limit int) ([]byte, bool, error) {
	if l.ReadErr != nil {
		return nil, false, l.ReadErr
	}
	return l.Body[:min(len(l.Body), limit)], len(l.Body) <= limit && !l.BodyIncomplete, nil
}

// PassBody notes b.
func (l *FakeCallbacks) AddBodyFilter(b filter.BodyFilter) { l.BodyFilters = append(l.BodyFilters, b) }

// SetBody notes b, which is the body from now on.
func (l *FakeCallbacks) SetBody(b []byte) { l.ReplacedBody, l.Body = b, b }

// TakeBody gives Body as a reader.
func (l *FakeCallbacks) TakeBody() filter.BodySource {
	if l.Body == nil {
		return nil
	}
	return &completeBody{bytes.NewReader(l.Body)}
}

// GiveBody notes s.
func (l *FakeCallbacks) SetBodySource(s filter.BodySource) { l.BodySource = s }

// whole is a body that is there completely.
type completeBody struct{ *bytes.Reader }

func (w *completeBody) Buffered() (int, bool)   { return w.Len(), true }
func (w *completeBody) Trailer() *header.Fields { return nil }
func (w *completeBody) Close()                  {}

// Trailer returns Trailers.
func (l *FakeCallbacks) Trailer() *header.Fields { return l.Trailers }

// OnEnd notes f, for End.
func (l *FakeCallbacks) OnEnd(f func()) { l.endCallbacks = append(l.endCallbacks, f) }

// End ends the request.
func (l *FakeCallbacks) End() {
	for _, f := range l.endCallbacks {
		f()
	}
	l.endCallbacks = nil
}

// Hold adds to Held, unless Full.
func (l *FakeCallbacks) Hold(n int) bool {
	if l.BudgetExhausted {
		return false
	}
	l.HeldBytes += n
	return true
}

// Reserve returns a reservation that cannot take from the budget if Full is set.
func (l *FakeCallbacks) Reserve() *filter.Reservation {
	return filter.NewReservation(fakeBudget{exhausted: l.BudgetExhausted})
}

type fakeBudget struct{ exhausted bool }

func (b fakeBudget) Hold(int64) bool { return !b.exhausted }
func (fakeBudget) Release(int64)     {}

// Wait adds to Slept.
func (l *FakeCallbacks) Wait(d time.Duration) bool {
	l.TotalWait += d
	return !l.Aborted
}

// OnGone calls f when Leaves is closed.
func (l *FakeCallbacks) OnAbort(f func()) bool {
	if f != nil && l.Abort != nil && !l.Aborted {
		go func() { <-l.Abort; f() }()
	}
	return !l.Aborted || f == nil
}

// Interrupt does nothing: nobody waits for an endpoint.
func (l *FakeCallbacks) Interrupt() {}

// Trace does nothing.
func (l *FakeCallbacks) InjectTrace(*message.Head) {}

// Pass sends pieces of a body through those that filters have named since the last call, and returns what comes out: in one text, and the
// trailers. trailers may be nil.
func RunBodyFilters(x *filter.Exchange, trailers *header.Fields, chunks ...string) (string, error) {
	l := CallbacksOf(x)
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
