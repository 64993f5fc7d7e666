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
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// While many requests are under way, a download that nobody reads holds 4 KiB instead of 64, on connections that were there before as
// well; when they are few again, it is as it was.
func TestWindowsOfACrowd(t *testing.T) {
	b := NewBudget(16 << 20)
	if upTo, usual := b.Divide(64); upTo != 64 || !usual || b.window(usualWindow, true) != usualWindow {
		t.Errorf("64 requests: windows of %d for up to %d", b.window(usualWindow, true), upTo)
	}
	_, client := pair(t, Options{}, Options{Budget: b}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(ok(), false)
		_, _ = io.Copy(struct{ io.Writer }{s}, &pattern{n: 1 << 20})
		_ = s.CloseWrite(nil)
	})
	early := open(t, client, get("/"), true)
	testutil.WaitFor(t, "the window is full", func() bool { return b.Queued() == 1<<16 })

	b.Divide(5000)
	const late = 20
	var streams []*Stream
	for range late {
		streams = append(streams, open(t, client, get("/"), true))
	}
	testutil.WaitFor(t, "all windows are full", func() bool { return b.Queued() == 1<<16+late*leastWindow })
	time.Sleep(10 * time.Millisecond)
	if q := b.Queued(); q != 1<<16+late*leastWindow {
		t.Errorf("%d bytes wait", q)
	}
	_, want := sum(t, &pattern{n: 1 << 20})
	for _, s := range append(streams[:late/2], early) {
		readHead(t, s)
		if n, got := sum(t, s); n != 1<<20 || got != want {
			t.Errorf("got %d bytes, checksum %x; want %x", n, got, want)
		}
	}

	b.Divide(1)
	last := open(t, client, get("/"), true)
	testutil.WaitFor(t, "windows have their usual size", func() bool { return b.Queued() == (late/2+1)<<16 })
	readHead(t, last)
	if n, got := sum(t, last); n != 1<<20 || got != want {
		t.Errorf("got %d bytes, checksum %x; want %x", n, got, want)
	}
}

// Windows that change all the time lose no byte and stop nobody, whichever side sends, with golang.org/x/net on the other one.
func TestWindowsChangeUnderWay(t *testing.T) {
	b := NewBudget(16 << 20)
	over := make(chan struct{})
	var changing, moving sync.WaitGroup
	changing.Go(func() {
		for n := int64(1); ; n = n*7%10_007 + 1 {
			select {
			case <-over:
				return
			case <-time.After(time.Millisecond):
				b.Divide(n)
			}
		}
	})
	const streams, length = 10, 3 << 20
	_, want := sum(t, &pattern{n: length})
	slowly := func(r io.Reader) {
		t.Helper()
		n, got := sum(t, readerFunc(func(p []byte) (int, error) {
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

	download := dialOurs(t, serveGo(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.Copy(w, &pattern{n: length}) }), Options{Budget: b})
	upload := listenWith(t, Options{Budget: b}, func(s *Stream) {
		if _, err := s.ReadHead(new(message.Head)); err != nil {
			t.Error(err)
			return
		}
		slowly(s)
		_ = s.WriteHead(ok(), true)
	})
	client := goClient(t)
	for range streams {
		moving.Go(func() {
			s := open(t, download, get("/"), true)
			readHead(t, s)
			slowly(s)
		})
		moving.Go(func() {
			resp, err := client.Post("https://"+upload+"/", "x/y", &pattern{n: length})
			if err != nil {
				t.Error(err)
				return
			}
			_ = resp.Body.Close()
		})
	}
	moving.Wait()
	close(over)
	changing.Wait()
	testutil.WaitFor(t, "nothing is left in the budget", func() bool { return b.Grown() == 0 && b.Queued() == 0 })
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// Clients that have thousands of tunnels open may send less into each at first: they could fill all of them at once.
func TestWindowsOfManyTunnels(t *testing.T) {
	b := NewBudget(1 << 20)
	over := make(chan struct{})
	_, client := pair(t, Options{Budget: b}, Options{}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(ok(), false)
		<-over
	})
	defer close(over)
	var tunnels []*Stream
	for range 64 {
		s := open(t, client, connectHead(), false)
		readHead(t, s)
		tunnels = append(tunnels, s)
	}
	testutil.WaitFor(t, "the client knows", func() bool {
		client.out.mu.Lock()
		defer client.out.mu.Unlock()
		return tunnels[0].send.window == 8<<10
	})
	for _, s := range tunnels {
		go func() { _, _ = s.Write(make([]byte, 64<<10)) }()
	}
	testutil.WaitFor(t, "all windows are full", func() bool { return b.Queued() == 64*8<<10 })
	for _, s := range tunnels {
		s.Reset(message.Cancel)
	}
	testutil.WaitFor(t, "new tunnels have the usual window", func() bool {
		return b.tunnels.Load() == 0 && b.window(usualWindow, false) == usualWindow
	})
}

// Nothing that SETTINGS allow is sent before their acknowledgement: a peer may take it for an overflow. The frame is long, so that a writer
// who is woken by its first setting has time.
func TestAcknowledgementComesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sc := newScene(t, fields("client controls=10000000"))
		defer sc.finish()
		sc.peer(fields("SETTINGS 4=0"))
		sc.call(fields("1 send POST"))
		sc.call(fields("1 write 100"))
		for window := 1; window <= 20; window++ {
			sc.outcome()
			sc.peer(append([]string{"SETTINGS"}, slices.Repeat([]string{fmt.Sprint("4=", window)}, 2000)...))
			synctest.Wait()
			if len(sc.remarks) != 2 || sc.remarks[0].text != "< ACK" {
				t.Fatal(sc.remarks)
			}
		}
	})
}
