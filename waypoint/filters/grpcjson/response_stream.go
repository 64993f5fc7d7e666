package grpcjson

import (
	"errors"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// many lets the messages of a service that gives many pass as they come.
func (c *transcodedCall) transcodeStreamingResponse(x *filter.Exchange) {
	h := x.Response
	h.Fields.Del(header.ContentLength)
	h.Fields.Set(header.ContentType, c.streamContentType())
	memory := x.Reserve()
	if c.rawResponse { // the first message says what all of them are
		b, _, err := x.ReadBody(frameHeaderLen)
		if err == nil && frameLength(b) <= c.maxResponseBytes {
			b, _, err = x.ReadBody(frameLength(b))
		}
		if err != nil {
			callout.HandleReadError(x, err)
			return
		}
		if _, contentType, err := c.decodeFrame(b, memory); err == nil {
			setContentType(h, strings.Clone(contentType))
		}
	}
	x.AddBodyFilter(&responseStream{transcodedCall: c, memory: memory})
}

func (c *transcodedCall) streamContentType() string {
	if c.options.GetPrintOptions().GetStreamSseStyleDelimited() {
		return "text/event-stream"
	}
	return jsonContentType
}

// brackets tells whether the messages of a stream are written as a list.
func (c *transcodedCall) usesJSONArray() bool {
	p := c.options.GetPrintOptions()
	return !c.rawResponse && !p.GetStreamSseStyleDelimited() && !p.GetStreamNewlineDelimited()
}

// stream is the body of such an answer.
type responseStream struct {
	*transcodedCall
	partialFrame []byte // of a message that is not all there
	wroteMessage bool
	memory       *filter.Reservation
}

// Data implements [filter.Body].
func (s *responseStream) Data(p []byte, trailers *header.Fields) (out []byte, _ error) {
	s.partialFrame = append(s.partialFrame, p...)
	for n := frameLength(s.partialFrame); n <= len(s.partialFrame); n = frameLength(s.partialFrame) {
		if !s.memory.Resize(cap(s.partialFrame) + cap(out)) {
			return nil, noMemoryReply()
		}
		text, _, err := s.decodeFrame(s.partialFrame, s.memory)
		if err != nil {
			return nil, err
		}
		out, s.partialFrame = s.appendDelimited(out, text), s.partialFrame[n:]
	}
	if len(s.partialFrame) == 0 {
		s.partialFrame = nil // a stream that waits keeps nothing
	}
	switch {
	case frameLength(s.partialFrame) > s.maxResponseBytes:
		return nil, errors.New("upstream gRPC message is too large to convert to JSON")
	case !s.memory.Resize(cap(s.partialFrame) + cap(out)):
		return nil, noMemoryReply()
	case trailers != nil && len(s.partialFrame) > 0:
		return nil, errTruncated
	case trailers == nil || !s.usesJSONArray():
		return out, nil
	case !s.wroteMessage:
		out = append(out, '[')
	}
	return append(out, ']'), nil
}

// appendDelimited appends a message as it stands among others.
func (s *responseStream) appendDelimited(out, text []byte) []byte {
	before, after := "[", ""
	switch p := s.options.GetPrintOptions(); {
	case s.rawResponse:
		before = ""
	case p.GetStreamSseStyleDelimited():
		before, after = "data: ", "\n\n"
	case p.GetStreamNewlineDelimited():
		before, after = "", "\n"
	case s.wroteMessage:
		before = ","
	}
	s.wroteMessage = true
	return append(append(append(out, before...), text...), after...)
}
