package kubectl

import (
	"os/exec"
	"syscall"
)

// exitWithParent makes the kernel stop cmd even if this process is killed.
func exitWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
