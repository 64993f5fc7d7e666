package exchange

import (
	"errors"
	"io"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// The methods here are what filters ask of a request: filter.Life, where they are explained.
var _ filter.Life = (*exchange)(nil)

func (e *exchange) PerRoute(name string) any {
	r := e.match()
	if r == nil {
		return nil
	}
	return r.FilterConfig(name, e.choice)
}

func (e *exchange) Route() (any, string) {
	r := e.match()
	if r == nil {
		return nil, ""
	}
	return r, e.clusterName(r)
}

func (e *exchange) ClearRoute() { e.route, e.routed, e.choice = nil, false, nil }

func (e *exchange) HasBody() bool {
	if e.x.Response != nil {
		return !e.answerEnds
	}
	return !e.noBody
}

// current is the way of the body whose message's head the filters see.
func (e *exchange) current() *passage {
	if e.x.Response != nil {
		return e.answerBody()
	}
	return &e.body.passage
}

func (e *exchange) PassBody(b filter.Body) {
	if e.HasBody() {
		p := e.current()
		p.list = append(p.list, b)
	}
}

func (e *exchange) ReadBody(limit int) (body []byte, complete bool, err error) {
	switch {
	case !e.HasBody():
		return nil, true, nil
	case e.x.Response != nil:
		return e.readAnswer(limit)
	}
	return e.readRequest(limit)
}

// readRequest is ReadBody before the request is routed. A timeout of the stream that passes meanwhile ends the reading.
func (e *exchange) readRequest(limit int) (body []byte, complete bool, err error) {
	if there, all := e.body.source().Buffered(); there == 0 && !all && !e.body.complete && !e.body.comes() {
		e.sendContinue()
	}
	down := e.down
	if !e.OnGone(func() { stopReading(down) }) {
		return nil, false, errNoAnswer
	}
	defer e.OnGone(nil)
	defer e.waited()
	err = e.body.readAhead(e.body.source(), limit, e.env.Budget, func(n int, _ error) {
		if !e.body.comes() {
			e.rec.BytesReceived += uint64(n)
		}
		e.touch()
	})
	if err != nil {
		e.body.refused = err == errNoRoom //nolint:errorlint // it is ours
		e.body.noteBroken(err)
		return nil, false, err
	}
	if e.body.complete {
		e.clientInTime()
	}
	body, complete = e.body.seen(limit)
	return body, complete, nil
}

// errNoAnswer: the client has gone, or its time is over.
var errNoAnswer = errors.New("client is no longer waiting for the response")

// answerBody returns the passage of the answer's body, which few answers need.
func (e *exchange) answerBody() *passage {
	if e.answer == nil {
		e.answer = &passage{}
	}
	if e.rare != nil && e.rare.text != "" { // it is all there
		e.answer.kept, e.answer.complete = append(e.answer.kept, e.rare.text...), true
		e.rare.text = ""
	}
	return e.answer
}

// readAnswer is ReadBody while the answer's head is with the filters.
func (e *exchange) readAnswer(limit int) (body []byte, complete bool, err error) {
	p := e.answerBody()
	if p.failed == nil {
		from := p.from(e.lease.Stream)
		p.failed = p.readAhead(from, limit, e.env.Budget, func(n int, err error) {
			if !p.comes() {
				e.rec.UpstreamWireBytesReceived += uint64(n)
			}
			e.touch()
			e.waited()
			if err == io.EOF {
				e.noteEnd(from.Trailer())
			}
		})
	}
	if p.failed != nil {
		return nil, false, p.failed
	}
	body, complete = p.seen(limit)
	return body, complete, nil
}

func (e *exchange) Trailer() *header.Fields {
	if !e.HasBody() {
		return nil
	}
	return e.current().trailer
}

func (e *exchange) OnEnd(f func()) {
	r := e.more()
	r.ends = append(r.ends, f)
}

func (e *exchange) Hold(n int) bool {
	if !e.env.Budget.Hold(int64(n)) {
		return false
	}
	e.more().held += int64(n)
	return true
}

func (e *exchange) Reserve() *filter.Reservation {
	r := filter.NewReservation(e.env.Budget)
	e.OnEnd(r.Close)
	return r
}

func (e *exchange) Trace(question *message.Head) { e.span.Inject((*carrier)(question)) }
