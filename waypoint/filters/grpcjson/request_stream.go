package grpcjson

import (
	"bytes"
	"errors"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// A streamingRequestTranscoder is a body filter that converts the body of a
// client-streaming call while it streams. It produces one gRPC message for each
// element of a JSON array, or for each chunk of a google.api.HttpBody.
type streamingRequestTranscoder struct {
	*transcodedCall
	contentType       string
	memoryReservation *filter.MemoryReservation

	partialArrayElement      []byte // the part received so far
	bracketDepth             int    // open brackets, including the array's
	inString, afterBackslash bool
	jsonArrayEnded           bool
	messageCount             int
}

var errBodyNotJSONArray = errors.New("a streaming call requires a JSON array of messages")

// Data implements [filter.BodyFilter].
func (t *streamingRequestTranscoder) Data(p []byte, trailers *header.Fields) (out []byte, err error) {
	if t.requestIsHTTPBody {
		if len(p) > 0 {
			out, err = t.appendFrame(nil, p)
		}
	} else {
		out, err = t.scanArrayElements(p)
	}
	switch {
	case err != nil:
		return nil, encodeErrorReply(err)
	case len(t.partialArrayElement) > t.maxRequestBytes:
		return nil, requestTooLargeReply()
	case !t.memoryReservation.Resize(cap(t.partialArrayElement) + cap(out)):
		return nil, noMemoryReply()
	case trailers != nil && t.bracketDepth > 0:
		return nil, encodeErrorReply(errors.New("the body ends before the JSON array is closed"))
	}
	return out, nil
}

func (t *streamingRequestTranscoder) appendFrame(out, body []byte) ([]byte, error) {
	t.messageCount++
	return t.appendMessage(out, body, t.contentType, t.messageCount == 1, t.memoryReservation)
}

// scanArrayElements consumes p, the next part of a request body that is a JSON
// array. It returns one gRPC frame for each array element that is now complete.
// The scan only finds the element boundaries; an element's JSON is validated
// when it is converted.
func (t *streamingRequestTranscoder) scanArrayElements(p []byte) (out []byte, err error) {
	for _, c := range p {
		switch {
		case t.inString:
			t.inString = t.afterBackslash || c != '"'
			t.afterBackslash = !t.afterBackslash && c == '\\'
		case t.bracketDepth == 0 && (c == ' ' || c == '\t' || c == '\r' || c == '\n'):
			continue
		case t.bracketDepth == 0 && (t.jsonArrayEnded || c != '['):
			return nil, errBodyNotJSONArray
		case t.bracketDepth == 0:
			t.bracketDepth++
			continue
		case t.bracketDepth == 1 && (c == ',' || c == ']'):
			if out, err = t.flushArrayElement(out); err != nil {
				return nil, err
			}
			if c == ']' {
				t.bracketDepth = 0
				t.jsonArrayEnded = true
			}
			continue
		case c == '"':
			t.inString = true
		case c == '{' || c == '[':
			t.bracketDepth++
		case c == '}' || c == ']':
			t.bracketDepth--
			if t.bracketDepth == 1 { // send without waiting for the comma
				t.partialArrayElement = append(t.partialArrayElement, c)
				if out, err = t.flushArrayElement(out); err != nil {
					return nil, err
				}
				continue
			}
			if t.bracketDepth == 0 {
				return nil, errBodyNotJSONArray
			}
		}
		t.partialArrayElement = append(t.partialArrayElement, c)
	}
	return out, nil
}

// flushArrayElement appends the gRPC frame for the buffered array element to
// out, if there is such an element.
func (t *streamingRequestTranscoder) flushArrayElement(out []byte) ([]byte, error) {
	text := bytes.TrimSpace(t.partialArrayElement)
	t.partialArrayElement = nil
	if len(text) == 0 {
		return out, nil
	}
	return t.appendFrame(out, text)
}
