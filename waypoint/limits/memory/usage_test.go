package memory

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestCgroupCountsSocketsButNotPageCache(t *testing.T) {
	dir := t.TempDir()
	if c := openCgroupDir(dir); c != nil {
		t.Fatal("opened a directory without the memory controller")
	}
	write := func(name, text string) {
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	write("memory.max", "")
	write("memory.stat", "anon 7000\nfile 9000\nkernel 999\nkernel_stack 1\npagetables 20\nsec_pagetables 5\nsock 4000\n"+
		"slab_reclaimable 600\nslab_unreclaimable 300\nsock_throttled 8\n")
	c := openCgroupDir(dir)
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
