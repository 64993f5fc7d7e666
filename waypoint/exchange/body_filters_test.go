package exchange

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// TestReadBodyStopsAtLimit verifies that ReadBody returns at most limit bytes,
// and reads no more than that from the client.
func TestReadBodyStopsAtLimit(t *testing.T) {
	for limit, want := range map[int]string{0: "", 1: "h", 4: "hell", 5: "hello", 6: "hello"} {
		e := newExchangeWithBody("hello")
		got, all, err := e.ReadBody(limit)
		if err != nil {
			t.Errorf("ReadBody(%d): %v", limit, err)
			continue
		}
		if string(got) != want {
			t.Errorf("ReadBody(%d): body = %q, want %q", limit, got, want)
		}
		if all != (limit >= 5) {
			t.Errorf("ReadBody(%d): complete = %t, want %t", limit, all, limit >= 5)
		}
		if n := e.fwd.rec.BytesReceived; n != uint64(len(want)) {
			t.Errorf("ReadBody(%d): BytesReceived = %d, want %d", limit, n, len(want))
		}
	}
	e := newExchangeWithBody("hello")
	if _, _, err := e.ReadBody(10); err != nil {
		t.Fatal(err)
	}
	if got, all, err := e.ReadBody(2); string(got) != "he" || all || err != nil {
		t.Errorf(`ReadBody(2) after a full read = %q, %t, %v, want "he", false, nil`, got, all, err)
	}
}

// TestBufferedBodyIsReservedAtItsSize verifies that the reservation follows the
// body as filters read and replace it, and ends when the body is discarded.
func TestBufferedBodyIsReservedAtItsSize(t *testing.T) {
	e := newExchangeWithBody(strings.Repeat("x", 300_000))
	check := func(step string, want int64) {
		t.Helper()
		if got := e.fwd.proxy.MemoryBudget.HeldBytes(); got != want {
			t.Errorf("after %s, %d bytes are reserved, want %d", step, got, want)
		}
	}
	for _, limit := range []int{1, 70_000, 300_000} {
		if _, _, err := e.ReadBody(limit); err != nil {
			t.Fatal(err)
		}
		check("ReadBody", int64(limit))
	}
	e.SetBody(make([]byte, 50_000))
	check("SetBody", 50_000)
	e.fwd.body.discard()
	check("discard", 0)
	if len(e.fwd.proxy.usage.bytes) != 0 {
		t.Errorf("the usage by client is %v, want it empty", e.fwd.proxy.usage.bytes)
	}
}

// TestBodyFilterAddedAfterBufferingSeesBodyOnce verifies that a body filter
// that is added later receives the buffered body once, in chunks, and can
// change any of them.
func TestBodyFilterAddedAfterBufferingSeesBodyOnce(t *testing.T) {
	same := strings.Repeat("-", maxFilterChunkBytes)
	for _, body := range []string{"a" + same, same + "a", same + "a" + same} {
		c := &bodyFilterChain{
			buffered: []byte(body),
			complete: true,
			filters:  []filter.BodyFilter{copyOnWriteUppercaseFilter{}, new(byteCountingBodyFilter)},
		}
		for range 2 {
			err := c.applyNewFilters()
			if err != nil {
				t.Errorf("filtering %s: %v", abbreviateRepeatedChars(body), err)
				continue
			}
			if got := string(c.buffered); got != strings.ToUpper(body) {
				t.Errorf("filtering %s: body = %s, want it in upper case",
					abbreviateRepeatedChars(body), abbreviateRepeatedChars(got))
			}
			if c.trailer == nil || c.trailer.Len() != 1 {
				t.Errorf("filtering %s: got trailers%s, want one",
					abbreviateRepeatedChars(body), formatHeaderFields(c.trailer))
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
		t.Errorf("Buffered() = %d, %t, want 2, false", n, all)
	}
	if got, err := io.ReadAll(iotest.OneByteReader(from)); string(got) != "hello signed" || err != nil {
		t.Errorf(`ReadAll() = %q, %v, want "hello signed" and the source at EOF`, got, err)
	} else if !e.fwd.body.detached.hasSourceReachedEOF() {
		t.Error("hasSourceReachedEOF() = false, want true")
	}
	if n, all := from.Buffered(); n != 0 || !all {
		t.Errorf("final Buffered() = %d, %t, want 0, true", n, all)
	}
	if n := e.fwd.body.detached.closeAllReaders(); n != 3 || e.fwd.proxy.MemoryBudget.HeldBytes() != 0 {
		t.Errorf("the filter read %d bytes with %d held, want 3 and 0", n, e.fwd.proxy.MemoryBudget.HeldBytes())
	}
	if n, err := from.Read(make([]byte, 1)); n != 0 || !errors.Is(err, errReadAfterEnd) {
		t.Errorf("Read() after the end = %d, %v, want 0, errReadAfterEnd", n, err)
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
			unbufferedSource: streamBodySource{resetRecordingStream{}, func() { aborts++ }},
			bodyFilterChain:  c.passage,
		}
		body.Close()
		body.Close()
		if aborts != c.want {
			t.Errorf("%s: Close() aborted the sender %d times, want %v", name, aborts, c.want)
		}
	}
}
