//go:build !unix

package guidetest

import "os/exec"

// inProcessGroup returns a function that kills cmd. This platform has no
// process groups.
func inProcessGroup(cmd *exec.Cmd) (kill func()) {
	return func() { _ = cmd.Process.Kill() }
}
