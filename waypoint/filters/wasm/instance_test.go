package wasm

import (
	"io"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// inside gets into the only instance of a plugin.
func inside(t *testing.T, f *httpFilter) *instance {
	t.Helper()
	in := (*f.plugin.instances.Load())[0]
	if !in.back() {
		t.Fatal("the instance is broken")
	}
	return in
}

// A request that waits for the plugin gets an answer when its instance breaks, and the instance's memory is given back.
func TestInstanceBreaksUnderWaitingRequest(t *testing.T) {
	f, _ := start(t, "")
	waits := filtertest.New("GET", "/", "x-do: call:/there-is-no-cluster")
	done := make(chan filter.Action)
	go func() { done <- f.Request(waits) }()
	in := inside(t, f)
	for len(in.streams) == 0 {
		in.leave()
		runtime.Gosched()
		in = inside(t, f)
	}
	mod := in.mod
	in.leave()
	f.Request(filtertest.New("GET", "/", "x-do: panic"))
	select {
	case a := <-done:
		if a != filter.Stop || waits.TakeReply().Status != 503 {
			t.Error("no 503")
		}
	case <-time.After(time.Minute):
		t.Fatal("the request waits for ever")
	}
	if !mod.IsClosed() {
		t.Error("the runtime keeps the memory of the broken instance")
	}
}

// A request that breaks an instance does not break the next one, too, on the way of its answer.
func TestBrokenOnce(t *testing.T) {
	f, _ := start(t, "")
	x := filtertest.New("GET", "/", "x-do: panic")
	f.Request(x)
	x.Response = &message.Head{Status: x.TakeReply().Status}
	f.Response(x)
	if x.Replied() {
		t.Errorf("the plugin has failed at it again: %+v", x.TakeReply())
	}
}

// News from before, or for the other side, lets nothing pass that the plugin holds back.
func TestRestOutlastsOldNews(t *testing.T) {
	f, _ := start(t, "")
	s := &stream{f: f, in: inside(t, f)}
	s.sides[request].wake = make(chan struct{}, 1)
	s.wakeUp()
	waits := 0
	err := s.rest(request, func(woken <-chan struct{}) error {
		if waits++; waits == 2 {
			s.in.back()
			s.sides[request].resumed = true
			s.wakeUp()
			s.in.leave()
		}
		<-woken
		return nil
	})
	s.in.leave()
	if err != nil || waits != 2 {
		t.Errorf("it has waited %d times, want 2; %v", waits, err)
	}
}

// While others keep the plugin busy a body waits for it: it neither fails nor passes without the plugin. Instances do not add up meanwhile.
func TestBusyPlugin(t *testing.T) {
	f, _ := start(t, "")
	f.open = true
	x := filtertest.New("POST", "/", "x-do: request-body")
	filtertest.LifeOf(x).Body = []byte("hello")
	f.Request(x)
	in := inside(t, f)
	time.AfterFunc(5*patience, in.leave)
	var others sync.WaitGroup
	for range 4 * runtime.GOMAXPROCS(0) {
		others.Go(func() {
			x := filtertest.New("GET", "/", "x-do: add")
			f.Request(x)
			f.Finish(x)
		})
	}
	if got := read(t, filtertest.LifeOf(x).Given); got != "HELLO" {
		t.Errorf("%q has passed", got)
	}
	others.Wait()
	if n := len(*f.plugin.instances.Load()); n > runtime.GOMAXPROCS(0) {
		t.Errorf("%d instances", n)
	}
	f.Finish(x)
	in = inside(t, f)
	defer in.leave()
	if len(in.streams) != 0 {
		t.Errorf("%d requests are over, and still known", len(in.streams))
	}
}

// A plugin may close a request when it sees the answer: the client does not get that.
func TestClosedAtAnswer(t *testing.T) {
	f, _ := start(t, "")
	x := filtertest.New("GET", "/")
	f.Request(x)
	in := inside(t, f)
	in.current, _ = x.Local(f).(*stream)
	closeStream(in, []uint64{response})
	in.current = nil
	in.leave()
	x.Response = &message.Head{Status: 200}
	f.Response(x)
	if r := x.TakeReply(); r.Status != 503 {
		t.Errorf("%+v", r)
	}
}

// A timer that is set anew takes the place of the one before.
func TestTimerSetAgain(t *testing.T) {
	f, _ := start(t, "")
	before := runtime.NumGoroutine()
	in := inside(t, f)
	for range 100 {
		in.tick(time.Hour)
	}
	in.leave()
	for end := time.Now().Add(time.Minute); runtime.NumGoroutine() > before+50; runtime.Gosched() {
		if time.Now().After(end) {
			t.Fatalf("%d goroutines, %d before", runtime.NumGoroutine(), before)
		}
	}
}

// Empty messages take memory, too.
func TestSharedIsBounded(t *testing.T) {
	f, _ := start(t, "")
	in := inside(t, f)
	defer in.leave()
	if got := registerQueue(in, []uint64{0, 0, 8}); got != statusOK {
		t.Fatal(got)
	}
	for range maxShared / entry {
		if enqueue(in, []uint64{1, 0, 0}) != statusOK {
			return
		}
	}
	t.Error("a queue of empty messages has no end")
}

// parts is a body whose pieces come when the test sends them.
type parts chan string

func (p parts) Read(b []byte) (int, error) {
	piece, more := <-p
	if !more {
		return 0, io.EOF
	}
	return copy(b, piece), nil
}
func (p parts) Buffered() (int, bool)   { return 0, false }
func (p parts) Trailer() *header.Fields { return nil }
func (p parts) Close()                  {}

// What a plugin has held back of a body goes on when the plugin says so, though nothing more may come for long.
func TestBodyGoesOnBetweenPieces(t *testing.T) {
	f, _ := start(t, "")
	x := filtertest.New("POST", "/", "x-do: request-body")
	f.Request(x)
	s, _ := x.Local(f).(*stream)
	from := make(parts, 1)
	body := newPassage(s, request, from)
	from <- "hello"
	came := make(chan string)
	go func() {
		for b := make([]byte, 100); ; {
			n, err := body.Read(b)
			came <- string(b[:n])
			if err != nil {
				return
			}
		}
	}()
	for held := false; !held; runtime.Gosched() { // the plugin has seen it
		in := inside(t, f)
		held = s.sides[request].wake != nil
		in.leave()
	}
	in := inside(t, f)
	in.current = s
	goOn(in, []uint64{request})
	in.current = nil
	in.leave()
	if got := <-came; got != "hello" {
		t.Errorf("%q", got)
	}
	from <- " again"
	close(from)
	if got := <-came; got != " AGAIN" { // which it sees by itself, with the end
		t.Errorf("%q", got)
	}
	<-came
}

// A plugin cannot make a request, or the metrics, as long as it likes.
func TestNamesAreBounded(t *testing.T) {
	f, _ := start(t, "")
	x := filtertest.New("GET", "/")
	f.Request(x)
	in := inside(t, f)
	defer in.leave()
	in.current, _ = x.Local(f).(*stream)
	defer func() { in.current = nil }()
	long := uint64(1000)
	set, defined := 0, 0
	for set < maxState && setProperty(in, []uint64{16, long, 16, long}) == statusOK {
		set++
	}
	for defined < maxNames && in.put32(16, uint32(defined)) == statusOK && defineMetric(in, []uint64{0, 16, long, 8}) == statusOK { //nolint:gosec // few
		defined++
	}
	if set > maxState/2000 || defined > maxNames/1000 {
		t.Errorf("%d properties, %d metrics", set, defined)
	}
}

// trailed is a body with trailers.
type trailed struct {
	parts
	trailers header.Fields
}

func (b *trailed) Trailer() *header.Fields { return &b.trailers }

// A plugin that holds an answer back is shown its trailers, and lets it go then, also if it has no function for those of requests.
func TestHeldAnswerEndsWithItsTrailers(t *testing.T) {
	f, _ := start(t, "")
	f.plugin.module.has[onRequestTrailers] = false
	defer func() { f.plugin.module.has[onRequestTrailers] = true }()
	x := filtertest.New("GET", "/", "x-do: response-body")
	f.Request(x)
	x.Response = &message.Head{Status: 200}
	from := &trailed{parts: make(parts, 1)}
	from.trailers.SetName("x-sum", "1")
	from.parts <- "hello"
	close(from.parts)
	came := make(chan string, 1)
	go func() { came <- read(t, newPassage(x.Local(f).(*stream), response, from)) }()
	select {
	case got := <-came:
		if got != "hello" {
			t.Errorf("%q", got)
		}
	case <-time.After(20 * time.Second):
		t.Error("the answer is held for ever")
	}
}
