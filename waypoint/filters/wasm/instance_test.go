package wasm

import (
	"io"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// lockSoleInstance locks and returns the only instance of a plugin.
func lockSoleInstance(t *testing.T, f *httpFilter) *moduleInstance {
	t.Helper()
	in := (*f.plugin.instances.Load())[0]
	if !in.lockIfHealthy() {
		t.Fatal("the instance is broken")
	}
	return in
}

// TestPausedRequestGetsResponseWhenWasmInstanceCrashes verifies that a request
// that a plugin has paused still gets a response when the Wasm instance
// crashes, and that the instance's memory is released.
func TestPausedRequestGetsResponseWhenWasmInstanceCrashes(t *testing.T) {
	f, _ := startPlugin(t, "")
	// The polling below must not make the plugin start a second instance.
	f.plugin.addingInstance.Store(true)
	waits := filtertest.New("GET", "/", "x-do: call:/there-is-no-cluster")
	done := make(chan filter.Action)
	go func() { done <- f.Request(waits) }()
	in := lockSoleInstance(t, f)
	for len(in.streamContextsByID) == 0 {
		in.unlock()
		runtime.Gosched()
		in = lockSoleInstance(t, f)
	}
	mod := in.wazeroModule
	in.unlock()
	f.Request(filtertest.New("GET", "/", "x-do: panic"))
	select {
	case a := <-done:
		if a != filter.Stop || waits.TakeReply().Status != 503 {
			t.Error("the paused request did not get a 503 after the crash")
		}
	case <-time.After(time.Minute):
		t.Fatal("the paused request is still waiting after a minute, want a 503")
	}
	if !mod.IsClosed() {
		t.Error("the crashed instance's module is open, want it closed")
	}
}

// TestFailedRequestBreaksOnlyOneInstance tests a request that makes a Wasm
// plugin panic. The resulting error response must not be passed to another
// instance of the plugin, because the same request could crash that instance
// too.
func TestFailedRequestBreaksOnlyOneInstance(t *testing.T) {
	f, _ := startPlugin(t, "")
	x := filtertest.New("GET", "/", "x-do: panic")
	f.Request(x)
	x.Response = &message.Head{Status: x.TakeReply().Status}
	f.Response(x)
	if x.HasReply() {
		t.Errorf("got another failure reply %+v, want none", x.TakeReply())
	}
}

// TestStaleWakeUpDoesNotResume verifies that a request paused by a Wasm plugin
// continues only when the plugin resumes it. A spurious wakeup of the waiting
// goroutine must not be enough. Such a wakeup can be left over from an earlier
// pause, or be meant for the response instead of the request.
func TestStaleWakeUpDoesNotResume(t *testing.T) {
	f, _ := startPlugin(t, "")
	s := &streamContext{filter: f, instance: lockSoleInstance(t, f)}
	s.stateByDirection[directionRequest].wakeSignal = make(chan struct{}, 1)
	s.wakeUp()
	waits := 0
	err := s.waitForResume(directionRequest, func(woken <-chan struct{}) error {
		if waits++; waits == 2 {
			s.instance.lockIfHealthy()
			s.stateByDirection[directionRequest].resumedByPlugin = true
			s.wakeUp()
			s.instance.unlock()
		}
		<-woken
		return nil
	})
	s.instance.unlock()
	if err != nil || waits != 2 {
		t.Errorf("waitForResume() = %v after %d waits, want nil after 2", err, waits)
	}
}

// TestBodyWaitsForBusyPlugin verifies that a body waits while other requests
// keep the plugin busy, instead of failing or bypassing the plugin. The number
// of instances must stay within its limit.
func TestBodyWaitsForBusyPlugin(t *testing.T) {
	f, _ := startPlugin(t, "")
	f.failOpen = true
	x := filtertest.New("POST", "/", "x-do: request-body")
	filtertest.GetFakeCallbacks(x).Body = []byte("hello")
	f.Request(x)
	in := lockSoleInstance(t, f)
	time.AfterFunc(5*busyInstanceWaitTimeout, in.unlock)
	var others sync.WaitGroup
	for range 4 * runtime.GOMAXPROCS(0) {
		others.Go(func() {
			x := filtertest.New("GET", "/", "x-do: add")
			f.Request(x)
			f.Finish(x)
		})
	}
	if got := readBodyOrError(t, filtertest.GetFakeCallbacks(x).BodySource); got != "HELLO" {
		t.Errorf(`body = %q, want "HELLO"`, got)
	}
	others.Wait()
	if n := len(*f.plugin.instances.Load()); n > runtime.GOMAXPROCS(0) {
		t.Errorf("the plugin has %d instances, want at most GOMAXPROCS", n)
	}
	f.Finish(x)
	in = lockSoleInstance(t, f)
	defer in.unlock()
	if len(in.streamContextsByID) != 0 {
		t.Errorf("%d finished requests are still tracked, want 0", len(in.streamContextsByID))
	}
}

// TestCloseStreamDuringResponse verifies that the client does not get the
// upstream response if the plugin closes the stream.
func TestCloseStreamDuringResponse(t *testing.T) {
	f, _ := startPlugin(t, "")
	x := filtertest.New("GET", "/")
	f.Request(x)
	in := lockSoleInstance(t, f)
	in.currentStream, _ = x.PrivateData(f).(*streamContext)
	closeStream(in, []uint64{directionResponse})
	in.currentStream = nil
	in.unlock()
	x.Response = &message.Head{Status: 200}
	f.Response(x)
	if r := x.TakeReply(); r.Status != 503 {
		t.Errorf("reply = %+v, want 503", r)
	}
}

func TestSetTickPeriodReplacesTimer(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	f, _ := startPlugin(t, "")
	before := runtime.NumGoroutine()
	in := lockSoleInstance(t, f)
	for range 100 {
		in.setOnTickTimerPeriod(time.Hour)
	}
	in.unlock()
	for end := time.Now().Add(time.Minute); runtime.NumGoroutine() > before+50; runtime.Gosched() {
		if time.Now().After(end) {
			t.Fatalf("got %d goroutines, want about the initial %d", runtime.NumGoroutine(), before)
		}
	}
}

// TestSharedQueueIsBounded verifies that even empty messages count toward the
// limit on shared data.
func TestSharedQueueIsBounded(t *testing.T) {
	f, _ := startPlugin(t, "")
	in := lockSoleInstance(t, f)
	defer in.unlock()
	if got := registerQueue(in, []uint64{0, 0, 8}); got != statusOK {
		t.Fatalf("registerQueue() = %v, want statusOK", got)
	}
	for range maxSharedDataBytes / entryOverheadBytes {
		if enqueueSharedQueue(in, []uint64{1, 0, 0}) != statusOK {
			return
		}
	}
	t.Error("the queue accepts empty messages without limit, want it bounded")
}

// channelBodySource is a body whose chunks arrive when the test sends them on
// the channel.
type channelBodySource chan string

func (s channelBodySource) Read(b []byte) (int, error) {
	chunk, more := <-s
	if !more {
		return 0, io.EOF
	}
	return copy(b, chunk), nil
}
func (s channelBodySource) Buffered() (int, bool)   { return 0, false }
func (s channelBodySource) Trailer() *header.Fields { return nil }
func (s channelBodySource) Close()                  {}

// TestBodyResumesBetweenChunks verifies that paused body bytes are forwarded as
// soon as the plugin resumes, without waiting for another chunk.
func TestBodyResumesBetweenChunks(t *testing.T) {
	f, _ := startPlugin(t, "")
	x := filtertest.New("POST", "/", "x-do: request-body")
	f.Request(x)
	s, _ := x.PrivateData(f).(*streamContext)
	from := make(channelBodySource, 1)
	body := newPluginBody(s, directionRequest, from)
	from <- "hello"
	received := make(chan string)
	go func() {
		for b := make([]byte, 100); ; {
			n, err := body.Read(b)
			received <- string(b[:n])
			if err != nil {
				return
			}
		}
	}()
	for held := false; !held; runtime.Gosched() { // until the plugin has seen the chunk
		in := lockSoleInstance(t, f)
		held = s.stateByDirection[directionRequest].wakeSignal != nil
		in.unlock()
	}
	in := lockSoleInstance(t, f)
	in.currentStream = s
	continueStream(in, []uint64{directionRequest})
	in.currentStream = nil
	in.unlock()
	if got := <-received; got != "hello" {
		t.Errorf(`first chunk = %q, want "hello"`, got)
	}
	from <- " again"
	close(from)
	if got := <-received; got != " AGAIN" { // the plugin sees only the last chunk
		t.Errorf(`second chunk = %q, want " AGAIN"`, got)
	}
	<-received
}

// TestPropertiesAndMetricsAreBounded verifies that a plugin cannot set
// unlimited properties on a request or define unlimited metrics.
func TestPropertiesAndMetricsAreBounded(t *testing.T) {
	f, _ := startPlugin(t, "")
	x := filtertest.New("GET", "/")
	f.Request(x)
	in := lockSoleInstance(t, f)
	defer in.unlock()
	in.currentStream, _ = x.PrivateData(f).(*streamContext)
	defer func() { in.currentStream = nil }()
	long := uint64(1000)
	set, defined := 0, 0
	for set < maxPropertyBytes && setProperty(in, []uint64{16, long, 16, long}) == statusOK {
		set++
	}
	for defined < maxMetricNameBytes && in.writeUint32(16, uint32(defined)) == statusOK &&
		defineMetric(in, []uint64{0, 16, long, 8}) == statusOK {
		defined++
	}
	if set > maxPropertyBytes/2000 || defined > maxMetricNameBytes/1000 {
		t.Errorf("stored %d properties, %d metrics, want both within their byte limits", set, defined)
	}
}

// bodyWithTrailers is a channelBodySource that ends with trailers.
type bodyWithTrailers struct {
	channelBodySource
	trailers header.Fields
}

func (b *bodyWithTrailers) Trailer() *header.Fields { return &b.trailers }

// TestPausedResponseResumesOnTrailers verifies that a plugin that has paused a
// response receives its trailers and can resume it then, even if the plugin has
// no callback for request trailers.
func TestPausedResponseResumesOnTrailers(t *testing.T) {
	f, _ := startPlugin(t, "")
	f.plugin.module.hasCallback[onRequestTrailers] = false
	defer func() { f.plugin.module.hasCallback[onRequestTrailers] = true }()
	x := filtertest.New("GET", "/", "x-do: response-body")
	f.Request(x)
	x.Response = &message.Head{Status: 200}
	from := &bodyWithTrailers{channelBodySource: make(channelBodySource, 1)}
	from.trailers.SetByName("x-sum", "1")
	from.channelBodySource <- "hello"
	close(from.channelBodySource)
	received := make(chan string, 1)
	go func() {
		received <- readBodyOrError(t, newPluginBody(x.PrivateData(f).(*streamContext), directionResponse, from))
	}()
	select {
	case got := <-received:
		if got != "hello" {
			t.Errorf(`body = %q, want "hello"`, got)
		}
	case <-time.After(testutil.WaitLimit):
		t.Error("the response is still paused, want it resumed")
	}
}
