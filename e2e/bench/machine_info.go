package bench

import (
	"os"
	"runtime"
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
	// LoadAverage is the system load at the start of the run. Other processes
	// distort the results.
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
	m.LoadAverage = strings.TrimSpace(read("/proc/loadavg"))
	return m
}
