package exchange

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// A client without keep-alive resets its tunnel when it has counted the last byte: its request was not cut short (flag DC).
func TestClientLeavesWithTheLastByte(t *testing.T) {
	for _, c := range []struct {
		name, length string
		sent         uint64
		whole        bool
	}{
		{"all of content-length", "285", 285, true},
		{"less than content-length", "285", 284, false},
		{"no content-length: the end was still to come", "", 285, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			gone := &message.ResetError{Code: message.Cancel, Remote: true}
			e := &exchange{}
			e.gone.Store(gone)
			if c.length != "" {
				e.resp.Fields.Set(header.ContentLength, c.length)
			}
			e.rec.BytesSent = c.sent
			e.cutOff(gone)
			if e.ended != c.whole {
				t.Errorf("the answer counts as complete: %v, want %v", e.ended, c.whole)
			}
		})
	}
}

// answering is an endpoint's stream that has its body in pieces, of which the last is there when the one before has been taken.
type answering struct {
	message.Stream
	pieces []string
}

func (a *answering) Buffered() (int, bool) {
	if len(a.pieces) == 0 {
		return 0, true
	}
	return len(a.pieces[0]), len(a.pieces) == 1
}

func (a *answering) Read(p []byte) (int, error) {
	if len(a.pieces) == 0 {
		return 0, io.EOF
	}
	n := copy(p, a.pieces[0])
	a.pieces = a.pieces[1:]
	return n, nil
}

func (a *answering) Trailer() *header.Fields { return nil }

// slowly is a client that takes its time.
type slowly struct {
	message.Stream
	each time.Duration
}

func (s *slowly) Write(p []byte) (int, error) {
	time.Sleep(s.each)
	return len(p), nil
}

func (s *slowly) Flush() error                    { return nil }
func (s *slowly) CloseWrite(*header.Fields) error { return nil }

// The record says when the endpoint's last byte came, though the steps of a request share readings of the clock: a slow client is waited
// for between two pieces, and not when all was there before.
func TestTheLastByteHasItsOwnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			pieces []string
			late   bool
		}{{[]string{"whole"}, false}, {[]string{"first", "last"}, true}, {[]string{"first", "second", "last"}, true}} {
			const each = 30 * time.Millisecond
			e := &exchange{http: &compiled.HTTP{}, down: &slowly{each: each}}
			e.start = time.Now()
			e.copyResponse(&answering{pieces: c.pieces})
			last, ok := e.rec.Timing.UpstreamLastRx.SinceStart().Get()
			if !ok || (last >= each) != c.late || !e.ended {
				t.Errorf("%q: the last byte came after %v (%v)", c.pieces, last, ok)
			}
		}
	})
}

// socketed is an answer of HTTP/1.1 on a socket: it may be asked for blocks and has none, and does not know how much has come.
type socketed struct {
	idleStream
	left, reads int
}

func (s *socketed) Buffered() (int, bool) { return 0, s.left == 0 }

func (s *socketed) ReadBlock(int64) (message.Block, error) { return nil, nil }

func (s *socketed) Read(p []byte) (int, error) {
	if s.left == 0 {
		return 0, io.EOF
	}
	n := min(len(p), s.left)
	s.left -= n
	s.reads++
	return n, nil
}

// Each read of a socket is a system call, so a long answer is not read through the small buffer in which a quiet one is waited for.
func TestLongAnswerFromASocket(t *testing.T) {
	const size = 1 << 20
	e, up := &exchange{http: &compiled.HTTP{}, down: &slowly{}}, &socketed{left: size}
	e.copyResponse(up)
	if !e.ended || e.rec.BytesSent != size || up.reads > size/copySize+1 {
		t.Errorf("%d bytes in %d reads; ended: %t", e.rec.BytesSent, up.reads, e.ended)
	}
}
