package lua

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// buildWithSmallBudget compiles a filter with the memory budget of a 64 MiB
// pod, of which filters may hold 8 MiB. It also lowers the time limit, to keep
// the tests fast.
func buildWithSmallBudget(t *testing.T, source string) (*httpFilter, *h2.MemoryBudget) {
	t.Helper()
	budget := h2.NewBudget(16 << 20)
	f := filtertest.MustCompile(t, NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats(), MemoryBudget: budget}),
		canonicalFilterName,
		scriptConfig(source)).(*httpFilter)
	f.defaultScript.timeLimit = 500 * time.Millisecond
	return f, budget
}

// maxIdleLuaStateBytes is an upper bound on the memory that a Lua state
// reserves between requests.
const maxIdleLuaStateBytes = 150 << 10

func newPOST(body []byte) *filter.Exchange {
	x := filtertest.New("POST", "/")
	filtertest.GetFakeCallbacks(x).Body = body
	return x
}

// TestExceededResourceLimitFailsRequest verifies that exceeding one of the
// proxy's own limits fails the request and releases the memory, whether the
// script is processing the request, the response or a streamed body.
func TestExceededResourceLimitFailsRequest(t *testing.T) {
	const big = `local big = ("x"):rep(1e5) `
	for source, status := range map[string]int{
		`while true do end`: 500,
		`while true do pcall(function() while true do end end) end`:                                    500,
		`local function f() coroutine.wrap(f)() end pcall(f)`:                                          500,
		`pcall(function() for i = 1, 1e5 do h:stats():counter("c" .. i) end end)`:                      500,
		`pcall(string.rep, "x", 1e8)`:                                                                  503,
		`local t = {} for i = 1, 1e9 do t[i] = {} end`:                                                 503,
		big + `for i = 1, 1e9 do h:streamInfo():filterState():set(i, "envoy.string", big .. i) end`:    503,
		big + `for i = 1, 1e9 do h:streamInfo():dynamicMetadata():set("a", i, big) end`:                503,
		`local t = {} for i = 1, 40 do t = {t, t} end h:streamInfo():dynamicMetadata():set("a", 1, t)`: 503,
		// In Envoy these succeed, and the rest of the script runs.
		`io.open("filter.go")`:      500,
		`os.execute("true")`:        500,
		`require("ffi")`:            500,
		`h:stats():gauge("errors")`: 500,
	} {
		t.Run(source, func(t *testing.T) {
			f, budget := buildWithSmallBudget(t, fmt.Sprintf(`
				local function run(h)
					if h:headers():get("stream") then for _ in h:bodyChunks() do break end end
					%s
				end
				envoy_on_request, envoy_on_response = run, run`, source))
			if strings.HasPrefix(source, "while true") {
				f.defaultScript.timeLimit = 100 * time.Millisecond // each phase spins for this long
			} else {
				f.defaultScript.timeLimit = time.Minute // another limit must apply, even on a slow machine
			}
			x := filtertest.New("GET", "/")
			if action, reply := f.Request(x), x.TakeReply(); action != filter.Stop || reply.Status != status {
				t.Errorf("Request() = %v with reply %+v, want Stop and status %v", action, reply, status)
			}

			x = filtertest.New("GET", "/")
			x.Response = &message.Head{Status: 200}
			f.Response(x)
			if reply := x.TakeReply(); reply.Status != status {
				t.Errorf("reply in the response phase = %+v, want status %v", reply, status)
			}

			x = newPOST([]byte{})
			x.Request.Fields.Append("stream", "1")
			f.Request(x)
			passed, err := filtertest.RunBodyFilters(x, nil, "secret")
			reply, ok := errors.AsType[*filter.Reply](err)
			if !ok {
				t.Fatalf("streamed body: error = %v, want a *filter.Reply", err)
			}
			if reply.Status != status {
				t.Errorf("streamed body: status = %d, want %d", reply.Status, status)
			}
			if passed != "" {
				t.Errorf("streamed body: forwarded %q, want nothing", passed)
			}
			filtertest.GetFakeCallbacks(x).EndRequest()
			if budget.HeldBytes() > maxIdleLuaStateBytes {
				t.Errorf("%d bytes are still reserved, want at most %v", budget.HeldBytes(), maxIdleLuaStateBytes)
			}
		})
	}
}

func TestScriptSettingInvalidOrHugeHeadersFailsRequest(t *testing.T) {
	for source, status := range map[string]int{
		`pcall(function() h:headers():add("a", "b\r\nc: d") end)`:            500,
		`h:headers():add("a b", "c")`:                                        500,
		`h:headers():replace(":path", "no path")`:                            500,
		`local s = ("x"):rep(1e5) while true do h:headers():add("a", s) end`: 503,
	} {
		f, _ := buildWithSmallBudget(t, "function envoy_on_request(h) "+source+" end")
		x := filtertest.New("GET", "/")
		if action, reply := f.Request(x), x.TakeReply(); action != filter.Stop || reply.Status != status {
			t.Errorf("%s: Request() = %v with reply %+v, want Stop and status %v", source, action, reply, status)
		}
	}
}

