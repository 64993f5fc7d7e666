package authzcmd

import (
	"fmt"

	"github.com/spf13/cobra"
)

// These are the exit codes of all authz subcommands.
const (
	exitOK     = 0
	exitDenied = 1 // denial, failed case, change or finding
	exitError  = 2 // no result could be determined
)

// An exitStatus is an error that makes the process exit with that code without
// printing a message. A subcommand returns it after printing its own output.
type exitStatus int

func (e exitStatus) Error() string { return fmt.Sprintf("exit %d", int(e)) }

// ExitCode returns the code that the process exits with.
func (e exitStatus) ExitCode() int { return int(e) }

// IsAuthzCommand reports whether c is "waypoint authz" or one of its
// subcommands. Any error from these commands exits with code 2, including the
// flag errors that cobra reports.
func IsAuthzCommand(c *cobra.Command) bool {
	for ; c != nil; c = c.Parent() {
		if c.Name() == "authz" && c.HasParent() && !c.Parent().HasParent() {
			return true
		}
	}
	return false
}
