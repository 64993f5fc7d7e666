// Package program is the command line of a waypoint, for programs that add filters of their own to it: see package extend.
//
//	func main() { program.Main(extend.Middleware("tenant", newTenant)) }
//
// All commands are those of cmd/waypoint, which has no extensions: `proxy` runs in a pod, `demo` on one machine, `preflight` knows the extensions, too.
package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/cli/authzcmd"
)

// Main runs the command that the process's arguments name, with these filters compiled in, and ends the process. Two of one name are a panic.
func Main(linkedVersion string, extensions ...extend.Extension) {
	if linkedVersion != "" {
		version = linkedVersion
	}
	names := map[string]bool{}
	for _, e := range extensions {
		if names[e.Name()] {
			panic("program: duplicate extension name " + e.Name())
		}
		names[e.Name()] = true
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	code := execute(ctx, newRootCommand(extensions...))
	stop()
	os.Exit(code)
}

// run executes a command and returns the process's exit code.
func execute(ctx context.Context, root *cobra.Command) int {
	started := false // as soon as flags and arguments are right
	addPreRunHook(root, func() { started = true })
	c, err := root.ExecuteContextC(ctx)
	if err == nil {
		return 0
	}
	var code interface{ ExitCode() int }
	if errors.As(err, &code) {
		return code.ExitCode()
	}
	fmt.Fprintln(root.ErrOrStderr(), "Error:", err)
	var usage usageError
	switch {
	case authzcmd.Owns(c), errors.As(err, &usage):
		return 2
	case !started:
		fmt.Fprintf(root.ErrOrStderr(), "Run \"%s --help\" for usage.\n", c.CommandPath())
		return 2
	}
	return 255 // pilot-agent ends with -1
}

// beforeEach has f called before a command runs.
func addPreRunHook(c *cobra.Command, f func()) {
	if run := c.RunE; run != nil {
		c.RunE = func(c *cobra.Command, args []string) error {
			f()
			return run(c, args)
		}
	}
	for _, sub := range c.Commands() {
		addPreRunHook(sub, f)
	}
}

// usageError is a mistake in what the command was given. The process ends with 2.
type usageError struct{ error }

// exitCode ends the process with a code after the command has said all there is to say.
type exitCode int

func (c exitCode) Error() string { return fmt.Sprintf("exit %d", int(c)) }

// ExitCode is that code.
func (c exitCode) ExitCode() int { return int(c) }

// command is the command line, of a program with these extensions.
func newRootCommand(extensions ...extend.Extension) *cobra.Command {
	root := &cobra.Command{
		Use:           "waypoint",
		Short:         "A waypoint proxy for Istio ambient mode, with tools for authorization policies",
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	// cobra's own flag needs a template, with which the program would be larger by 8 MB; see waypoint/admin/index.go.
	version := root.Flags().BoolP("version", "v", false, "print the version")
	root.RunE = func(cmd *cobra.Command, _ []string) error {
		if !*version {
			return cmd.Help()
		}
		_, err := fmt.Fprintln(cmd.OutOrStdout(), versionString())
		return err
	}
	root.SetGlobalNormalizationFunc(normalizeFlag)
	addGroup(root, "Try it locally", demoCommand(extensions))
	addGroup(root, "Migrate and deploy",
		preflightCommand(extensions), applyCommand(), statusCommand(), canaryCommand(), deleteCommand())
	addGroup(root, "Authorization policies", authzcmd.Command(), conformanceCommand())
	addGroup(root, "Observe traffic", topCommand(), tapCommand(), dashboardCommand())
	addGroup(root, "Inside the waypoint pod", proxyCommand(extensions), requestCommand(), waitCommand())
	root.AddCommand(versionCommand())
	root.AddCommand(releaseCommands()...)
	return root
}
