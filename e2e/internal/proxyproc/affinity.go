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

// StartOn starts a command whose threads may run on the given processors only; none: on any that this process may.
func StartOnCPUs(cpus []int, cmd *exec.Cmd) error {
	if len(cpus) == 0 {
		return cmd.Start()
	}
	// A child has the affinity of the thread that forks it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before unix.CPUSet
	if err := unix.SchedGetaffinity(0, &before); err != nil {
		return err
	}
	set := cpuSet(cpus)
	if err := unix.SchedSetaffinity(0, &set); err != nil {
		return fmt.Errorf("processors %v: %w", cpus, err)
	}
	return errors.Join(cmd.Start(), unix.SchedSetaffinity(0, &before))
}

// StayOn binds this process, with the threads that it has and will have, to processors, and makes Go use as many threads.
func PinToCPUs(cpus []int) error {
	set := cpuSet(cpus)
	err := eachThread(func(tid int) error { return unix.SchedSetaffinity(tid, &set) })
	if err != nil {
		return fmt.Errorf("processors %v: %w", cpus, err)
	}
	runtime.GOMAXPROCS(len(cpus))
	return nil
}

// Prefer gives this process precedence over others on its processors, or takes it back. Only root can do that; others get
// fs.ErrPermission.
func SetHighPriority(high bool) error {
	nice := 0
	if high {
		nice = -15
	}
	return eachThread(func(tid int) error { return unix.Setpriority(unix.PRIO_PROCESS, tid, nice) })
}

// eachThread calls f for all threads of this process. A thread that another has started meanwhile is like its maker, as it was or as
// f has made it; a round without a new one is the last.
func eachThread(f func(tid int) error) error {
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
			done[tid], again = true, true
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
