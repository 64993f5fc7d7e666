package exchange

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// A filter sees as much of a body as it asks for, and no more is read for it.
func TestHowMuchIsReadAhead(t *testing.T) {
	for limit, want := range map[int]string{0: "", 1: "h", 4: "hell", 5: "hello", 6: "hello"} {
		e := withBody("hello")
		got, all, err := e.ReadBody(limit)
		if string(got) != want || all != (limit >= 5) || err != nil || e.rec.BytesReceived != uint64(len(want)) {
			t.Errorf("up to %d: %q, all %t, %v; %d bytes were read", limit, got, all, err, e.rec.BytesReceived)
		}
	}
	e := withBody("hello")
	if _, _, err := e.ReadBody(10); err != nil {
		t.Fatal(err)
	}
	if got, all, err := e.ReadBody(2); string(got) != "he" || all || err != nil {
		t.Errorf("after another filter has read all: %q, all %t, %v", got, all, err)
	}
}

// Room for a body doubles, is counted twice, and is given back.
func TestMemoryOfWhatIsReadAhead(t *testing.T) {
	var p passage
	budget := h2.NewBudget(1 << 20)
	for _, step := range []struct{ bytes, room int }{{1, firstAhead}, {firstAhead - 1, firstAhead}, {1, 2 * firstAhead}, {5 * firstAhead, 6*firstAhead + 1}} {
		if err := p.keep(make([]byte, step.bytes), nil, nil, budget); err != nil || budget.Held() != 2*int64(step.room) {
			t.Errorf("with %d bytes %d are counted, want twice %d; %v", len(p.kept), budget.Held(), step.room, err)
		}
	}
	if p.release(budget); budget.Held() != 0 || len(p.kept) != 0 {
		t.Errorf("%d bytes are counted and %d kept in the end", budget.Held(), len(p.kept))
	}
}

// A filter that joins later gets what was read ahead once, in pieces. It may change any one of them.
func TestLaterFilterChangesAPiece(t *testing.T) {
	same := strings.Repeat("-", copySize)
	for _, body := range []string{"a" + same, same + "a", same + "a" + same} {
		p := &passage{kept: []byte(body), complete: true, list: []filter.Body{capital{}, new(count)}}
		for range 2 {
			if err := p.catchUp(); err != nil || string(p.kept) != strings.ToUpper(body) || p.trailer == nil || p.trailer.Len() != 1 {
				t.Errorf("%s became %s, with%s; %v", runs(body), runs(string(p.kept)), written(p.trailer), err)
			}
		}
	}
}

// capital makes a piece upper-case, and leaves it where it is if that changes nothing.
type capital struct{}

func (capital) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if s := strings.ToUpper(string(p)); s != string(p) {
		return []byte(s), nil
	}
	return p, nil
}

// A filter that takes a body gets what was read ahead, then the rest, through the filters before it, in pieces as small as it likes.
func TestTakenBodyByteByByte(t *testing.T) {
	e := withBody("hello")
	e.PassBody(signer{})
	if _, _, err := e.ReadBody(2); err != nil {
		t.Fatal(err)
	}
	from := e.TakeBody()
	if n, all := from.Buffered(); n != 2 || all {
		t.Errorf("%d bytes are there, all: %t", n, all)
	}
	if got, err := io.ReadAll(iotest.OneByteReader(from)); string(got) != "hello signed" || err != nil || !e.body.detour.came() {
		t.Errorf("%q, %v", got, err)
	}
	if n, all := from.Buffered(); n != 0 || !all {
		t.Errorf("in the end %d bytes are there, all: %t", n, all)
	}
	if n := e.body.detour.end(); n != 3 || e.env.Budget.Held() != 0 {
		t.Errorf("%d bytes were read by the filter, and %d are held", n, e.env.Budget.Held())
	}
	if n, err := from.Read(make([]byte, 1)); n != 0 || !errors.Is(err, errOver) {
		t.Errorf("after the message's end: %d bytes, %v", n, err)
	}
}

// The peer is told once when a filter gives up a body, unless all of it has come, or it has failed.
func TestTakenBodyIsGivenUp(t *testing.T) {
	for what, c := range map[string]struct {
		passage passage
		want    int
	}{
		"still coming": {want: 1}, "complete": {passage: passage{complete: true}}, "failed": {passage: passage{failed: io.ErrUnexpectedEOF}},
	} {
		told := 0
		body := &taken{from: peer{idleStream{}, func() { told++ }}, passage: c.passage}
		body.Close()
		if body.Close(); told != c.want {
			t.Errorf("%s: the peer is told %d times", what, told)
		}
	}
}
