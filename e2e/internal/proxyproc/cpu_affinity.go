package proxyproc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"
)

// StartOnCPUs starts cmd with its threads restricted to cpus. If cpus is empty,
// the command inherits the affinity of this process.
func StartOnCPUs(cpus []int, cmd *exec.Cmd) error {
	if len(cpus) == 0 {
		return cmd.Start()
	}
	// A child process inherits the affinity of the thread that forks it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before unix.CPUSet
	if err := unix.SchedGetaffinity(0, &before); err != nil {
		return err
	}
	set := cpuSet(cpus)
	if err := unix.SchedSetaffinity(0, &set); err != nil {
		return fmt.Errorf("setting the CPU affinity to %v: %w", cpus, err)
	}
	return errors.Join(cmd.Start(), unix.SchedSetaffinity(0, &before))
}

// PinToCPUs restricts all current and future threads of this process to cpus,
// and sets GOMAXPROCS to their number.
func PinToCPUs(cpus []int) error {
	set := cpuSet(cpus)
	err := forEachThread(func(tid int) error { return unix.SchedSetaffinity(tid, &set) })
	if err != nil {
		return fmt.Errorf("setting the CPU affinity to %v: %w", cpus, err)
	}
	runtime.GOMAXPROCS(len(cpus))
	return nil
}

// SetHighPriority raises the scheduling priority of this process if high is
// true, and restores the default otherwise. Only root can raise the priority;
// other users get fs.ErrPermission.
func SetHighPriority(high bool) error {
	nice := 0
	if high {
		nice = -15
	}
	return forEachThread(func(tid int) error { return unix.Setpriority(unix.PRIO_PROCESS, tid, nice) })
}

// forEachThread calls f for every thread of this process. A thread that starts
// in the meantime may inherit its creator's state from before the call to f, so
// forEachThread repeats until a pass finds no new thread.
func forEachThread(f func(tid int) error) error {
	done := map[int]bool{}
	for again := true; again; {
		again = false
		entries, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return err
		}
		for _, e := range entries {
			tid, err := strconv.Atoi(e.Name())
			if err != nil || done[tid] {
				continue
			}
			if err := f(tid); err != nil && !errors.Is(err, unix.ESRCH) {
				return err
			}
			done[tid] = true
			again = true
		}
	}
	return nil
}

func cpuSet(cpus []int) unix.CPUSet {
	var set unix.CPUSet
	for _, c := range cpus {
		set.Set(c)
	}
	return set
}
