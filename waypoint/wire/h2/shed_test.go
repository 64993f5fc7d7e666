package h2

import (
	"strings"
	"testing"
	"testing/synctest"
)

// TestStalledStreamsAreShedFirst verifies that ShedStream resets stalled
// streams first, oldest first, and then the remaining streams, newest first.
func TestStalledStreamsAreShedFirst(t *testing.T) {
	synctest.Test(t, testStalledStreamsAreShedFirst)
}

func testStalledStreamsAreShedFirst(t *testing.T) {
	const head = " :method=POST :scheme=http :authority=a :path="
	for _, c := range []struct {
		streams [3]string // paths of streams 1, 3 and 5
		stalled int
		order   string
	}{
		{[3]string{"/wait", "/wait", "/wait"}, 0, "5 3 1"},
		{[3]string{"/wait", "/echo", "/echo"}, 2, "3 5 1"},
		{[3]string{"/echo", "/wait", "/echo"}, 2, "1 5 3"},
	} {
		f := newFrameFixture(t, "", "server", "")
		f.runScriptLine("> SETTINGS 4=5") // a 5-byte window, never replenished
		for i, path := range c.streams {
			id := string(rune('1' + 2*i))
			f.runScriptLine("> HEADERS " + id + head + path)
			f.runScriptLine("> DATA " + id + " 0123456789")
		}
		f.collectOutput() // wait until sending has stalled
		f.conn.CountStreamsForLoadShedding()
		if n, stalled := f.conn.CountStreamsForLoadShedding(); n != 3 || stalled != c.stalled {
			t.Errorf("%v: CountStreamsForLoadShedding() = %d, %d, want 3, %v", c.streams, n, stalled, c.stalled)
		}
		var order []string
		for f.conn.ShedStream(true) {
			for line := range strings.Lines(f.collectOutput()) {
				if rest, ok := strings.CutPrefix(line, "< RST_STREAM "); ok {
					order = append(order, strings.TrimSuffix(strings.TrimSpace(rest), " ENHANCE_YOUR_CALM"))
				}
			}
			if len(order) > 3 {
				break
			}
		}
		if got := strings.Join(order, " "); got != c.order {
			t.Errorf("%v: given up in the order %s, want %s", c.streams, got, c.order)
		}
		f.close()
	}
}
