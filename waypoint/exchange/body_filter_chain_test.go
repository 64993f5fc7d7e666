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

// TestReadBodyStopsAtLimit verifies that ReadBody returns at most limit bytes,
// and reads no more than that from the client.
func TestReadBodyStopsAtLimit(t *testing.T) {
	for limit, want := range map[int]string{0: "", 1: "h", 4: "hell", 5: "hello", 6: "hello"} {
		e := newExchangeWithBody("hello")
		got, all, err := e.ReadBody(limit)
		if string(got) != want || all != (limit >= 5) || err != nil || e.rec.BytesReceived != uint64(len(want)) {
			t.Errorf("up to %d: %q, all %t, %v; %d bytes were read", limit, got, all, err, e.rec.BytesReceived)
		}
	}
	e := newExchangeWithBody("hello")
	if _, _, err := e.ReadBody(10); err != nil {
		t.Fatal(err)
	}
	if got, all, err := e.ReadBody(2); string(got) != "he" || all || err != nil {
		t.Errorf("after another filter has read all: %q, all %t, %v", got, all, err)
	}
}

// TestReadAheadBufferAccounting verifies the memory accounting for a body that
// a filter reads in advance. The buffer grows by doubling, twice its size is
// reserved from the memory budget, and the reservation is released at the end.
func TestReadAheadBufferAccounting(t *testing.T) {
	var p bodyFilterChain
	budget := h2.NewBudget(1 << 20)
	for _, step := range []struct{ bytes, capacity int }{
		{1, initialBodyBufferSize}, {initialBodyBufferSize - 1, initialBodyBufferSize}, {1, 2 * initialBodyBufferSize},
		{5 * initialBodyBufferSize, 6*initialBodyBufferSize + 1},
	} {
		if err := p.bufferChunk(make([]byte, step.bytes), nil, nil, budget); err != nil ||
			budget.HeldBytes() != 2*int64(step.capacity) {
			t.Errorf("with %d bytes %d are counted, want twice %d; %v", len(p.buffered), budget.HeldBytes(),
				step.capacity, err)
		}
	}
	if p.release(budget); budget.HeldBytes() != 0 || len(p.buffered) != 0 {
		t.Errorf("%d bytes are counted and %d kept in the end", budget.HeldBytes(), len(p.buffered))
	}
}

// TestBodyFilterAddedAfterBufferingSeesBodyOnce verifies that a body filter
// that is added later receives the buffered body once, in chunks, and can
// change any of them.
func TestBodyFilterAddedAfterBufferingSeesBodyOnce(t *testing.T) {
	same := strings.Repeat("-", maxFilterChunkBytes)
	for _, body := range []string{"a" + same, same + "a", same + "a" + same} {
		p := &bodyFilterChain{
			buffered: []byte(body), complete: true,
			filters: []filter.BodyFilter{copyOnWriteUppercaseFilter{}, new(byteCountingBodyFilter)},
		}
		for range 2 {
			if err := p.applyNewFiltersToBuffer(); err != nil || string(p.buffered) != strings.ToUpper(body) ||
				p.trailer == nil || p.trailer.Len() != 1 {
				t.Errorf("%s became %s, with%s; %v", abbreviateRepeatedChars(body),
					abbreviateRepeatedChars(string(p.buffered)),
					formatHeaderFields(p.trailer), err)
			}
		}
	}
}

// copyOnWriteUppercaseFilter is a body filter that converts a chunk to upper
// case. It returns the original slice if nothing changes.
type copyOnWriteUppercaseFilter struct{}

func (copyOnWriteUppercaseFilter) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if s := strings.ToUpper(string(p)); s != string(p) {
		return []byte(s), nil
	}
	return p, nil
}

// TestTakeBodySupportsSingleByteReads verifies that a filter that calls
// TakeBody receives the already buffered part of the body and then the rest,
// even if it reads one byte at a time. The earlier body filters must have
// processed the data.
func TestTakeBodySupportsSingleByteReads(t *testing.T) {
	e := newExchangeWithBody("hello")
	e.AddBodyFilter(bodySuffixFilter{})
	if _, _, err := e.ReadBody(2); err != nil {
		t.Fatal(err)
	}
	from := e.TakeBody()
	if n, all := from.Buffered(); n != 2 || all {
		t.Errorf("%d bytes are there, all: %t", n, all)
	}
	if got, err := io.ReadAll(iotest.OneByteReader(from)); string(got) != "hello signed" || err != nil ||
		!e.body.detached.hasSourceReachedEOF() {
		t.Errorf("%q, %v", got, err)
	}
	if n, all := from.Buffered(); n != 0 || !all {
		t.Errorf("in the end %d bytes are there, all: %t", n, all)
	}
	if n := e.body.detached.closeAllReaders(); n != 3 || e.env.MemoryBudget.HeldBytes() != 0 {
		t.Errorf("%d bytes were read by the filter, and %d are held", n, e.env.MemoryBudget.HeldBytes())
	}
	if n, err := from.Read(make([]byte, 1)); n != 0 || !errors.Is(err, errBodyReadAfterEnd) {
		t.Errorf("after the message's end: %d bytes, %v", n, err)
	}
}

// TestClosingBodySourceAbortsSenderOnce tests a filter that obtains a body
// reader with TakeBody and closes it early. The stream that delivers the body
// must be aborted exactly once. It must not be aborted if the body has already
// ended or failed.
func TestClosingBodySourceAbortsSenderOnce(t *testing.T) {
	for name, c := range map[string]struct {
		passage bodyFilterChain
		want    int
	}{
		"still coming": {want: 1}, "complete": {passage: bodyFilterChain{complete: true}},
		"failed": {passage: bodyFilterChain{readErr: io.ErrUnexpectedEOF}},
	} {
		aborts := 0
		body := &filterBodyReader{
			unbufferedSource: streamBodySource{resetRecordingStream{}, func() { aborts++ }}, bodyFilterChain: c.passage,
		}
		body.Close()
		if body.Close(); aborts != c.want {
			t.Errorf("%s: the peer is told %d times", name, aborts)
		}
	}
}
