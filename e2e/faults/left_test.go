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
type holdings struct {
	goroutines, descriptors int
	memory                  int64          // bytes in use: heap and stacks
	stacks                  map[string]int // how many goroutines wait where
}

// mayGrow is what a waypoint may hold more than before, in bytes: buffers that are kept for the next connection, and metrics of the codes that it
// has answered.
const mayGrow = 1 << 20

var stack = regexp.MustCompile(`(?m)^(\d+) @.*\n((?:#.*\n)+)`)

func (s *surroundings) holds() (h holdings, err error) {
	fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", s.proxy.PID()))
	if err != nil {
		return h, err
	}
	h.descriptors, h.stacks = len(fds), map[string]int{}
	for range 2 { // what a pool holds survives one collection
		if h.memory, err = s.proxy.(proxyproc.User).InUse(); err != nil {
			return h, err
		}
	}
	text, err := s.proxy.(proxyproc.Profiler).Profile("goroutine?debug=1", 0)
	if err != nil {
		return h, err
	}
	for _, m := range stack.FindAllStringSubmatch(string(text), -1) {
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
func (s *surroundings) learned() error {
	_, err := s.holds()
	return err
}

// settled returns what the waypoint holds when it has one connection to each pod, and has nothing to do.
func (s *surroundings) settled(t *testing.T) holdings {
	t.Helper()
	s.clients.Close()
	for _, name := range slices.Sorted(maps.Keys(s.pods)) {
		s.pods[name].drop()
	}
	for _, name := range slices.Sorted(maps.Keys(s.pods)) {
		if pods[name].run == nil && name != "tokens" { // whose keys may be to be fetched yet
			testutil.NoError(t, works(s.clients, name))
		}
		if name == "session" {
			testutil.NoError(t, s.carriesSessions())
		}
	}
	time.Sleep(2500 * time.Millisecond) // goroutines of idle tunnels end after a second or two
	h, err := s.holds()
	testutil.NoError(t, err)
	return h
}

// left fails the test if the waypoint goes on holding more than before. Of connections to pods there may be one more to each, as long as these last.
func (s *surroundings) left(t *testing.T, before holdings) {
	t.Helper()
	s.clients.Close()
	var now holdings
	for began := time.Now(); ; time.Sleep(500 * time.Millisecond) {
		var err error
		now, err = s.holds()
		testutil.NoError(t, err)
		if now.descriptors <= before.descriptors+len(s.pods) {
			break
		}
		if time.Since(began) > 3*soon {
			t.Errorf("%d descriptors are left of %d before", now.descriptors, before.descriptors)
			break
		}
	}
	for range 3 { // what is under way for a moment does not count
		if now = s.settled(t); now.goroutines <= before.goroutines && now.descriptors <= before.descriptors && now.memory <= before.memory+mayGrow {
			break
		}
	}
	t.Logf("before: %d goroutines, %d descriptors, %d KiB; after: %d, %d, %d", before.goroutines, before.descriptors, before.memory>>10,
		now.goroutines, now.descriptors, now.memory>>10)
	if now.goroutines > before.goroutines {
		var more []string
		for _, where := range slices.Sorted(maps.Keys(now.stacks)) {
			if n := now.stacks[where] - before.stacks[where]; n > 0 {
				more = append(more, fmt.Sprintf("%d more:\n%s", n, where))
			}
		}
		t.Errorf("%d goroutines are left of %d before:\n%s", now.goroutines, before.goroutines, strings.Join(more, "\n"))
	}
	if now.descriptors > before.descriptors {
		t.Errorf("%d descriptors are left of %d before", now.descriptors, before.descriptors)
	}
	if now.memory > before.memory+mayGrow {
		t.Errorf("%d KiB are in use, %d were before", now.memory>>10, before.memory>>10)
	}
}
