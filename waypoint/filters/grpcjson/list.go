package grpcjson

import (
	"bytes"
	"errors"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// list makes messages of the body of a call that takes many, while it passes: one of each element of a list in JSON, or of each piece of a raw body.
type list struct {
	*call
	contentType string
	memory      *filter.Reservation

	element         []byte // as much of it as has come
	depth           int    // of brackets, the list's own among them
	quoted, escaped bool
	closed          bool
	sent            int // messages
}

var errList = errors.New("a streaming call requires a JSON array of messages")

// Data implements [filter.Body].
func (l *list) Data(p []byte, trailers *header.Fields) (out []byte, err error) {
	if l.rawIn {
		if len(p) > 0 {
			out, err = l.send(nil, p)
		}
	} else {
		out, err = l.scan(p)
	}
	switch {
	case err != nil:
		return nil, mistake(err)
	case len(l.element) > l.longestRequest:
		return nil, requestTooLong()
	case !l.memory.Resize(cap(l.element) + cap(out)):
		return nil, noMemory()
	case trailers != nil && l.depth > 0:
		return nil, mistake(errors.New("the body ends before the JSON array is closed"))
	}
	return out, nil
}

func (l *list) send(out, body []byte) ([]byte, error) {
	l.sent++
	return l.appendMessage(out, body, l.contentType, l.sent == 1, l.memory)
}

// scan returns the messages of the elements that end in p. It only finds their ends: whether they are JSON shows when they are read.
func (l *list) scan(p []byte) (out []byte, err error) {
	for _, c := range p {
		switch {
		case l.quoted:
			l.quoted, l.escaped = l.escaped || c != '"', !l.escaped && c == '\\'
		case l.depth == 0 && (c == ' ' || c == '\t' || c == '\r' || c == '\n'):
			continue
		case l.depth == 0 && (l.closed || c != '['):
			return nil, errList
		case l.depth == 0:
			l.depth++
			continue
		case l.depth == 1 && (c == ',' || c == ']'):
			if out, err = l.flush(out); err != nil {
				return nil, err
			}
			if c == ']' {
				l.depth, l.closed = 0, true
			}
			continue
		case c == '"':
			l.quoted = true
		case c == '{' || c == '[':
			l.depth++
		case c == '}' || c == ']':
			if l.depth--; l.depth == 1 { // the service need not wait for the comma
				l.element = append(l.element, c)
				if out, err = l.flush(out); err != nil {
					return nil, err
				}
				continue
			}
			if l.depth == 0 {
				return nil, errList
			}
		}
		l.element = append(l.element, c)
	}
	return out, nil
}

// flush appends the message of the element that has come, if one has.
func (l *list) flush(out []byte) ([]byte, error) {
	text := bytes.TrimSpace(l.element)
	if l.element = nil; len(text) == 0 {
		return out, nil
	}
	return l.send(out, text)
}
