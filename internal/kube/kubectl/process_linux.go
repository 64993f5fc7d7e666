package kubectl

import (
	"os/exec"
	"syscall"
)

// exitWithParent makes the kernel kill cmd when this process exits, even if
// this process is itself killed.
func exitWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
