package authzcmd

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// groupFlags makes the help of c, which is check or explain, list its flags by topic.
func groupFlags(c *cobra.Command) {
	c.SetUsageFunc(func(c *cobra.Command) error {
		text := "Usage:\n  " + c.UseLine() + "\n\nExamples:\n" + c.Example + "\n"
		listed := map[string]bool{}
		for _, group := range []struct{ title, names string }{
			{"Request flags", "for source method path host port header jwt tcp scheme source-ip remote-ip destination-ip sni metadata"},
			{"Input flags", "filename namespace variant exclude include chain cluster context kubeconfig kubectl"},
			{"Flags for what the input does not show", "waypoint pods disregard trust-domain path-normalization istio"},
			{"Other flags", ""},
		} {
			flags := pflag.NewFlagSet("", pflag.ContinueOnError)
			c.Flags().VisitAll(func(f *pflag.Flag) {
				if !listed[f.Name] && (group.names == "" || slices.Contains(strings.Fields(group.names), f.Name)) {
					listed[f.Name] = true
					flags.AddFlag(f)
				}
			})
			text += "\n" + group.title + ":\n" + flags.FlagUsages()
		}
		c.Print(text)
		return nil
	})
}
