package grpcjson

import (
	"errors"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// transcodeStreamingResponse sets up the conversion of a server-streaming
// response, whose messages are forwarded as they arrive.
func (c *transcodedCall) transcodeStreamingResponse(x *filter.Exchange) {
	h := x.Response
	h.Fields.Del(header.ContentLength)
	h.Fields.Set(header.ContentType, c.streamContentType())
	memory := x.NewReservation()
	if c.responseIsHTTPBody { // the first message sets the content type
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
	x.AddBodyFilter(&responseStream{transcodedCall: c, memoryReservation: memory})
}

func (c *transcodedCall) streamContentType() string {
	if c.options.GetPrintOptions().GetStreamSseStyleDelimited() {
		return "text/event-stream"
	}
	return jsonContentType
}

// usesJSONArray reports whether the messages of a streaming response are
// written as a JSON array.
func (c *transcodedCall) usesJSONArray() bool {
	p := c.options.GetPrintOptions()
	return !c.responseIsHTTPBody && !p.GetStreamSseStyleDelimited() && !p.GetStreamNewlineDelimited()
}

// A responseStream is a body filter that converts the messages of a
// server-streaming response.
type responseStream struct {
	*transcodedCall
	partialFrame      []byte
	wroteMessage      bool
	memoryReservation *filter.MemoryReservation
}

// Data implements [filter.BodyFilter].
func (s *responseStream) Data(p []byte, trailers *header.Fields) (out []byte, _ error) {
	s.partialFrame = append(s.partialFrame, p...)
	for n := frameLength(s.partialFrame); n <= len(s.partialFrame); n = frameLength(s.partialFrame) {
		if !s.memoryReservation.Resize(cap(s.partialFrame) + cap(out)) {
			return nil, noMemoryReply()
		}
		text, _, err := s.decodeFrame(s.partialFrame, s.memoryReservation)
		if err != nil {
			return nil, err
		}
		out = s.appendDelimitedMessage(out, text)
		s.partialFrame = s.partialFrame[n:]
	}
	if len(s.partialFrame) == 0 {
		s.partialFrame = nil // an idle stream retains no memory
	}
	switch {
	case frameLength(s.partialFrame) > s.maxResponseBytes:
		return nil, errors.New("upstream gRPC message is too large to convert to JSON")
	case !s.memoryReservation.Resize(cap(s.partialFrame) + cap(out)):
		return nil, noMemoryReply()
	case trailers != nil && len(s.partialFrame) > 0:
		return nil, errMessageTruncated
	case trailers == nil || !s.usesJSONArray():
		return out, nil
	case !s.wroteMessage:
		out = append(out, '[')
	}
	return append(out, ']'), nil
}

// appendDelimitedMessage appends the converted message text to out, with the
// delimiters that the print options require.
func (s *responseStream) appendDelimitedMessage(out, text []byte) []byte {
	before, after := "[", ""
	p := s.options.GetPrintOptions()
	switch {
	case s.responseIsHTTPBody:
		before = ""
	case p.GetStreamSseStyleDelimited():
		before = "data: "
		after = "\n\n"
	case p.GetStreamNewlineDelimited():
		before = ""
		after = "\n"
	case s.wroteMessage:
		before = ","
	}
	s.wroteMessage = true
	return append(append(append(out, before...), text...), after...)
}
