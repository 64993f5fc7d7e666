package proxyproc

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// clockTick is the unit of CPU times in /proc. It is determined by USER_HZ,
// which is 100 on every Linux platform that Go supports.
const clockTick = 10 * time.Millisecond

// CPUTime returns the user and system CPU time that all threads of process pid
// have used, with nanosecond resolution. The time of a thread that is running
// at that moment can lag by one scheduler tick.
func CPUTime(pid int) (time.Duration, error) {
	// This is the clock ID that clock_getcpuclockid(3) returns on Linux.
	const schedulerClock = 2
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &t); err != nil {
		return 0, fmt.Errorf("reading the CPU clock of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}

// ContextSwitches counts how often the threads of a process have left a CPU.
type ContextSwitches struct {
	// Voluntary counts the times that a thread went to sleep. Each of them is
	// followed by a wake-up.
	Voluntary int64
	// Involuntary counts the times that a thread was preempted.
	Involuntary int64
}

// ContextSwitchesOf returns the sum of the context switches of all threads of
// process pid. Threads that have exited are not included.
func ContextSwitchesOf(pid int) (ContextSwitches, error) {
	var sum ContextSwitches
	dir := fmt.Sprintf("/proc/%d/task", pid)
	threads, err := os.ReadDir(dir)
	if err != nil {
		return sum, err
	}
	for _, thread := range threads {
		path := filepath.Join(dir, thread.Name(), "status")
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH) {
			continue // the thread has just exited
		}
		if err != nil {
			return sum, err
		}
		var c ContextSwitches
		_, counts, _ := strings.Cut(string(text), "\nvoluntary_ctxt_switches:")
		if _, err := fmt.Sscanf(counts, "%d\nnonvoluntary_ctxt_switches: %d", &c.Voluntary, &c.Involuntary); err != nil {
			return sum, fmt.Errorf("parsing the context switches in %s: %w", path, err)
		}
		sum.Voluntary += c.Voluntary
		sum.Involuntary += c.Involuntary
	}
	return sum, nil
}

// CPUTimeWithChildren is like [CPUTime], but includes child processes that have
// exited and been waited for. The kernel reports it in steps of 10 ms.
func CPUTimeWithChildren(pid int) (time.Duration, error) {
	// The indexes of utime, stime, cutime and cstime, counted from the first
	// field after the command name.
	const startIndex, endIndex = 11, 15
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	// The second field is the command name, which may contain any character,
	// including parentheses. Count fields from its closing parenthesis.
	i := bytes.LastIndexByte(text, ')')
	fields := strings.Fields(string(text[i+1:]))
	if i < 0 || len(fields) < endIndex {
		return 0, fmt.Errorf("/proc/%d/stat has too few fields: %q", pid, text)
	}
	sum := time.Duration(0)
	for _, f := range fields[startIndex:endIndex] {
		n, err := strconv.ParseInt(f, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("/proc/%d/stat: %w", pid, err)
		}
		sum += time.Duration(n) * clockTick
	}
	return sum, nil
}

// CPUBusyTime returns the total time that cpus have spent running any process.
// If cpus is empty, it covers all CPUs.
func CPUBusyTime(cpus []int) (time.Duration, error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, err
	}
	wanted := map[string]bool{}
	for _, c := range cpus {
		wanted["cpu"+strconv.Itoa(c)] = true
	}
	if len(cpus) == 0 {
		wanted["cpu"] = true
	}
	sum := int64(0)
	for line := range strings.Lines(string(text)) {
		f := strings.Fields(line)
		if len(f) < 9 || !wanted[f[0]] {
			continue
		}
		// Sum user, nice, system, irq, softirq and steal, but not idle or
		// iowait. Guest time is included in user.
		for _, i := range []int{1, 2, 3, 6, 7, 8} {
			n, err := strconv.ParseInt(f[i], 10, 64)
			if err != nil {
				return 0, fmt.Errorf("/proc/stat: %w", err)
			}
			sum += n
		}
	}
	return time.Duration(sum) * clockTick, nil
}

// MemoryUsage is the memory usage of a process, in bytes.
type MemoryUsage struct {
	ResidentBytes     int64 `json:"resident"`  // VmRSS, including pages of the binary
	AnonymousBytes    int64 `json:"anonymous"` // RssAnon: heap and stacks
	PeakResidentBytes int64 `json:"peak"`      // VmHWM, since start or ResetPeakMemory

	// MemoryOf does not set these fields. They need a [Cgroup] or sampling.
	WorkingSetBytes     int64 `json:"working_set,omitempty"`
	PeakWorkingSetBytes int64 `json:"peak_working_set,omitempty"`
	PeakAnonymousBytes  int64 `json:"peak_anonymous,omitempty"`
}

// MemoryOf returns the current memory usage of process pid.
func MemoryOf(pid int) (MemoryUsage, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return MemoryUsage{}, err
	}
	var m MemoryUsage
	for name, p := range map[string]*int64{
		"VmRSS": &m.ResidentBytes, "RssAnon": &m.AnonymousBytes, "VmHWM": &m.PeakResidentBytes,
	} {
		_, rest, ok := strings.Cut(string(text), "\n"+name+":")
		f := strings.Fields(rest)
		if !ok || len(f) < 2 || f[1] != "kB" {
			return MemoryUsage{}, fmt.Errorf("/proc/%d/status has no %s", pid, name)
		}
		n, err := strconv.ParseInt(f[0], 10, 64)
		if err != nil {
			return MemoryUsage{}, fmt.Errorf("/proc/%d/status: %s: %w", pid, name, err)
		}
		*p = n << 10
	}
	return m, nil
}

// ResetPeakMemory resets [MemoryUsage.PeakResidentBytes] of process pid to its
// current resident size.
func ResetPeakMemory(pid int) error {
	// 5 resets VmHWM; see proc(5).
	return os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0)
}
