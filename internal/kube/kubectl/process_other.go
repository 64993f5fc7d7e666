//go:build !linux

package kubectl

import "os/exec"

// exitWithParent does nothing, because only Linux has a parent-death signal.
func exitWithParent(*exec.Cmd) {}
