package lua

import (
	"bytes"
	"encoding/base64"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/monotime"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// buildWithDefaultBudget compiles a filter with the limits of a 1 GiB pod.
func buildWithDefaultBudget(t *testing.T, source string) (*httpFilter, *h2.MemoryBudget) {
	t.Helper()
	budget := h2.NewBudget(256 << 20)
	compiler := NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats(), MemoryBudget: budget})
	return filtertest.MustCompile(t, compiler, canonicalFilterName, scriptConfig(source)).(*httpFilter), budget
}

// replyStatus runs the request x, and returns the status of its local reply, or
// 0 if it continues.
func replyStatus(f *httpFilter, x *filter.Exchange) int {
	defer filtertest.GetFakeCallbacks(x).EndRequest()
	if f.Request(x) == filter.Continue {
		return 0
	}
	return x.TakeReply().Status
}

// TestConcurrentBase64OfLargeBodies runs the base64 encoder that scripts
// commonly use, which builds a string of eight characters for each byte.
func TestConcurrentBase64OfLargeBodies(t *testing.T) {
	f, _ := buildWithDefaultBudget(t, `
		local alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
		local function encode(data)
			local bits = data:gsub(".", function(char)
				local out, byte = "", char:byte()
				for i = 8, 1, -1 do out = out .. (byte % 2^i - byte % 2^(i-1) > 0 and "1" or "0") end
				return out
			end)
			return (bits:gsub("%d%d%d%d%d%d", function(group)
				local n = 0
				for i = 1, 6 do n = n + (group:sub(i, i) == "1" and 2^(6-i) or 0) end
				return alphabet:sub(n + 1, n + 1)
			end))
		end
		function envoy_on_request(h)
			local body = h:body()
			body:setBytes(encode(body:getBytes(0, body:length())))
		end`)
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		f.defaultScript.timeLimit *= 60
	}
	body := bytes.Repeat([]byte("abc"), testutil.Scaled(200_000))
	want := base64.StdEncoding.EncodeToString(body)
	var requests sync.WaitGroup
	for range 2 {
		requests.Go(func() {
			x := newPOST(body)
			status := replyStatus(f, x)
			if got := filtertest.GetFakeCallbacks(x).ReplacedBody; status != 0 || string(got) != want {
				t.Errorf("encoding got the reply %d and %d bytes, want no reply and %d bytes", status, len(got), len(want))
			}
		})
	}
	requests.Wait()
}

// TestScriptRecoversFromExceededLimit verifies that the request after one that
// exceeded a limit is served.
func TestScriptRecoversFromExceededLimit(t *testing.T) {
	for source, want := range map[string]int{
		`while true do end`: 500,
		`local t = {} for i = 1, 1e9 do t[i] = ("x"):rep(1e6) end`: 503,
		`local function f() coroutine.wrap(f)() end f()`:           500,
		`for i = 1, 1e5 do h:stats():counter("c" .. i) end`:        500,
	} {
		f, _ := buildWithDefaultBudget(t, `function envoy_on_request(h)
			h:stats():counter("requests"):inc()
			if h:headers():get("exceed") then `+source+` end
			local _ = ("x"):rep(1e7)
		end`)
		f.defaultScript.timeLimit = time.Minute // another limit must apply, even on a slow machine
		if source == `while true do end` {
			f.defaultScript.timeLimit = time.Second
		}
		if got := replyStatus(f, filtertest.New("GET", "/", "exceed: 1")); got != want {
			t.Errorf("%s got the reply %d, want %d", source, got, want)
		}
		if got := replyStatus(f, filtertest.New("GET", "/")); got != 0 {
			t.Errorf("the request after %s got the reply %d, want none", source, got)
		}
	}
}

// TestAsyncCallsToSlowService keeps as many asynchronous calls in flight as the
// limit allows, exceeds it, and lets the service recover.
func TestAsyncCallsToSlowService(t *testing.T) {
	var received atomic.Int64
	respond := make(chan struct{})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		received.Add(1)
		<-respond
	}))
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Config.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: 2 * maxAsyncHTTPCalls}
	server.Start()
	defer server.Close()
	f, _ := buildWithDefaultBudget(t, `function envoy_on_request(h)
		h:httpCall("audit", {[":method"] = "GET", [":path"] = "/", [":authority"] = "audit"}, "", 600000, true)
	end`)
	f.deps.Clusters = cluster.NewManager(cluster.Options{})
	defer f.deps.Clusters.Close()
	const many = 1 << 30
	addr := server.Listener.Addr().String()
	f.deps.Clusters.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"audit": {
		Name:            "audit",
		Protocol:        compiled.UpstreamHTTP2,
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: many, MaxPending: many, MaxRequests: many},
		Endpoints: []*compiled.Endpoint{
			{Key: addr, Address: netip.MustParseAddrPort(addr), Weight: 1, Hops: []compiled.Hop{{Dial: addr}}},
		},
	}}})
	send := func() {
		if got := replyStatus(f, filtertest.New("GET", "/")); got != 0 {
			t.Errorf("a request got the reply %d, want none", got)
		}
	}
	for range maxAsyncHTTPCalls + 1 {
		send()
	}
	if dropped := f.errors.Value(); dropped != 1 {
		t.Errorf("%d calls were dropped, want 1", dropped)
	}
	close(respond)
	testutil.WaitFor(t, "the calls to end", func() bool { return f.inFlightAsyncCalls.Load() == 0 })
	send()
	testutil.WaitFor(t, "every other call to arrive", func() bool { return received.Load() == maxAsyncHTTPCalls+1 })
}

