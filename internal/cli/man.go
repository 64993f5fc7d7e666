//go:build man

package cli

import (
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
)

// releaseCommands returns the hidden commands that generate release artifacts,
// currently the man pages. They are behind the "man" build tag so that released
// binaries do not include them.
func releaseCommands() []*cobra.Command {
	return []*cobra.Command{{
		Use:    "man DIR",
		Short:  "Write the man pages",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}
			for _, c := range cmd.Root().Commands() {
				c.Hidden = c == cmd // the commands for the pod have pages too
			}
			cmd.Root().DisableAutoGenTag = true // omit the build date
			return doc.GenManTree(cmd.Root(),
				&doc.GenManHeader{Section: "1", Source: "gowaypoint " + version, Manual: "gowaypoint"}, args[0])
		},
	}}
}
