//go:build man

package cli

import (
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
)

// releaseCommands write what a release has besides the binary. No binary has them: hence the tag.
func releaseCommands() []*cobra.Command {
	return []*cobra.Command{{
		Use:    "man DIR",
		Short:  "Write the man pages",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil { //nolint:gosec // pages are for everybody
				return err
			}
			cmd.Root().DisableAutoGenTag = true // the day of the build
			return doc.GenManTree(cmd.Root(),
				&doc.GenManHeader{Section: "1", Source: "gowaypoint " + version, Manual: "gowaypoint"}, args[0])
		},
	}}
}
