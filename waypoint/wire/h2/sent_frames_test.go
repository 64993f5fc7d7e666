package h2

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"testing/synctest"

	"golang.org/x/net/http2"
)

// This file collects the output of a fixture: the frames that the connection
// under test sends, and the results that its caller sees.

// awaitSentFrames waits until all goroutines are blocked, and then returns the
// frames that the connection under test has sent since the last call.
//
// A connection that hangs would look like one that correctly ignores a frame.
// An open connection must therefore acknowledge a PING, or the result ends with
// "< no PING ack".
func (f *frameFixture) awaitSentFrames() []string {
	synctest.Wait()
	probe := [8]byte{'a', 'l', 'i', 'v', 'e'}
	_ = f.framer.WritePing(false, probe) // fails if the connection is closed
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	lines := f.sentFrames
	f.sentFrames = nil
	if i := slices.Index(lines, fmt.Sprintf("< PING ack %x", probe)); i >= 0 {
		return slices.Delete(lines, i, i+1)
	}
	if !slices.Contains(lines, "< closed") {
		lines = append(lines, "< no PING ack")
	}
	return lines
}

func (f *frameFixture) recordFrame(line string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sentFrames = append(f.sentFrames, line)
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
// records a description of each frame.
func (f *frameFixture) collectFrames() {
	defer f.recordFrame("< closed")
	for {
		frame, err := f.framer.ReadFrame()
		if err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrClosedPipe) {
				f.recordFrame("< unreadable: " + err.Error())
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
			f.recordFrame(line)
			ended = fr.StreamEnded()
		case *http2.DataFrame:
			if len(fr.Data()) > 0 {
				f.recordFrame(fmt.Sprintf("< DATA %d %s", id, fr.Data()))
			}
			ended = fr.StreamEnded()
		case *http2.RSTStreamFrame:
			f.recordFrame(fmt.Sprintf("< RST_STREAM %d %s", id, fr.ErrCode))
		case *http2.SettingsFrame:
			if !fr.IsAck() {
				line := "< SETTINGS"
				_ = fr.ForeachSetting(func(s http2.Setting) error {
					line += fmt.Sprintf(" %d=%d", s.ID, s.Val)
					return nil
				})
				f.recordFrame(line)
			} else {
				f.recordFrame("< SETTINGS ack")
			}
		case *http2.PingFrame:
			if fr.IsAck() {
				f.recordFrame(fmt.Sprintf("< PING ack %x", fr.Data))
			} else {
				f.recordFrame("< PING")
				_ = f.framer.WritePing(true, fr.Data)
			}
		case *http2.GoAwayFrame:
			f.recordFrame(fmt.Sprintf("< GOAWAY last=%d %s %s", fr.LastStreamID, fr.ErrCode, fr.DebugData()))
		case *http2.WindowUpdateFrame:
			f.recordFrame(fmt.Sprintf("< WINDOW_UPDATE %d %d", id, fr.Increment))
		default:
			f.recordFrame("< " + frame.Header().String())
		}
		if ended {
			f.recordFrame(fmt.Sprintf("< END %d", id))
		}
	}
}
