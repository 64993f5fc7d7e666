package wasm

import (
	"context"
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// The tests in this file use the chart's default memory limit of 1 GiB.

// startWorker starts testdata/wat/work.wasm. The returned function sends a
// request for the given work, and returns the reason for its local reply, or "".
func startWorker(t *testing.T) (*httpFilter, func(work string) string) {
	t.Helper()
	f, err := compilePlugin(t, NewHTTPCompiler(Options{MemoryLimit: mebibytes(1024)}), "wasm",
		filePluginConfig(t, "wat/work.wasm", ""))
	testutil.NoError(t, err)
	plugin := f.(*httpFilter)
	return plugin, func(work string) string {
		x := filtertest.New("GET", "/", "x: "+work)
		defer plugin.Finish(x)
		plugin.Request(x)
		return x.TakeReply().Reason
	}
}

// TestHeavyCallbacksPassAndRecover verifies for each limit of a callback that
// heavy work passes, both before and after a request has exceeded the limit.
func TestHeavyCallbacksPassAndRecover(t *testing.T) {
	for _, c := range []struct{ heavy, excessive, wantReason string }{
		{"c100000000", "c2000000000", "execution limit"},
		{"m3200", "m1000", "memory limit of 256 MiB"}, // 200 MiB
		{"r10000", "r1000000", "call stack limit"},
		{"t50000", "t50000", "table size limit"},
		{"h20000", "h100000", "too many host calls"}, // 20 MiB
	} {
		_, send := startWorker(t)
		if got := send(c.heavy); got != "" {
			t.Errorf("%s failed with %q, want it to pass", c.heavy, got)
		}
		if got := send(c.excessive); !strings.Contains(got, c.wantReason) {
			t.Errorf("%s failed with %q, want %q", c.excessive, got, c.wantReason)
		}
		if got := send(c.heavy); got != "" {
			t.Errorf("%s failed with %q after the limit was hit, want it to pass", c.heavy, got)
		}
	}
}

// TestFullSharedDataRecovers verifies that a full store keeps the keys that are
// in use, and accepts new keys once others have become idle.
func TestFullSharedDataRecovers(t *testing.T) {
	f, send := startWorker(t)
	for range 5 {
		if got := send("s10000"); got != "" {
			t.Fatalf("storing 50,000 values of 1 KiB failed with %q", got)
		}
	}
	if got := send("s10000"); !strings.Contains(got, "shared data") {
		t.Errorf("overfilling the store failed with %q, want the limit for shared data", got)
	}
	store := &f.plugin.host.sharedData
	active := [2]string{"", "\x01\x00\x00\x00"}
	store.lastEviction = time.Time{}
	for key, v := range store.values {
		if key != active {
			v.lastUsed = v.lastUsed.Add(-minIdleBeforeEviction)
			store.values[key] = v
		}
	}
	if got := send("s10000"); got != "" {
		t.Errorf("storing values failed with %q after others became idle, want it to pass", got)
	}
	if _, kept := store.values[active]; !kept || len(store.values) < 40_000 {
		t.Errorf("%d keys remain, and the active one: %t; want it and most others", len(store.values), kept)
	}
}

func TestCallsInFlightRecover(t *testing.T) {
	f, _ := startWorker(t)
	respond := make(chan struct{})
	call := func() abiStatus {
		in := lockSoleInstance(t, f)
		defer in.unlock()
		return in.startCallout(nil, 0, 1<<10, 8, func(context.Context, uint64) { <-respond })
	}
	for i := range 1000 {
		if got := call(); got != statusOK {
			t.Fatalf("call %d returned %d, want OK", i, got)
		}
	}
	if call() == statusOK {
		t.Error("a call over the limit returned OK, want a failure")
	}
	close(respond)
	testutil.WaitFor(t, "the calls to end", func() bool { return f.plugin.calloutsInFlight.Load() == 0 })
	if got := call(); got != statusOK {
		t.Errorf("a call returned %d after the others had ended, want OK", got)
	}
}

// TestLargeModuleLoadsAfterOversizedOne replaces a module that exceeds the size
// limit with one of 30 MiB, which is larger than Coraza's.
func TestLargeModuleLoadsAfterOversizedOne(t *testing.T) {
	path := filepath.Join(t.TempDir(), "large.wasm")
	config := filePluginConfig(t, "", "")
	config.GetConfig().GetVmConfig().GetCode().GetLocal().Specifier = &corev3.DataSource_Filename{Filename: path}
	c := NewHTTPCompiler(Options{MemoryLimit: mebibytes(1024)})
	testutil.NoError(t, os.WriteFile(path, nil, 0o600))
	testutil.NoError(t, os.Truncate(path, 129<<20))
	if _, err := compilePlugin(t, c, "wasm", config); err == nil || !strings.Contains(err.Error(), "one eighth") {
		t.Errorf("loading a module of 129 MiB returned %v, want the size limit", err)
	}
	size := uint64(30 << 20)
	if testing.Short() {
		size = 1 << 20 // the race detector can need over a minute for the full size
	}
	customSection := slices.Concat(binary.AppendUvarint([]byte{0}, size), []byte("\x01x"), make([]byte, size-2))
	module := testutil.Must(os.ReadFile("testdata/wat/main.wasm"))
	testutil.NoError(t, os.WriteFile(path, append(module, customSection...), 0o600))
	f, err := compilePlugin(t, c, "wasm", config)
	testutil.NoError(t, err)
	if got := replyStatus(f, filtertest.New("GET", "/")); got != 403 {
		t.Errorf("the large plugin replied with %d, want 403", got)
	}
}
