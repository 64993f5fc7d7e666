package grpcjson

import (
	"errors"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// many lets the messages of a service that gives many pass as they come.
func (c *call) many(x *filter.Exchange) {
	h := x.Response
	h.Fields.Del(header.ContentLength)
	h.Fields.Set(header.ContentType, c.streamType())
	memory := x.Reserve()
	if c.rawOut { // the first message says what all of them are
		b, _, err := x.ReadBody(frameHead)
		if err == nil && frameLength(b) <= c.longestAnswer {
			b, _, err = x.ReadBody(frameLength(b))
		}
		if err != nil {
			callout.ReadFailed(x, err)
			return
		}
		if _, contentType, err := c.first(b, memory); err == nil {
			setType(h, strings.Clone(contentType))
		}
	}
	x.PassBody(&stream{call: c, memory: memory})
}

func (c *call) streamType() string {
	if c.options.GetPrintOptions().GetStreamSseStyleDelimited() {
		return "text/event-stream"
	}
	return jsonType
}

// brackets tells whether the messages of a stream are written as a list.
func (c *call) brackets() bool {
	p := c.options.GetPrintOptions()
	return !c.rawOut && !p.GetStreamSseStyleDelimited() && !p.GetStreamNewlineDelimited()
}

// stream is the body of such an answer.
type stream struct {
	*call
	came   []byte // of a message that is not all there
	some   bool
	memory *filter.Reservation
}

// Data implements [filter.Body].
func (s *stream) Data(p []byte, trailers *header.Fields) (out []byte, _ error) {
	s.came = append(s.came, p...)
	for n := frameLength(s.came); n <= len(s.came); n = frameLength(s.came) {
		if !s.memory.Resize(cap(s.came) + cap(out)) {
			return nil, noMemory()
		}
		text, _, err := s.first(s.came, s.memory)
		if err != nil {
			return nil, err
		}
		out, s.came = s.appendDelimited(out, text), s.came[n:]
	}
	if len(s.came) == 0 {
		s.came = nil // a stream that waits keeps nothing
	}
	switch {
	case frameLength(s.came) > s.longestAnswer:
		return nil, errors.New("upstream gRPC message is too large to convert to JSON")
	case !s.memory.Resize(cap(s.came) + cap(out)):
		return nil, noMemory()
	case trailers != nil && len(s.came) > 0:
		return nil, errCut
	case trailers == nil || !s.brackets():
		return out, nil
	case !s.some:
		out = append(out, '[')
	}
	return append(out, ']'), nil
}

// appendDelimited appends a message as it stands among others.
func (s *stream) appendDelimited(out, text []byte) []byte {
	before, after := "[", ""
	switch p := s.options.GetPrintOptions(); {
	case s.rawOut:
		before = ""
	case p.GetStreamSseStyleDelimited():
		before, after = "data: ", "\n\n"
	case p.GetStreamNewlineDelimited():
		before, after = "", "\n"
	case s.some:
		before = ","
	}
	s.some = true
	return append(append(append(out, before...), text...), after...)
}
