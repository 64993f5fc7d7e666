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

// holdings are what a waypoint holds.
type resourceUsage struct {
	goroutines, descriptors int
	memory                  int64          // bytes in use: heap and stacks
	stacks                  map[string]int // how many goroutines wait where
}

// mayGrow is what a waypoint may hold more than before, in bytes: buffers that are kept for the next connection, and metrics of the codes that it
// has answered.
const maxMemoryGrowth = 1 << 20

var goroutineStackPattern = regexp.MustCompile(`(?m)^(\d+) @.*\n((?:#.*\n)+)`)

func (s *testEnv) measureUsage() (h resourceUsage, err error) {
	fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", s.proxy.PID()))
	if err != nil {
		return h, err
	}
	h.descriptors, h.stacks = len(fds), map[string]int{}
	for range 2 { // what a pool holds survives one collection
		if h.memory, err = s.proxy.(proxyproc.MemoryReporter).InUse(); err != nil {
			return h, err
		}
	}
	text, err := s.proxy.(proxyproc.Profiler).Profile("goroutine?debug=1", 0)
	if err != nil {
		return h, err
	}
	for _, m := range goroutineStackPattern.FindAllStringSubmatch(string(text), -1) {
		n, err := strconv.Atoi(m[1])
		if err != nil {
			return h, err
		}
		h.goroutines += n
		h.stacks[m[2]] += n
	}
	return h, nil
}

// learned has the waypoint make what it keeps: connections to its other ports, for one.
func (s *testEnv) warmUp() error {
	_, err := s.measureUsage()
	return err
}

// settled returns what the waypoint holds when it has one connection to each pod, and has nothing to do.
func (s *testEnv) idleUsage(t *testing.T) resourceUsage {
	t.Helper()
	s.clients.Close()
	for _, name := range slices.Sorted(maps.Keys(s.podRelays)) {
		s.podRelays[name].closeConns()
	}
	for _, name := range slices.Sorted(maps.Keys(s.podRelays)) {
		if podSpecs[name].run == nil && name != "tokens" { // whose keys may be to be fetched yet
			testutil.NoError(t, waitForService(s.clients, name))
		}
		if name == "session" {
			testutil.NoError(t, s.waitForTCPSession())
		}
	}
	time.Sleep(2500 * time.Millisecond) // goroutines of idle tunnels end after a second or two
	h, err := s.measureUsage()
	testutil.NoError(t, err)
	return h
}

// left fails the test if the waypoint goes on holding more than before. Of connections to pods there may be one more to each, as long as these last.
func (s *testEnv) checkNoLeaks(t *testing.T, before resourceUsage) {
	t.Helper()
	s.clients.Close()
	var now resourceUsage
	for began := time.Now(); ; time.Sleep(500 * time.Millisecond) {
		var err error
		now, err = s.measureUsage()
		testutil.NoError(t, err)
		if now.descriptors <= before.descriptors+len(s.podRelays) {
			break
		}
		if time.Since(began) > 3*recoveryTimeout {
			t.Errorf("%d descriptors are left of %d before", now.descriptors, before.descriptors)
			break
		}
	}
	for range 3 { // what is under way for a moment does not count
		if now = s.idleUsage(t); now.goroutines <= before.goroutines && now.descriptors <= before.descriptors &&
			now.memory <= before.memory+maxMemoryGrowth {
			break
		}
	}
	t.Logf("before: %d goroutines, %d descriptors, %d KiB; after: %d, %d, %d", before.goroutines, before.descriptors,
		before.memory>>10,
		now.goroutines, now.descriptors, now.memory>>10)
	if now.goroutines > before.goroutines {
		var more []string
		for _, where := range slices.Sorted(maps.Keys(now.stacks)) {
			if n := now.stacks[where] - before.stacks[where]; n > 0 {
				more = append(more, fmt.Sprintf("%d more:\n%s", n, where))
			}
		}
		t.Errorf("%d goroutines are left of %d before:\n%s", now.goroutines, before.goroutines,
			strings.Join(more, "\n"))
	}
	if now.descriptors > before.descriptors {
		t.Errorf("%d descriptors are left of %d before", now.descriptors, before.descriptors)
	}
	if now.memory > before.memory+maxMemoryGrowth {
		t.Errorf("%d KiB are in use, %d were before", now.memory>>10, before.memory>>10)
	}
}
