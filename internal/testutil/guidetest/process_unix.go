//go:build unix

package guidetest

import (
	"os/exec"
	"syscall"
)

// inProcessGroup returns a function that kills cmd and its descendants.
func inProcessGroup(cmd *exec.Cmd) (kill func()) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}
