package wasm

import (
	"errors"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm/meter"

	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

func mebibytes(n int64) func() int64 { return func() int64 { return n << 20 } }

// replyStatus sends a request through f and returns the status of the local
// reply. It returns 0 if the request continues.
func replyStatus(f filter.HTTPFilter, x *filter.Exchange) int {
	f.Request(x)
	return x.TakeReply().Status
}

func TestStartupWithinMemoryLimit(t *testing.T) {
	for _, c := range []struct {
		module     string
		limitMiB   int64
		wantStatus int
		wantErr    string
	}{
		{module: "main", limitMiB: 64, wantStatus: 403},
		{module: "long-startup", limitMiB: 64},
		{module: "large-memory", limitMiB: 1024},
		{
			module:   "large-memory",
			limitMiB: 128,
			wantErr:  "needs about 132 MiB, but only 63 MiB of the 128 MiB memory limit",
		},
		{module: "tail-call", limitMiB: 64, wantErr: "tail calls are not supported"},
	} {
		f, err := compilePlugin(t, NewHTTPCompiler(Options{MemoryLimit: mebibytes(c.limitMiB)}), "wasm",
			filePluginConfig(t, "wat/"+c.module+".wasm", ""))
		if (err != nil) != (c.wantErr != "") || (err != nil && !strings.Contains(err.Error(), c.wantErr)) {
			t.Errorf("%s: got error %v, want %q", c.module, err, c.wantErr)
		} else if err == nil && replyStatus(f, filtertest.New("GET", "/")) != c.wantStatus {
			t.Errorf("%s: the status is not %d", c.module, c.wantStatus)
		}
	}
}

// TestPluginOverResourceLimitFailsRequestDespiteFailOpen verifies that
// exceeding one of the proxy's limits fails the request even with FAIL_OPEN,
// and releases the instance's memory.
func TestPluginOverResourceLimitFailsRequestDespiteFailOpen(t *testing.T) {
	for module, want := range map[string]string{
		"wat/table-grow.wasm": "table size limit", "wat/memory-grow.wasm": "memory limit of 16 MiB",
		"wat/recursion.wasm": "call stack limit", "plugin.wasm": "execution limit",
	} {
		pm := newPluginManager(Options{MemoryLimit: mebibytes(64)})
		config := filePluginConfig(t, module, "")
		config.Config.FailurePolicy = wasmv3.FailurePolicy_FAIL_OPEN
		f, err := compilePlugin(t, pm.httpFilterCompiler(), "wasm", config)
		testutil.NoError(t, err)
		idle := pm.memory.usedBytes
		x := filtertest.New("GET", "/", "x-do: loop")
		f.Request(x)
		if r := x.TakeReply(); r.Status != 503 || !strings.Contains(r.Reason, want) {
			t.Errorf("%s: got %d %q, want 503 and %q", module, r.Status, r.Reason, want)
		}
		if pm.memory.usedBytes >= idle {
			t.Errorf("%s: reserved %d bytes, want fewer than the earlier %d", module, pm.memory.usedBytes, idle)
		}
		runtime.KeepAlive(f)
	}
}

// TestTerminatedInstanceFailsRequestsBeingInspected tests a Wasm instance that
// is terminated because one request exceeded a resource limit. Other requests
// whose bodies the instance was inspecting must fail, even with FAIL_OPEN.
// Otherwise a client could terminate a security plugin on purpose, to get a
// body through without inspection.
func TestTerminatedInstanceFailsRequestsBeingInspected(t *testing.T) {
	f, _ := startPlugin(t, "")
	f.failOpen = true
	x := filtertest.New("POST", "/", "x-do: body-denied")
	filtertest.GetFakeCallbacks(x).Body = []byte("hello")
	f.Request(x)
	f.Request(filtertest.New("GET", "/", "x-do: loop"))
	if got := readBodyOrError(t, filtertest.GetFakeCallbacks(x).BodySource); got != "wasm_fail_stream" {
		t.Errorf("the body is %q, want it to fail", got)
	}
}

func TestModuleTooLargeToCompile(t *testing.T) {
	const size = 4 << 20
	peak, _ := estimateCompileMemory(size, meter.ModuleSize{CodeBytes: size / 4 * 3})
	for limit, wantFit := range map[int64]bool{64: false, 128: true} {
		ran := false
		err := newMemoryPool(mebibytes(limit)).runWithReservedMemory("compiling", peak, func() { ran = true })
		if ran != wantFit || isOutOfMemory(err) == wantFit {
			t.Errorf("with %d MiB: ran = %t, error %v, want ran = %v", limit, ran, err, wantFit)
		}
	}
}

// TestStartupIsRetried verifies that a plugin that does not fit in memory
// starts once memory is available.
func TestStartupIsRetried(t *testing.T) {
	var limit atomic.Int64
	limit.Store(128 << 20)
	pm := newPluginManager(Options{MemoryLimit: limit.Load})
	pm.fetchRetryDelay = 10 * time.Millisecond
	config := filePluginConfig(t, "wat/large-memory.wasm", "")
	_, err := compilePlugin(t, pm.httpFilterCompiler(), "wasm", config)
	waitErr, ok := errors.AsType[*pluginNotReadyError](err)
	if !ok || !isOutOfMemory(err) {
		t.Fatal(err)
	}
	limit.Store(1 << 30)
	testutil.WaitFor(t, "the plugin starts", func() bool {
		_, err := pm.httpFilterCompiler().New("wasm", config)
		return err == nil
	})
	if !waitErr.awaitedResource.IsDoneLoading() {
		t.Error("IsDoneLoading() = false, want true so that the chain is recompiled")
	}
}

func TestBufferedBodyRespectsSizeAndMemoryLimits(t *testing.T) {
	f, _ := startPlugin(t, "")
	body := strings.Repeat("A", 2<<20)
	for _, c := range []struct {
		bufferLimit int
		noMemory    bool
		want        string
	}{{0, false, "request_payload_too_large"}, {4 << 20, false, body}, {4 << 20, true, "overload"}} {
		x := filtertest.New("POST", "/", "x-do: request-body")
		life := filtertest.GetFakeCallbacks(x)
		x.Conn.BufferLimit = c.bufferLimit
		life.Body = []byte(body)
		life.OutOfMemory = c.noMemory
		f.Request(x)
		if got := readBodyOrError(t, life.BodySource); got != c.want {
			t.Errorf("limit %d: got %.30q, want %.30q", c.bufferLimit, got, c.want)
		}
	}
}

func TestStopIterationDelaysHeadersForBody(t *testing.T) {
	config := filePluginConfig(t, "wat/stop-iteration.wasm", "")
	config.Config.AllowOnHeadersStopIteration = wrapperspb.Bool(true)
	f, err := compilePlugin(t, NewHTTPCompiler(Options{}), "wasm", config)
	testutil.NoError(t, err)
	for body, want := range map[string]int{"hello": 0, "denied": 403, strings.Repeat("x", 100_000): 0} {
		x := filtertest.New("POST", "/")
		filtertest.GetFakeCallbacks(x).Body = []byte(body)
		if got := replyStatus(f, x); got != want {
			t.Errorf("%.10s: got status %d before the headers were forwarded, want %d", body, got, want)
		} else if want == 0 && readBodyOrError(t, filtertest.GetFakeCallbacks(x).BodySource) != body {
			t.Errorf("%.10s: the forwarded body differs, want it unchanged", body)
		}
	}
}

// TestShutdownReleasesMemory verifies that a plugin that is no longer
// configured can finish its work, and that all its memory is then released.
func TestShutdownReleasesMemory(t *testing.T) {
	log := &testutil.Buffer{}
	pm := newPluginManager(Options{Log: slog.New(slog.NewTextHandler(log, nil))})
	if _, err := compilePlugin(t, pm.httpFilterCompiler(), "wasm", filePluginConfig(t, "wat/shutdown.wasm", "")); err != nil {
		t.Fatal(err)
	}
	testutil.WaitFor(t, "the memory is released", func() bool {
		runtime.GC()
		pm.memory.mu.Lock()
		defer pm.memory.mu.Unlock()
		return pm.memory.usedBytes == 0
	})
	if _, after, _ := strings.Cut(log.String(), "flushed"); !strings.Contains(after, "deleted") {
		t.Errorf("want proxy_done and then proxy_on_delete, got:\n%s", log)
	}
}