// TestScriptCanScanLargeBody verifies that a client cannot pad its body to
// disable a script that inspects bodies.
func TestScriptCanScanLargeBody(t *testing.T) {
	f, _ := buildWithSmallBudget(t, `function envoy_on_request(h)
		local b = h:body()
		local text = b:getBytes(0, b:length())
		for i = 1, #text do
			if text:byte(i) == 33 then h:respond({[":status"] = "403"}, "no") end
		end
	end`)
	f.defaultScript.timeLimit = callTimeLimit
	x := newPOST(append(bytes.Repeat([]byte("a"), 900_000), '!'))
	f.Request(x)
	if x.TakeReply().Status != 403 {
		t.Error("the guard did not deny the request")
	}
}

func TestSparseLuaTablesFitInSmallMemoryBudget(t *testing.T) {
	f, _ := buildWithSmallBudget(t, `function envoy_on_request(h)
		local all = {}
		for i = 1, 40 do local seen = {}; seen[1000000] = true; all[i] = seen end
	end`)
	if x := filtertest.New("GET", "/"); f.Request(x) != filter.Continue || f.errors.Value() != 0 {
		t.Errorf("Request() replied %+v, want Continue without errors", x.TakeReply())
	}
}

// TestAddedDataCountsAgainstMemoryBudget verifies that metadata that a script
// adds is reserved until the request ends. A replaced body is not, because the
// exchange reserves it until it has been forwarded.
func TestAddedDataCountsAgainstMemoryBudget(t *testing.T) {
	f, _ := buildWithSmallBudget(t, `function envoy_on_request(h)
		h:streamInfo():dynamicMetadata():set("a", "b", ("x"):rep(1e5))
		h:body():setBytes(("x"):rep(1e6))
	end`)
	x := newPOST([]byte("a"))
	f.Request(x)
	life := filtertest.GetFakeCallbacks(x)
	if n := life.ReservedMemoryBytes; n < 1e5 || n >= 1e6 {
		t.Errorf("%d bytes are reserved, want the metadata's 100,000 without the body's 1,000,000", n)
	}
	if n := len(life.ReplacedBody); n != 1e6 {
		t.Errorf("replaced body has %d bytes, want 1,000,000", n)
	}
	x = newPOST([]byte("a"))
	filtertest.GetFakeCallbacks(x).OutOfMemory = true
	f.Request(x)
	if got := x.TakeReply().Status; got != 503 {
		t.Errorf("a request got the reply %d without memory, want 503", got)
	}
}

// TestBufferedUploadsShareScriptMemoryLimit verifies that all slow uploads that
// one script buffers count against the same memory limit. Uploads that do not
// fit fail, and all memory is released in the end.
func TestBufferedUploadsShareScriptMemoryLimit(t *testing.T) {
	f, budget := buildWithSmallBudget(t, `function envoy_on_request(h)
		local chunks = {}
		for chunk in h:bodyChunks() do chunks[#chunks + 1] = chunk:getBytes(0, chunk:length()) end
	end`)
	var open []*filtertest.FakeCallbacks
	chunk, failed := make([]byte, 32<<10), 0
	for range 100 {
		x := newPOST([]byte{})
		f.Request(x)
		life := filtertest.GetFakeCallbacks(x)
		var err error
		for i := 0; i < 8 && err == nil; i++ {
			_, err = life.BodyFilters[0].Data(chunk, nil)
		}
		if err == nil {
			open = append(open, life)
		} else {
			failed++
			life.EndRequest()
		}
	}
	if failed == 0 {
		t.Error("no upload failed, want some failures")
	}
	if len(open) < 15 {
		t.Errorf("open uploads = %d, want at least 15", len(open))
	}
	if held, least := budget.HeldBytes(), int64(len(open))*8*32<<10; held < least || held > 6<<20 {
		t.Errorf("%d uploads hold %d bytes, want %d bytes to 6 MiB", len(open), held, least)
	}
	for _, life := range open {
		life.EndRequest()
	}
	if budget.HeldBytes() > maxIdleLuaStateBytes {
		t.Errorf("%d bytes are still reserved, want at most %v", budget.HeldBytes(), maxIdleLuaStateBytes)
	}
}

// TestSmallScriptRunsWithExhaustedBudget verifies that memory held by other
// requests does not stop a small script.
func TestSmallScriptRunsWithExhaustedBudget(t *testing.T) {
	f, budget := buildWithSmallBudget(t, `function envoy_on_request(h) h:headers():replace("a", ("x"):rep(100)) end`)
	f.Request(filtertest.New("GET", "/"))
	budget.TryReserve(budget.MaxReservableBytes() - budget.HeldBytes())
	for i := range 2000 {
		if f.Request(filtertest.New("GET", "/")) != filter.Continue {
			t.Fatalf("request %d: Request() did not return Continue", i)
		}
	}
}

