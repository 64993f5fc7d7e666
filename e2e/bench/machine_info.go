package bench

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Machine describes the hardware and the software versions that produced a
// report.
type Machine struct {
	StartTime         time.Time `json:"at"`
	CPUModel          string    `json:"processor"`
	CPUs              int       `json:"cpus"`
	ProxyCPUs         []int     `json:"proxy_cpus"`
	LoadGeneratorCPUs []int     `json:"load_cpus"`
	Kernel            string    `json:"kernel"`
	CgroupVersion     int       `json:"cgroup"` // of the memory controller
	GoVersion         string    `json:"go"`
	Commit            string    `json:"commit,omitempty"` // of gowaypoint; empty if it is unknown
	EnvoyVersion      string    `json:"envoy"`
	HAProxyVersion    string    `json:"haproxy,omitempty"`
	// LoadAverage is the one-minute load average at the start of the run, as a
	// decimal number. Other processes distort the results.
	LoadAverage string `json:"load_average"`
}

// DescribeCurrentMachine describes the current machine. Fields that cannot be
// determined are left empty.
func DescribeCurrentMachine() Machine {
	m := Machine{StartTime: time.Now().UTC(), CPUs: runtime.NumCPU(), GoVersion: runtime.Version()}
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			return ""
		}
		return string(text)
	}
	for line := range strings.Lines(read("/proc/cpuinfo")) {
		if name, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "model name" {
			m.CPUModel = strings.TrimSpace(value)
			break
		}
	}
	m.Kernel = strings.TrimSpace(read("/proc/sys/kernel/osrelease"))
	m.CgroupVersion = 2
	if strings.Contains(read("/proc/self/cgroup"), ":memory:") {
		m.CgroupVersion = 1
	}
	m.LoadAverage, _, _ = strings.Cut(read("/proc/loadavg"), " ")
	return m
}

// DescribeCommit returns the commit that is checked out in root, followed by "-dirty" if
// the code has changed. It returns "" for a copy of the source without a repository.
func DescribeCommit(ctx context.Context, root string) string {
	out, err := exec.CommandContext(ctx, filepath.Join(root, ".ci", "long"), "--commit").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

// describeMachineLoad returns two sentences on how busy the machine was. The
// load average also reflects work that ended before the run, such as a build,
// so the CPU time that other processes used during the samples is reported too.
func (r *Report) describeMachineLoad() string {
	var percents []float64
	for _, s := range r.Samples {
		if s.Requests > 0 {
			percents = append(percents, max(s.UnrelatedProcessCPUPercent, 0))
		}
	}
	text := fmt.Sprintf("Its one-minute load average at the start was %s.", cmp.Or(r.Machine.LoadAverage, "unknown"))
	if len(percents) > 0 {
		slices.Sort(percents)
		below, _ := slices.BinarySearch(percents, 10)
		text += fmt.Sprintf(" Other processes used %.1f%% of the proxy's CPU in the median sample, and at least 10%% in %d of %d samples.",
			percents[len(percents)/2], len(percents)-below, len(percents))
		text += " This estimate is rough for samples in which the proxy is not busy."
	}
	return text
}

// describeCPUs returns a phrase such as "CPU 1" for a list of CPU numbers. An
// empty list means all CPUs.
func describeCPUs(cpus []int) string {
	var numbers []string
	for _, cpu := range cpus {
		numbers = append(numbers, strconv.Itoa(cpu))
	}
	switch len(cpus) {
	case 0:
		return "all CPUs"
	case 1:
		return "CPU " + numbers[0]
	}
	return "CPUs " + strings.Join(numbers, ", ")
}
