package faults

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// resourceUsage is a snapshot of the resources that a waypoint process holds.
type resourceUsage struct {
	goroutines, fileDescriptors int
	memoryBytes                 int64          // heap and stack bytes in use
	goroutinesByStack           map[string]int // goroutine count by stack trace
}

// maxMemoryGrowthBytes is the number of bytes by which a waypoint's memory may
// grow during a test. It allows for pooled buffers and for the metrics of new
// response codes.
const maxMemoryGrowthBytes = 1 << 20

var goroutineStackPattern = regexp.MustCompile(`(?m)^(\d+) @.*\n((?:#.*\n)+)`)

func (tm *faultTestMesh) measureResourceUsage() (h resourceUsage, err error) {
	fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", tm.proxy.PID()))
	if err != nil {
		return h, err
	}
	h.fileDescriptors = len(fds)
	h.goroutinesByStack = map[string]int{}
	if h.memoryBytes, err = tm.proxy.(proxyproc.MemoryReporter).BytesInUse(); err != nil {
		return h, err
	}
	text, err := tm.proxy.(proxyproc.Profiler).Profile("goroutine?debug=1", 0)
	if err != nil {
		return h, err
	}
	for _, m := range goroutineStackPattern.FindAllStringSubmatch(string(text), -1) {
		n, err := strconv.Atoi(m[1])
		if err != nil {
			return h, err
		}
		h.goroutines += n
		h.goroutinesByStack[m[2]] += n
	}
	return h, nil
}

// warmUp measures the waypoint's goroutines, file descriptors and memory once,
// before the baseline is taken. Measuring makes the waypoint allocate
// long-lived resources, such as connections to its other ports, which would
// otherwise look like leaks.
func (tm *faultTestMesh) warmUp() error {
	_, err := tm.measureResourceUsage()
	return err
}

// idleResourceUsage returns the resource usage of the waypoint when it is idle
// and has one connection to each pod.
func (tm *faultTestMesh) idleResourceUsage(t *testing.T) resourceUsage {
	t.Helper()
	tm.clientPool.Close()
	for _, name := range slices.Sorted(maps.Keys(tm.podRelays)) {
		tm.podRelays[name].closeConns()
	}
	for _, name := range slices.Sorted(maps.Keys(tm.podRelays)) {
		if podSpecs[name].run == nil && name != "tokens" { // its JWKS may not have been fetched yet
			testutil.NoError(t, waitForService(tm.clientPool, name))
		}
		if name == "session" {
			testutil.NoError(t, tm.waitForTCPSession())
		}
	}
	time.Sleep(2500 * time.Millisecond) // idle tunnels release goroutines within 2 s
	h, err := tm.measureResourceUsage()
	testutil.NoError(t, err)
	return h
}

// checkNoLeaks closes the clients and fails the test if the waypoint's
// goroutine count, file descriptor count or memory use does not return to
// baseline.
//
// The check has two phases. At first, the waypoint may keep one pooled upstream
// connection per pod. After those connections have been dropped, no extra file
// descriptors are allowed.
func (tm *faultTestMesh) checkNoLeaks(t *testing.T, baseline resourceUsage) {
	t.Helper()
	tm.clientPool.Close()
	var now resourceUsage
	for began := time.Now(); ; time.Sleep(500 * time.Millisecond) {
		var err error
		now, err = tm.measureResourceUsage()
		testutil.NoError(t, err)
		if now.fileDescriptors <= baseline.fileDescriptors+len(tm.podRelays) {
			break
		}
		if time.Since(began) > 3*recoveryTimeout {
			t.Errorf("%d file descriptors are open, want at most the initial %d",
				now.fileDescriptors, baseline.fileDescriptors)
			break
		}
	}
	// If a peer closes an idle HTTP/1.1 connection, the waypoint notices at its
	// next sweep, which runs every 10 s.
	for began := time.Now(); time.Since(began) < testutil.WaitLimit; {
		now = tm.idleResourceUsage(t)
		if now.goroutines <= baseline.goroutines &&
			now.fileDescriptors <= baseline.fileDescriptors &&
			now.memoryBytes <= baseline.memoryBytes+maxMemoryGrowthBytes {
			break
		}
	}
	t.Logf("before: %d goroutines, %d descriptors, %d KiB; after: %d, %d, %d", baseline.goroutines,
		baseline.fileDescriptors,
		baseline.memoryBytes>>10,
		now.goroutines, now.fileDescriptors, now.memoryBytes>>10)
	if now.goroutines > baseline.goroutines {
		var more []string
		for _, where := range slices.Sorted(maps.Keys(now.goroutinesByStack)) {
			if n := now.goroutinesByStack[where] - baseline.goroutinesByStack[where]; n > 0 {
				more = append(more, fmt.Sprintf("%d more:\n%s", n, where))
			}
		}
		t.Errorf("%d goroutines are running, want at most the initial %d:\n%s",
			now.goroutines, baseline.goroutines, strings.Join(more, "\n"))
	}
	if now.fileDescriptors > baseline.fileDescriptors {
		t.Errorf("%d file descriptors are open, want at most the initial %d",
			now.fileDescriptors, baseline.fileDescriptors)
	}
	if now.memoryBytes > baseline.memoryBytes+maxMemoryGrowthBytes {
		t.Errorf("memory in use = %d KiB, want close to the initial %d KiB",
			now.memoryBytes>>10, baseline.memoryBytes>>10)
	}
}
