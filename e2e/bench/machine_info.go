package bench

import (
	"fmt"
	"os"
	"runtime"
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
	GoVersion         string    `json:"go"`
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
		text, err := os.ReadFile(path) // fixed paths in /proc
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
	m.LoadAverage, _, _ = strings.Cut(read("/proc/loadavg"), " ")
	return m
}

// describeLoadAverage returns a sentence that explains the load average. A
// machine counts as quiet if other processes used at most a quarter of its
// CPUs.
func (m Machine) describeLoadAverage() string {
	load, err := strconv.ParseFloat(m.LoadAverage, 64)
	if err != nil {
		return "Its load before the run is unknown."
	}
	state := "quiet"
	if load > float64(m.CPUs)/4 {
		state = "busy"
	}
	return fmt.Sprintf("It was %s in the minute before the run: on average, %.2f processes were running or "+
		"waiting to run.", state, load)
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
