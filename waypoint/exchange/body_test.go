package exchange

import (
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A streamWithFullyReceivedBody is a downstream stream whose body has fully
// arrived.
type streamWithFullyReceivedBody struct {
	resetRecordingStream
	body *strings.Reader
}

func (s streamWithFullyReceivedBody) Read(p []byte) (int, error)       { return s.body.Read(p) }
func (s streamWithFullyReceivedBody) Buffered() (n int, complete bool) { return s.body.Len(), true }

// A writeRecordingUpstream is a fake upstream stream that logs its calls to a
// string. Written body bytes appear verbatim, and other calls appear in
// parentheses, as in "(flush)hello(end)".
type writeRecordingUpstream struct {
	resetRecordingStream
	strings.Builder
	writeErr error // returned by Write
}

func (u *writeRecordingUpstream) Write(p []byte) (int, error) {
	if u.writeErr != nil {
		return 0, u.writeErr
	}
	return u.Builder.Write(p)
}
func (u *writeRecordingUpstream) WriteHead(*message.Head, bool) error {
	u.WriteString("(head)")
	return nil
}
func (u *writeRecordingUpstream) Flush() error {
	u.WriteString("(flush)")
	return nil
}
func (u *writeRecordingUpstream) CloseWrite(*header.Fields) error {
	u.WriteString("(end)")
	return nil
}
func (u *writeRecordingUpstream) Reset(message.ResetCode) { u.WriteString("(reset)") }

// newExchangeWithBody returns an exchange whose request body has arrived but
// has not been read.
func newExchangeWithBody(body string) *exchange {
	e := newExchange()
	e.fwd.proxy = &Proxy{MemoryBudget: h2.NewBudget(1 << 20), Logger: discardLogger}
	e.downstream = streamWithFullyReceivedBody{body: strings.NewReader(body)}
	return e
}

// sendBody sends the request body of e to a fake upstream stream. It returns
// the data and calls that the stream received, and reports whether a separate
// goroutine was started to copy the body.
func sendBody(t *testing.T, e *exchange) (got string, pumped bool) {
	t.Helper()
	up := &writeRecordingUpstream{}
	testutil.NoError(t, e.fwd.body.send(up))
	if r := e.fwd.body.relay; r != nil {
		<-e.fwd.body.pumpDone
		r.mu.Lock()
		defer r.mu.Unlock()
		for r.replaying {
			r.changed.Wait()
		}
	}
	return abbreviateRepeatedChars(up.String()), e.fwd.body.relay != nil
}

// TestSmallBodyIsSentInlineAndLargeBodyInBackground verifies how a fully
// received request body is sent upstream. A body of at most maxSmallBodyBytes
// is sent with the headers and kept for retries. A larger body is sent by a
// background goroutine and then freed, so it cannot be sent again.
func TestSmallBodyIsSentInlineAndLargeBodyInBackground(t *testing.T) {
	for _, readAhead := range []bool{false, true} {
		for size, want := range map[int]string{
			0:                     "(end)",
			1:                     "x(end)",
			maxSmallBodyBytes:     "x*65536(end)",
			maxSmallBodyBytes + 1: "(flush)x*65537",
		} {
			e := newExchangeWithBody(strings.Repeat("x", size))
			if readAhead {
				if _, all, err := e.ReadBody(1 << 20); !all || err != nil {
					t.Fatalf("ReadBody(1 MiB): complete, error = %v, %v, want true, nil", all, err)
				}
			}
			got, pumped := sendBody(t, e)
			long := size > maxSmallBodyBytes
			if !strings.HasPrefix(got, want) || !strings.HasSuffix(got, "(end)") {
				t.Errorf("%d bytes, read ahead %t: sent %s, want prefix %s and suffix (end)",
					size, readAhead, got, want)
			}
			if pumped != long {
				t.Errorf("%d bytes, read ahead %t: sent in the background = %t, want %t", size, readAhead, pumped, long)
			}
			if held := e.fwd.body.holdForRetry(); held == long {
				t.Errorf("%d bytes, read ahead %t: holdForRetry() = %t, want %t", size, readAhead, held, !long)
			}
			if n := e.fwd.proxy.MemoryBudget.HeldBytes(); long && n != 0 {
				t.Errorf("%d bytes, read ahead %t: %d are still held, want 0", size, readAhead, n)
			}
		}
	}
}

// TestReadAheadBytesAreSentFirst verifies that the bytes that a filter has read
// from a large body are sent first, even if there is only one.
func TestReadAheadBytesAreSentFirst(t *testing.T) {
	e := newExchangeWithBody("a" + strings.Repeat("x", maxSmallBodyBytes+1))
	if _, all, err := e.ReadBody(1); all || err != nil {
		t.Fatalf("ReadBody(1): complete, error = %v, %v, want false, nil", all, err)
	}
	if got, _ := sendBody(t, e); !strings.HasPrefix(got, "(flush)a(flush)x*65537") {
		t.Errorf("upstream received %s, want the read-ahead byte first", got)
	}
}

// TestNoEndOfStreamAfterBodyWriteError verifies that the end of the body is not
// sent after a failed write.
func TestNoEndOfStreamAfterBodyWriteError(t *testing.T) {
	up := &writeRecordingUpstream{writeErr: io.ErrClosedPipe}
	if err := newExchangeWithBody("hello").fwd.body.send(up); !errors.Is(err, io.ErrClosedPipe) || up.String() != "" {
		t.Errorf("send() = %v after %q, want ErrClosedPipe and nothing sent", err, up.String())
	}
}

// TestBodyFilterErrorResetsUpstream verifies that a body is not sent if a
// filter fails on it, and that the upstream stream is reset.
func TestBodyFilterErrorResetsUpstream(t *testing.T) {
	e := newExchangeWithBody("bad")
	e.AddBodyFilter(failingRequestBodyFilter{})
	if got, _ := sendBody(t, e); got != "(flush)(reset)" || e.fwd.body.errorReply.Load() == nil {
		t.Errorf("upstream received %s and the reply is %v, want a reset and an error reply",
			got, e.fwd.body.errorReply.Load())
	}
}

// TestRetryBufferFollowsTheBufferLimit verifies that with a retry policy, a
// body is buffered up to the buffer limit if the budget allows it, and is
// released when the response begins.
func TestRetryBufferFollowsTheBufferLimit(t *testing.T) {
	for _, c := range []struct {
		size, bufferLimit int
		budget            int64
		want              bool
	}{
		{size: 1 << 20, budget: 64 << 20, want: true},
		{size: 1<<20 + 1, budget: 64 << 20},
		{size: 3 << 20, bufferLimit: 4 << 20, budget: 64 << 20, want: true},
		{size: 1 << 20, budget: 1 << 20},
	} {
		e := newExchangeWithBody(strings.Repeat("x", c.size))
		e.fwd.proxy.RetryBudget = memory.NewRetryBudget(c.budget)
		e.x.Conn = &filter.Conn{BufferLimit: c.bufferLimit}
		e.fwd.retry.loadPolicy(&route.RetryPolicy{Conditions: route.Retry5xx, MaxRetries: 1}, &e.fwd.req.Fields)
		first, _ := sendBody(t, e)
		if got := e.fwd.body.holdForRetry(); got != c.want {
			t.Errorf("%+v: holdForRetry() = %t, want %v", c, got, c.want)
		} else if got {
			if second, _ := sendBody(t, e); second != "(flush)x*"+strconv.Itoa(c.size)+"(end)" {
				t.Errorf("%+v: the retry sent %s after %s, want the whole body again", c, second, first)
			}
		}
		e.fwd.body.discard()
		if e.fwd.proxy.RetryBudget.UsedBytes() != 0 {
			t.Errorf("%+v: %d bytes are still held, want 0", c, e.fwd.proxy.RetryBudget.UsedBytes())
		}
	}
}
