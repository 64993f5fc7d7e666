//go:build linux || darwin

package vm

import (
	"errors"
	"runtime"
	"testing"
	"time"
)

// TestTimeLimitCoversLibrary verifies that no operation lets a script use much
// more CPU time than its limit.
func TestTimeLimitCoversLibrary(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for _, source := range []string{
		`local n = 0 while true do n = n + 1 end`,
		`local t = {} for i = 1, 50000 do t[i] = {} end while true do collectgarbage() end`,
		`while true do string.format("%.99f", 1e308) end`,
		`local t = {} for i = 1, 1000 do t[i] = i + 0.1 end while true do table.concat(t) end`,
		`local s, p = ("a"):rep(1e5), "%f[" .. ("b"):rep(200) .. "]" while true do s:find(p) end`,
		`("a"):rep(1e6):find("%f[" .. ("b"):rep(1e5) .. "]")`,
		`("("):rep(1e6):find("%b()")`,
		`("a"):rep(1e6):gsub("(.*)%1b", "")`,
		`("a"):rep(1e6):gsub("", ("%0"):rep(1e5))`,
		`local t = {("a"):rep(1e7), ("a"):rep(1e7)} for i = 3, 1e4 do t[i] = t[i - 2] end table.sort(t)`,
		`local t, s = {}, (" "):rep(1e7) .. "1" for i = 1, 7000 do t[i] = s end math.max(unpack(t))`,
	} {
		start := threadCPUTime()
		_, err := evaluateLuaSource(newState(), 50*time.Millisecond, source)
		if used := threadCPUTime() - start; !errors.Is(err, ErrStepLimit) || used > 2*time.Second {
			t.Errorf("%s returned %v after %v of CPU time, want the time limit after 50ms", source, err, used)
		}
	}
}

// TestTimeLimitCountsOnlyCPUTime verifies that a script is not aborted for time
// in which its thread does not run, as on a busy or throttled pod.
func TestTimeLimitCountsOnlyCPUTime(t *testing.T) {
	s := newState()
	s.SetField(s.Globals(), "stall", s.NewFunction(func(*Thread) int {
		time.Sleep(50 * time.Millisecond)
		return 0
	}))
	if _, err := evaluateLuaSource(s, 100*time.Millisecond, `for i = 1, 10 do stall() end`); err != nil {
		t.Errorf("a script that was stalled for five times its limit returned %v, want no error", err)
	}
}

// TestEndlessWaitsReachTimeLimit stands for a loop of HTTP calls.
func TestEndlessWaitsReachTimeLimit(t *testing.T) {
	s := newState()
	s.SetField(s.Globals(), "wait", s.NewFunction(func(t *Thread) int {
		t.RunWithStateUnlocked(func() { time.Sleep(time.Millisecond) })
		return 0
	}))
	s.Lock()
	defer s.Unlock()
	if _, err := evaluateLuaSource(s, 10*time.Millisecond, `while true do wait() end`); !errors.Is(err, ErrTimeLimit) {
		t.Errorf("an endless loop of waits returned %v, want the time limit", err)
	}
}

// The expected values are from Envoy 1.40.2.
func TestLibraryDetailsMatchEnvoy(t *testing.T) {
	for source, want := range map[string]string{
		// Seeding with a user ID is a simple way to assign canary groups.
		`math.randomseed(42) return math.random(100), math.random(100), math.random(100)`: "96 1 54",
		`return os.date("!%-d|%k|%l", 86400)`:                                             "2| 0|12",
	} {
		if got, err := evaluateLuaSource(newState(), time.Minute, source); got != want {
			t.Errorf("%s returned %q, %v; want %q", source, got, err, want)
		}
	}
}
