package memory

import (
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestCgroupCountsSocketsButNotPageCache(t *testing.T) {
	root := t.TempDir()
	dir := filepath.Join(root, "pod:1")
	testutil.NoError(t, os.Mkdir(dir, 0o700))
	const version2, hybrid = "0::/pod:1\n", "4:cpu,memory:/pod:1\n0::/pod:1\n"
	if _, err := openCgroup(root, version2); err == nil {
		t.Error("a group without the memory controller's files gave no error")
	}
	write := func(name, text string) {
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	write("memory.max", "")
	write("memory.stat", "anon 7000\nfile 9000\nkernel 999\nkernel_stack 1\npagetables 20\nsec_pagetables 5\nsock 4000\n"+
		"slab_reclaimable 600\nslab_unreclaimable 300\nsock_throttled 8\n")
	if c, err := openCgroup(root, hybrid); c != nil || err != nil {
		t.Errorf("under cgroup v1, openCgroup() = %v, %v, want nil, nil", c, err)
	}
	c := testutil.Must(openCgroup(root, version2))
	if got, ok := c.SocketBytes(); got != 4000 || !ok {
		t.Errorf("SocketBytes() = %d, %t, want 4000, true", got, ok)
	}
	for _, tc := range []struct {
		container   string
		limit, want int64
	}{
		{"1000000000\n", 900_000_000, 4321},
		{"1000000000\n", 899_999_000, 3321},
		{"1000000000\n", 500_000_000, 0},
		{"67108864\n", 58 * mib, 6*mib + 4321},
		{"max\n", 900_000_000, 0},
	} {
		write("memory.max", tc.container)
		if got := readUsage(c, tc.limit).kernel; got != tc.want {
			t.Errorf("with the limits %q and %d, the kernel's memory = %d, want %d", tc.container, tc.limit, got, tc.want)
		}
	}
}

// TestUsageSeesStacksBeforeCollection matters because stacks grow without
// triggering a collection.
func TestUsageSeesStacksBeforeCollection(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	runtime.GC()
	before := readUsage(nil, 0)
	var started sync.WaitGroup
	started.Add(1000)
	for range 1000 {
		go growStackThenCall(16, func() {
			started.Done()
			<-t.Context().Done()
		})
	}
	started.Wait()
	if grown := readUsage(nil, 0).used() - before.used(); grown < 15*mib {
		t.Errorf("1,000 stacks of 16 KiB added %d bytes", grown)
	}
}

// growStackThenCall calls the given function while the goroutine uses about kib
// KiB of stack.
func growStackThenCall(kib int, wait func()) byte {
	var frame [1 << 10]byte
	if frame[kib] = 1; kib > 0 {
		return growStackThenCall(kib-1, wait) + frame[kib/2]
	}
	wait()
	return frame[0]
}

func TestUsageSeparatesNewObjectsFromLiveOnes(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	debug.SetGCPercent(-1)
	if got := RuntimeLimitBytes(); got != 0 && os.Getenv("GOMEMLIMIT") == "" {
		t.Errorf("RuntimeLimitBytes() = %d without a limit, want 0", got)
	}
	debug.SetMemoryLimit(1 << 30)
	if got := RuntimeLimitBytes(); got != 1<<30 {
		t.Errorf("RuntimeLimitBytes() = %d, want 1 GiB", got)
	}
	old := make([]byte, 64*mib)
	runtime.GC()
	recent := make([]byte, 16*mib)
	u := readUsage(nil, 0)
	if u.live < 64*mib || u.live > 79*mib || u.allocated < 15*mib || u.allocated > 24*mib {
		t.Errorf("usage = %+v, want about 64 MiB live and 16 MiB allocated", u)
	}
	runtime.GC()
	if next := readUsage(nil, 0).gcCycle; next != u.gcCycle+1 {
		t.Errorf("the cycle after %d is %d", u.gcCycle, next)
	}
	runtime.KeepAlive(old)
	runtime.KeepAlive(recent)
	if _, ok := (*Cgroup)(nil).SocketBytes(); ok {
		t.Error("SocketBytes() reports a value without a cgroup")
	}
}