// TestMemoryLeakResetsLuaState verifies that a script that leaks gets a new Lua
// state instead of failing forever.
func TestMemoryLeakResetsLuaState(t *testing.T) {
	f, budget := buildWithSmallBudget(t,
		`leaked = {} function envoy_on_request(h) leaked[#leaked + 1] = ("x"):rep(1e5) end`)
	for i := range 200 {
		if f.Request(filtertest.New("GET", "/")) != filter.Continue {
			t.Fatalf("request %d failed with %d bytes reserved", i, budget.HeldBytes())
		}
	}
	if f.errors.Value() == 0 {
		t.Error("no reset was counted")
	}
}

// TestGlobalsSurviveExceededLimit verifies that a script keeps its global
// variables when a request exceeds a resource limit. Otherwise a client could
// reset the script's counters.
func TestGlobalsSurviveExceededLimit(t *testing.T) {
	f, _ := buildWithSmallBudget(t, `n = 0 function envoy_on_request(h)
		n = n + 1
		while n == 1 do end
		if n == 2 then ("x"):rep(1e9) end
		h:respond({[":status"] = "200"}, n)
	end`)
	for _, want := range []string{"Internal Server Error", "overload", "3"} {
		x := filtertest.New("GET", "/")
		f.Request(x)
		if x.TakeReply().Body != want {
			t.Errorf("the reply is not %q", want)
		}
	}
}

func TestRemovedScriptReleasesItsMemory(t *testing.T) {
	f, budget := buildWithSmallBudget(t, `function envoy_on_request(h) end`)
	f.Request(filtertest.New("GET", "/"))
	if budget.HeldBytes() == 0 {
		t.Fatal("HeldBytes() after a request = 0, want the Lua state's memory")
	}
	// The test times out if the memory is never released.
	for budget.HeldBytes() > 0 {
		runtime.GC()
	}
}

// fakeCallbacksWithBlockingRead is a fake [filter.Callbacks] whose ReadBody
// blocks until the test closes unblockRead.
type fakeCallbacksWithBlockingRead struct {
	*filtertest.FakeCallbacks
	readStarted, unblockRead chan struct{}
}

func (r *fakeCallbacksWithBlockingRead) ReadBody(limit int) ([]byte, bool, error) {
	close(r.readStarted)
	<-r.unblockRead
	return r.FakeCallbacks.ReadBody(limit)
}

// TestWaitingRequestDoesNotBlockLuaState tests two requests on one connection,
// which share the script's global variables. While the first request's script
// waits for its body, the second request must be able to run. The second must
// get an error if it uses the first request's handle.
func TestWaitingRequestDoesNotBlockLuaState(t *testing.T) {
	f, _ := buildWithSmallBudget(t, `function envoy_on_request(h)
		if first then
			note = select(2, pcall(first.headers, first))
		else
			first = h
			h:body()
			h:respond({[":status"] = "200"}, note)
		end
	end`)
	x := newPOST([]byte("a"))
	life := &fakeCallbacksWithBlockingRead{filtertest.GetFakeCallbacks(x), make(chan struct{}), make(chan struct{})}
	x.Callbacks = life
	var wg sync.WaitGroup
	wg.Go(func() { f.Request(x) })
	<-life.readStarted
	f.Request(filtertest.New("GET", "/"))
	close(life.unblockRead)
	wg.Wait()
	if got := x.TakeReply().Body; !strings.Contains(got, "outside of proper scope") {
		t.Errorf(`reply body = %q, want "outside of proper scope"`, got)
	}
}

// TestConnectionAlwaysUsesSameLuaState verifies that all requests on a
// connection see the same Lua global variables. The test script counts requests
// per client in a global table. Each client's count must rise by exactly one
// per request, while many connections are active.
func TestConnectionAlwaysUsesSameLuaState(t *testing.T) {
	f, _ := buildWithSmallBudget(t, `seen = {} function envoy_on_request(h)
		local client = h:headers():get("client")
		for _ in h:bodyChunks() do seen[client] = (seen[client] or 0) + 0.5 end
	end
	function envoy_on_response(h) h:headers():add("seen", seen[h:requestHeaders():get("client")]) end`)
	var wg sync.WaitGroup
	for port := range uint16(16) {
		wg.Go(func() {
			for i := 1; i <= 200; i++ {
				x := newPOST([]byte{})
				x.Conn.RemoteAddr = netip.AddrPortFrom(x.Conn.RemoteAddr.Addr(), port)
				x.Request.Fields.Append("client", fmt.Sprint(port))
				f.Request(x)
				_, err := filtertest.RunBodyFilters(x, nil, "a") // one chunk and the empty last one
				x.Response = &message.Head{Status: 200}
				f.Response(x)
				filtertest.GetFakeCallbacks(x).EndRequest()
				if got, _ := x.Response.Get("seen"); got != fmt.Sprint(i) || err != nil {
					t.Errorf("client %d, request %d: the counter is %q (%v), want %v", port, i, got, err, i)
					return
				}
			}
		})
	}
	wg.Wait()
}
