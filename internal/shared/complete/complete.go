// Package complete registers shell completion for flag values.
package complete

import "github.com/spf13/cobra"

// FlagValues makes the shell offer a fixed set of values for a flag of c. It
// panics if c has no such flag, which is a programming error.
func FlagValues(c *cobra.Command, flag string, values ...string) {
	offer := cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp)
	if err := c.RegisterFlagCompletionFunc(flag, offer); err != nil {
		panic(err)
	}
}
