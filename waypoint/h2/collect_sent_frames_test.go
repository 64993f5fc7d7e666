package h2

import (
	"errors"
	"fmt"
	"io"
	"net"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/http2"
)

// This file collects the output of a fixture: the frames that the connection
// under test sends, and the results that its caller sees.

var endOfOutputPingData = [8]byte{'m', 'a', 'r', 'k'}

// awaitSentFrames gives the streams time to act, and then returns the frames
// that the connection under test has sent since the last call.
func (f *frameFixture) awaitSentFrames() []string {
	var lines []string
	for round := range 2 {
		endOfOutputPingData[7] = byte(round)
		if err := f.framer.WritePing(false, endOfOutputPingData); err != nil {
			// The connection may be closed. Its earlier frames are still read
			// below.
			_ = err
		}
		timeout := time.After(30 * time.Second)
	reading:
		for {
			select {
			case line, ok := <-f.sentFrames:
				if !ok {
					// The connection is closed, so all response readers will
					// finish.
					for end := time.Now().Add(30 * time.Second); f.pendingResponses.Load() > 0 &&
						time.Now().Before(end); {
						time.Sleep(time.Millisecond)
					}
					return append(lines, "< closed")
				}
				if line == fmt.Sprintf("< PING ack %x", endOfOutputPingData) {
					break reading
				}
				lines = append(lines, line)
			case <-timeout:
				return append(lines, "< silence")
			}
		}
		if round == 0 {
			f.waitUntilQuiet()
		}
	}
	return lines
}

// waitUntilQuiet waits until the test's stream handlers and response readers
// have nothing more to output. It polls until the process has been idle several
// times in a row. It requires more idle polls if a goroutine is waiting for the
// peer.
//
// Waiting for all handlers to finish would not work. A handler counts as
// finished just before its stream is reset, and a handler that waits for the
// peer never finishes. A fixed sleep would not work either, because on a busy
// machine no goroutine may run during it.
func (f *frameFixture) waitUntilQuiet() {
	end := time.Now().Add(5 * time.Second)
	for quiet := 0; time.Now().Before(end); time.Sleep(time.Millisecond) {
		if quiet++; !allOtherGoroutinesBlocked() {
			quiet = 0
		}
		waiting := f.waitingHandlerCount.Load() + f.pendingResponses.Load()
		f.conn.mu.Lock()
		running := int64(f.conn.runningHandlerCount) - f.waitingHandlerCount.Load()
		f.conn.mu.Unlock()
		if running <= 0 && (quiet > 30 || quiet > 1 && waiting == 0) {
			return
		}
	}
}

// allOtherGoroutinesBlocked reports whether all goroutines other than the
// caller are blocked.
func allOtherGoroutinesBlocked() bool {
	counts := []metrics.Sample{
		{Name: "/sched/goroutines/running:goroutines"},
		{Name: "/sched/goroutines/runnable:goroutines"},
		{Name: "/sched/goroutines/not-in-go:goroutines"},
	}
	metrics.Read(counts)
	return counts[0].Value.Uint64() <= 1 && counts[1].Value.Uint64() == 0 && counts[2].Value.Uint64() == 0
}

func (f *frameFixture) collectOutput() string {
	var out []string
	for _, line := range sortByStream(f.awaitSentFrames()) {
		// Count repeated PINGs, and join consecutive DATA frames of one stream.
		if n := len(out) - 1; n >= 0 && mergeDuplicatePingOutput(&out[n], line) {
			continue
		}
		if n := len(out) - 1; n >= 0 && strings.HasPrefix(line, "< DATA") && sameTypeAndStream(out[n], line) {
			out[n] += strings.SplitN(line, " ", 4)[3]
			continue
		}
		out = append(out, line)
	}
	f.mu.Lock()
	out = append(out, sortByStream(f.resultLines)...)
	f.resultLines = nil
	f.mu.Unlock()
	if len(out) == 0 {
		return ""
	}
	return strings.Join(out, "\n") + "\n"
}

// sortByStream sorts lines by stream ID, because streams run concurrently.
// Connection-level lines sort last.
func sortByStream(lines []string) []string {
	stream := func(line string) int {
		for _, w := range strings.Fields(line)[1:] {
			if n, err := strconv.Atoi(strings.TrimSuffix(w, ":")); err == nil && n > 0 {
				return n
			}
			if w == "GOAWAY" || w == "PING" || w == "SETTINGS" {
				break
			}
		}
		return maxWindow
	}
	slices.SortStableFunc(lines, func(a, b string) int { return stream(a) - stream(b) })
	return lines
}

func mergeDuplicatePingOutput(last *string, line string) bool {
	text, times, found := strings.Cut(*last, "  times ")
	if text != line || !strings.HasPrefix(line, "< PING") {
		return false
	}
	n := 1
	if found {
		n, _ = strconv.Atoi(times)
	}
	*last = fmt.Sprintf("%s  times %d", line, n+1)
	return true
}

func sameTypeAndStream(a, b string) bool {
	x, y := strings.SplitN(a, " ", 4), strings.SplitN(b, " ", 4)
	return len(x) == 4 && len(y) == 4 && x[1] == y[1] && x[2] == y[2]
}

// collectFrames reads the frames that the connection under test sends, and
// sends a description of each frame to the channel f.sentFrames.
func (f *frameFixture) collectFrames() {
	defer close(f.sentFrames)
	for {
		frame, err := f.framer.ReadFrame()
		if err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) && !errors.Is(err, syscall.ECONNRESET) {
				f.sentFrames <- "< unreadable: " + err.Error()
			}
			return
		}
		id := frame.Header().StreamID
		ended := false
		switch fr := frame.(type) {
		case *http2.MetaHeadersFrame:
			line := fmt.Sprintf("< HEADERS %d", id)
			for _, e := range fr.Fields {
				line += " " + e.Name + "=" + e.Value
			}
			f.sentFrames <- line
			ended = fr.StreamEnded()
		case *http2.DataFrame:
			if len(fr.Data()) > 0 {
				f.sentFrames <- fmt.Sprintf("< DATA %d %s", id, fr.Data())
			}
			ended = fr.StreamEnded()
		case *http2.RSTStreamFrame:
			f.sentFrames <- fmt.Sprintf("< RST_STREAM %d %s", id, fr.ErrCode)
		case *http2.SettingsFrame:
			if !fr.IsAck() {
				line := "< SETTINGS"
				_ = fr.ForeachSetting(func(s http2.Setting) error {
					line += fmt.Sprintf(" %d=%d", s.ID, s.Val)
					return nil
				})
				f.sentFrames <- line
			} else {
				f.sentFrames <- "< SETTINGS ack"
			}
		case *http2.PingFrame:
			if fr.IsAck() {
				f.sentFrames <- fmt.Sprintf("< PING ack %x", fr.Data)
			} else {
				f.sentFrames <- "< PING"
				_ = f.framer.WritePing(true, fr.Data)
			}
		case *http2.GoAwayFrame:
			f.sentFrames <- fmt.Sprintf("< GOAWAY last=%d %s %s", fr.LastStreamID, fr.ErrCode, fr.DebugData())
		case *http2.WindowUpdateFrame:
			f.sentFrames <- fmt.Sprintf("< WINDOW_UPDATE %d %d", id, fr.Increment)
		default:
			f.sentFrames <- "< " + frame.Header().String()
		}
		if ended {
			f.sentFrames <- fmt.Sprintf("< END %d", id)
		}
	}
}
