package filtertest

import (
	"bytes"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Life is the life of a request as a test wants it. Its zero value is that of a request without a body and without a route.
type Life struct {
	// Config is every filter's per-route configuration.
	Config any
	// To is the route, and Cluster where it leads.
	To      any
	Cluster string
	// Cleared counts the calls of ClearRoute.
	Cleared int

	// Body is the message's body, of which nothing has been sent on. Partial: there is more than that, which never comes.
	Body    []byte
	Partial bool
	// Trailers are those of Body.
	Trailers *header.Fields
	// Unreadable is the error of reading the body.
	Unreadable error
	// Bodies are those that PassBody has named since the last call of [Pass].
	Bodies []filter.Body
	// Given is what GiveBody has named; Set what SetBody has put in the body's place.
	Given filter.Source
	Set   []byte
	// Full: there is no memory to hold anything. Held is what filters hold.
	Full bool
	Held int

	// Left: the client gave up before the filter could wait.
	Left bool
	// Leaves is closed when the client gives up while a filter waits for something else than Wait; nil: it stays.
	Leaves chan struct{}
	// Slept is how long filters have waited. Nobody really does.
	Slept time.Duration

	ends []func()
}

var _ filter.Life = (*Life)(nil)

// LifeOf returns the life of an exchange that New or On has made.
func LifeOf(x *filter.Exchange) *Life { return x.Life.(*Life) }

// PerRoute returns Config.
func (l *Life) PerRoute(string) any { return l.Config }

// Route returns To and Cluster.
func (l *Life) Route() (any, string) { return l.To, l.Cluster }

// ClearRoute counts.
func (l *Life) ClearRoute() { l.Cleared++ }

// HasBody tells whether there is a body.
func (l *Life) HasBody() bool { return l.Body != nil }

// ReadBody returns Body, cut off at limit.
func (l *Life) ReadBody(limit int) ([]byte, bool, error) {
	if l.Unreadable != nil {
		return nil, false, l.Unreadable
	}
	return l.Body[:min(len(l.Body), limit)], len(l.Body) <= limit && !l.Partial, nil
}

// PassBody notes b.
func (l *Life) PassBody(b filter.Body) { l.Bodies = append(l.Bodies, b) }

// SetBody notes b, which is the body from now on.
func (l *Life) SetBody(b []byte) { l.Set, l.Body = b, b }

// TakeBody gives Body as a reader.
func (l *Life) TakeBody() filter.Source {
	if l.Body == nil {
		return nil
	}
	return &whole{bytes.NewReader(l.Body)}
}

// GiveBody notes s.
func (l *Life) GiveBody(s filter.Source) { l.Given = s }

// whole is a body that is there completely.
type whole struct{ *bytes.Reader }

func (w *whole) Buffered() (int, bool)   { return w.Len(), true }
func (w *whole) Trailer() *header.Fields { return nil }
func (w *whole) Close()                  {}

// Trailer returns Trailers.
func (l *Life) Trailer() *header.Fields { return l.Trailers }

// OnEnd notes f, for End.
func (l *Life) OnEnd(f func()) { l.ends = append(l.ends, f) }

// End ends the request.
func (l *Life) End() {
	for _, f := range l.ends {
		f()
	}
	l.ends = nil
}

// Hold adds to Held, unless Full.
func (l *Life) Hold(n int) bool {
	if l.Full {
		return false
	}
	l.Held += n
	return true
}

// Reserve returns a reservation that cannot take from the budget if Full is set.
func (l *Life) Reserve() *filter.Reservation { return filter.NewReservation(budget{full: l.Full}) }

type budget struct{ full bool }

func (b budget) Hold(int64) bool { return !b.full }
func (budget) Release(int64)     {}

// Wait adds to Slept.
func (l *Life) Wait(d time.Duration) bool {
	l.Slept += d
	return !l.Left
}

// OnGone calls f when Leaves is closed.
func (l *Life) OnGone(f func()) bool {
	if f != nil && l.Leaves != nil && !l.Left {
		go func() { <-l.Leaves; f() }()
	}
	return !l.Left || f == nil
}

// Interrupt does nothing: nobody waits for an endpoint.
func (l *Life) Interrupt() {}

// Trace does nothing.
func (l *Life) Trace(*message.Head) {}

// Pass sends pieces of a body through those that filters have named since the last call, and returns what comes out: in one text, and the
// trailers. trailers may be nil.
func Pass(x *filter.Exchange, trailers *header.Fields, pieces ...string) (string, error) {
	l := LifeOf(x)
	bodies := l.Bodies
	l.Bodies = nil
	if trailers == nil {
		trailers = &header.Fields{}
	}
	out := ""
	for i, piece := range append(pieces, "") {
		p, end := []byte(piece), (*header.Fields)(nil)
		if i == len(pieces) {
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
