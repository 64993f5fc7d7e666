package grpcjson

import (
	"bytes"
	"errors"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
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
func (l *streamingRequestTranscoder) Data(p []byte, trailers *header.Fields) (out []byte, err error) {
	if l.requestIsHTTPBody {
		if len(p) > 0 {
			out, err = l.appendFrame(nil, p)
		}
	} else {
		out, err = l.scanArrayElements(p)
	}
	switch {
	case err != nil:
		return nil, encodeErrorReply(err)
	case len(l.partialArrayElement) > l.maxRequestBytes:
		return nil, requestTooLargeReply()
	case !l.memoryReservation.Resize(cap(l.partialArrayElement) + cap(out)):
		return nil, noMemoryReply()
	case trailers != nil && l.bracketDepth > 0:
		return nil, encodeErrorReply(errors.New("the body ends before the JSON array is closed"))
	}
	return out, nil
}

func (l *streamingRequestTranscoder) appendFrame(out, body []byte) ([]byte, error) {
	l.messageCount++
	return l.appendMessage(out, body, l.contentType, l.messageCount == 1, l.memoryReservation)
}

// scanArrayElements consumes p, the next part of a request body that is a JSON
// array. It returns one gRPC frame for each array element that is now complete.
// The scan only finds the element boundaries; an element's JSON is validated
// when it is converted.
func (l *streamingRequestTranscoder) scanArrayElements(p []byte) (out []byte, err error) {
	for _, c := range p {
		switch {
		case l.inString:
			l.inString, l.afterBackslash = l.afterBackslash || c != '"', !l.afterBackslash && c == '\\'
		case l.bracketDepth == 0 && (c == ' ' || c == '\t' || c == '\r' || c == '\n'):
			continue
		case l.bracketDepth == 0 && (l.jsonArrayEnded || c != '['):
			return nil, errBodyNotJSONArray
		case l.bracketDepth == 0:
			l.bracketDepth++
			continue
		case l.bracketDepth == 1 && (c == ',' || c == ']'):
			if out, err = l.flushArrayElement(out); err != nil {
				return nil, err
			}
			if c == ']' {
				l.bracketDepth, l.jsonArrayEnded = 0, true
			}
			continue
		case c == '"':
			l.inString = true
		case c == '{' || c == '[':
			l.bracketDepth++
		case c == '}' || c == ']':
			if l.bracketDepth--; l.bracketDepth == 1 { // send without waiting for the comma
				l.partialArrayElement = append(l.partialArrayElement, c)
				if out, err = l.flushArrayElement(out); err != nil {
					return nil, err
				}
				continue
			}
			if l.bracketDepth == 0 {
				return nil, errBodyNotJSONArray
			}
		}
		l.partialArrayElement = append(l.partialArrayElement, c)
	}
	return out, nil
}

// flushArrayElement appends the gRPC frame for the buffered array element to
// out, if there is such an element.
func (l *streamingRequestTranscoder) flushArrayElement(out []byte) ([]byte, error) {
	text := bytes.TrimSpace(l.partialArrayElement)
	if l.partialArrayElement = nil; len(text) == 0 {
		return out, nil
	}
	return l.appendFrame(out, text)
}
