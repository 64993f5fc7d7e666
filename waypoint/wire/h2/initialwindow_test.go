package h2

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestInitialWindowShrinksUnderLoad verifies that an unread download buffers
// only minInitialWindow bytes while many streams are backlogged, even on an
// existing connection. The normal window returns when the load drops.
func TestInitialWindowShrinksUnderLoad(t *testing.T) {
	b := NewBudget(64 << 20)
	_, client := newConnPair(t, Options{}, Options{Budget: b}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 1 << 20})
		_ = s.CloseWrite(nil)
	})
	early := openStream(t, client, getRequest("/"), true)
	testutil.WaitFor(t, "the window is full", func() bool { return b.QueuedBytes() == 1<<16 })

	b.addBacklogged(5000, true)
	const late = 20
	var streams []*Stream
	for range late {
		streams = append(streams, openStream(t, client, getRequest("/"), true))
	}
	testutil.WaitFor(t, "all windows are full", func() bool { return b.QueuedBytes() == 1<<16+late*minInitialWindow })
	time.Sleep(10 * time.Millisecond)
	if q := b.QueuedBytes(); q != 1<<16+late*minInitialWindow {
		t.Errorf("QueuedBytes() = %d, want %v", q, 1<<16+late*minInitialWindow)
	}
	_, want := readChecksum(t, &patternReader{n: 1 << 20})
	for _, s := range append(streams[:late/2], early) {
		readHead(t, s)
		if n, got := readChecksum(t, s); n != 1<<20 || got != want {
			t.Errorf("got %d bytes, checksum %x; want %x", n, got, want)
		}
	}

	b.addBacklogged(-5000, true)
	last := openStream(t, client, getRequest("/"), true)
	testutil.WaitFor(t, "windows have their usual size", func() bool { return b.QueuedBytes() == (late/2+1)<<16 })
	readHead(t, last)
	if n, got := readChecksum(t, last); n != 1<<20 || got != want {
		t.Errorf("got %d bytes, checksum %x; want %x", n, got, want)
	}
}

// TestInitialWindowChangesDuringTransfer verifies that frequent changes of the
// initial window neither lose data nor stall a stream. It tests uploads and
// downloads against golang.org/x/net.
func TestInitialWindowChangesDuringTransfer(t *testing.T) {
	b := NewBudget(16 << 20)
	done := make(chan struct{})
	var changing, moving sync.WaitGroup
	changing.Go(func() {
		for n := int64(1); ; n = n*7%10_007 + 1 {
			select {
			case <-done:
				return
			case <-time.After(time.Millisecond):
				b.clientWindow.backlogged.Store(n / 8)
				b.serverWindow.backlogged.Store(n / 8)
			}
		}
	})
	const streams, length = 10, 3 << 20
	_, want := readChecksum(t, &patternReader{n: length})
	slowly := func(r io.Reader) {
		t.Helper()
		n, got := readChecksum(t, readerFunc(func(p []byte) (int, error) {
			k, err := r.Read(p[:min(len(p), 30_000)])
			if k%13 == 0 {
				time.Sleep(time.Millisecond)
			}
			return k, err
		}))
		if n != length || got != want {
			t.Errorf("got %d bytes, checksum %x; want %x", n, got, want)
		}
	}

	download := dialClient(t, startGoServer(t, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.Copy(w, &patternReader{n: length})
	}), Options{Budget: b})
	upload := startServerWithOptions(t, Options{Budget: b}, func(s *Stream) {
		if _, err := s.ReadHead(new(message.Head)); err != nil {
			t.Error(err)
			return
		}
		slowly(s)
		_ = s.WriteHead(okResponse(), true)
	})
	client := newGoClient(t)
	for range streams {
		moving.Go(func() {
			s := openStream(t, download, getRequest("/"), true)
			readHead(t, s)
			slowly(s)
		})
		moving.Go(func() {
			resp, err := client.Post("https://"+upload+"/", "x/y", &patternReader{n: length})
			if err != nil {
				t.Error(err)
				return
			}
			_ = resp.Body.Close()
		})
	}
	moving.Wait()
	close(done)
	changing.Wait()
	testutil.WaitFor(t, "nothing is left in the budget", func() bool {
		return b.RecvWindowGrowthBytes() == 0 && b.QueuedBytes() == 0
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func TestOnlyUnreadTunnelsShrinkInitialWindow(t *testing.T) {
	b := NewBudget(4 << 20)
	done := make(chan struct{})
	_, client := newConnPair(t, Options{Budget: b}, Options{}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		<-done
	})
	defer close(done)
	var tunnels []*Stream
	for range 64 {
		s := openStream(t, client, connectHead(), false)
		readHead(t, s)
		tunnels = append(tunnels, s)
	}
	if got := b.initialWindow(normalInitialWindow, false); got != normalInitialWindow {
		t.Errorf("the window is %d bytes beside idle tunnels, want %d", got, normalInitialWindow)
	}
	for _, s := range tunnels {
		go func() { _, _ = s.Write(make([]byte, 64<<10)) }()
	}
	testutil.WaitFor(t, "the client has a window of 8 KiB", func() bool {
		client.writer.mu.Lock()
		defer client.writer.mu.Unlock()
		return client.writer.peerInitialWindow == 8<<10
	})
	for _, s := range tunnels {
		s.Reset(message.Cancel)
	}
	testutil.WaitFor(t, "new tunnels have the usual window", func() bool {
		return b.Usage() == BudgetUsage{} && b.initialWindow(normalInitialWindow, false) == normalInitialWindow
	})
}

// TestSettingsAckPrecedesData verifies that data allowed by new SETTINGS is not
// sent before the acknowledgment, because the peer could treat it as a window
// overflow. The SETTINGS frame is long, so that a writer woken by its first
// setting has time to run.
func TestSettingsAckPrecedesData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sc := newScriptRunner(t, splitQuoted("client controls=10000000"))
		defer sc.closeAndCheckLeaks()
		sc.runPeerLine(splitQuoted("SETTINGS 4=0"))
		sc.runCallLine(splitQuoted("1 send POST"))
		sc.runCallLine(splitQuoted("1 write 100"))
		for window := 1; window <= 20; window++ {
			sc.takeOutputLines()
			sc.runPeerLine(append([]string{"SETTINGS"}, slices.Repeat([]string{fmt.Sprint("4=", window)}, 2000)...))
			synctest.Wait()
			if len(sc.output) != 2 || sc.output[0].text != "< ACK" {
				t.Fatalf("output = %v, want two lines, starting with the ACK", sc.output)
			}
		}
	})
}
