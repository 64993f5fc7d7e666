package proxyproc_test

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestCPUTimeIncreases(t *testing.T) {
	before, err := proxyproc.CPUTime(os.Getpid())
	testutil.NoError(t, err)
	n := 0
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); n++ {
		if n%1000 != 0 {
			continue
		}
		now, err := proxyproc.CPUTime(os.Getpid())
		testutil.NoError(t, err)
		if now-before >= 50*time.Millisecond {
			return
		}
	}
	t.Error("the CPU time grew by less than 50 ms during 5 s of work")
}

func TestCPUTimeIsFinerThanClockTicks(t *testing.T) {
	for range 10 {
		used, err := proxyproc.CPUTime(os.Getpid())
		testutil.NoError(t, err)
		if used%time.Millisecond != 0 {
			return
		}
	}
	t.Error("ten CPU times were all whole milliseconds")
}

func TestContextSwitchesCountSleeps(t *testing.T) {
	before, err := proxyproc.ContextSwitchesOf(os.Getpid())
	testutil.NoError(t, err)
	const sleeps = 20
	for range sleeps {
		time.Sleep(time.Millisecond)
	}
	after, err := proxyproc.ContextSwitchesOf(os.Getpid())
	testutil.NoError(t, err)
	// On a busy machine, a timer can expire before the thread goes to sleep.
	if got := after.Voluntary - before.Voluntary; got < sleeps/4 {
		t.Errorf("got %d voluntary context switches after %d sleeps, want at least a quarter as many", got, sleeps)
	}
}

func TestMemoryOfReflectsAllocation(t *testing.T) {
	const size = 64 << 20
	b := make([]byte, size)
	for i := 0; i < len(b); i += 4096 {
		b[i] = 1
	}
	m, err := proxyproc.MemoryOf(os.Getpid())
	testutil.NoError(t, err)
	if b[0] != 1 { // also keeps b alive during the measurement
		t.Errorf("b[0] = %d, want 1", b[0])
	}
	if m.PeakResidentBytes < size {
		t.Errorf("PeakResidentBytes = %d, want at least %d", m.PeakResidentBytes, size)
	}
	if m.ResidentBytes < size || m.ResidentBytes > m.PeakResidentBytes {
		t.Errorf("ResidentBytes = %d, want between %d and the peak, %d", m.ResidentBytes, size, m.PeakResidentBytes)
	}
	if m.AnonymousBytes < size || m.AnonymousBytes > m.ResidentBytes {
		t.Errorf("AnonymousBytes = %d, want between %d and the resident size, %d",
			m.AnonymousBytes, size, m.ResidentBytes)
	}
	if err := proxyproc.ResetPeakMemory(os.Getpid()); err != nil {
		t.Error(err)
	}
}

func TestBusyTimeIncreases(t *testing.T) {
	before, err := proxyproc.CPUBusyTime(nil)
	testutil.NoError(t, err)
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); {
		if now, err := proxyproc.CPUBusyTime(nil); err != nil {
			t.Fatal(err)
		} else if now > before {
			return
		}
	}
	t.Error("the busy time did not grow during 5 s of work")
}

func TestStartOnCPUs(t *testing.T) {
	cmd := exec.Command("grep", "Cpus_allowed_list", "/proc/self/status")
	var out strings.Builder
	cmd.Stdout = &out
	testutil.NoError(t, proxyproc.StartOnCPUs([]int{0}, cmd))
	testutil.NoError(t, cmd.Wait())
	if got := strings.TrimSpace(strings.TrimPrefix(out.String(), "Cpus_allowed_list:")); got != "0" {
		t.Errorf("the child may run on %s, want 0", got)
	}
}

func TestSetHighPriority(t *testing.T) {
	err := proxyproc.SetHighPriority(true)
	switch {
	case os.Geteuid() != 0:
		if err != nil && !errors.Is(err, fs.ErrPermission) {
			t.Errorf("error %v; want none, or one about permission", err)
		}
	case err != nil:
		t.Error(err)
	}
	if err := proxyproc.SetHighPriority(false); err != nil {
		t.Error(err)
	}
}