// TestRequestsFlowWhileScriptRunsAway sends more endless requests than a script
// has states, all on one connection. An ordinary request must pass before they
// have ended, and the script must return to normal afterward.
func TestRequestsFlowWhileScriptRunsAway(t *testing.T) {
	f, budget := buildWithDefaultBudget(t, `
		function envoy_on_request(h)
			while h:headers():get("spin") and h:stats():gauge("stop"):value() == 0 do end
			if h:headers():get("stop") then h:stats():gauge("stop"):set(1) end
		end`)
	ls := f.defaultScript
	ls.timeLimit = time.Hour
	ls.slowCalls.runawayUntil.Store(monotime.Nanos() + int64(time.Hour))
	const extra = 3
	statuses := make(chan int)
	for range len(ls.luaStates) - 1 + extra {
		go func() { statuses <- replyStatus(f, filtertest.New("GET", "/", "spin: 1")) }()
	}
	for range extra {
		if got := <-statuses; got != 503 {
			t.Errorf("a slow call without a state got the reply %d, want 503", got)
		}
	}
	// Only this request ends the others.
	if got := replyStatus(f, filtertest.New("GET", "/", "stop: 1")); got != 0 {
		t.Errorf("an ordinary request got the reply %d, want none", got)
	}
	for range len(ls.luaStates) - 1 {
		if got := <-statuses; got != 0 {
			t.Errorf("a slow call that finished got the reply %d, want none", got)
		}
	}
	// The test times out if the spare states are never released.
	for budget.HeldBytes() > int64(ls.boundStates())*maxIdleLuaStateBytes {
		time.Sleep(10 * time.Millisecond)
	}
}

// TestSlowCallsQueueUnlessScriptRunsAway verifies that a burst of expensive but
// finite calls is served in full.
func TestSlowCallsQueueUnlessScriptRunsAway(t *testing.T) {
	f, _ := buildWithDefaultBudget(t, `
		function envoy_on_request(h)
			while h:stats():gauge("stop"):value() == 0 do end
		end`)
	ls := f.defaultScript
	ls.timeLimit = time.Hour
	var requests sync.WaitGroup
	var failed atomic.Int32
	for range 2 * len(ls.luaStates) {
		requests.Go(func() {
			if replyStatus(f, filtertest.New("GET", "/")) != 0 {
				failed.Add(1)
			}
		})
	}
	for int(ls.slowCalls.count.Load()) < len(ls.luaStates)-1 {
		time.Sleep(10 * time.Millisecond)
	}
	time.Sleep(10 * furtherSlowCallTime) // a call becomes slow in the last state
	f.deps.Stats.Gauge("http.lua.stop").Set(1)
	requests.Wait()
	if n := failed.Load(); n != 0 {
		t.Errorf("%d requests failed, want 0", n)
	}
}

// TestContentLengthOfStreamedBody verifies that a streamed body loses its length
// only if the script may change it.
func TestContentLengthOfStreamedBody(t *testing.T) {
	const (
		read    = ` for chunk in h:bodyChunks() do end `
		rewrite = ` for chunk in h:bodyChunks() do chunk:setBytes("") end `
		replace = ` if h:headers():get("error") then h:body():setBytes("") return end `
	)
	for _, c := range []struct {
		onRequest, onResponse string
		wantLength            bool
	}{
		{read, replace, true},
		{read, rewrite, true},
		{replace + read, "", true},
		{read + "-- setBytes\n", "", true},
		{rewrite, replace, false},
		{`for chunk in h:bodyChunks() do helpers.clear(chunk) end`, "", false},
		{`h:headers():remove("Content-Length")` + replace + rewrite, "", false},
		{`h:headers():replace("content-length", 0)` + replace + rewrite, "", false},
	} {
		f, _ := buildWithDefaultBudget(t, `
			local function clear(chunk) chunk:setBytes("") end
			helpers = {clear = function(chunk) clear(chunk) end}
			function envoy_on_request(h) `+c.onRequest+` end
			function envoy_on_response(h) `+c.onResponse+` end`)
		x := newPOST([]byte{})
		x.Request.Fields.Append("content-length", "5")
		f.Request(x)
		if _, got := x.Request.Get("content-length"); got != c.wantLength {
			t.Errorf("%s: the request has content-length = %t, want %t", c.onRequest, got, c.wantLength)
		}
	}
}
