package authzcmd

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// A FlagGroup is a set of flags that a command's help lists under one title.
type FlagGroup struct {
	Title string
	Flags *pflag.FlagSet
}

// groupedFlagsAnnotation marks the commands whose flags are listed by topic.
const groupedFlagsAnnotation = "grouped-flags"

// groupFlags makes the help of c, which is check or explain, list its flags by topic.
func groupFlags(c *cobra.Command) {
	c.Annotations = map[string]string{groupedFlagsAnnotation: "true"}
}

// FlagGroups returns the flags of c in the groups in which its help lists them.
// All commands but check and explain have a single group.
func FlagGroups(c *cobra.Command) []FlagGroup {
	if c.Annotations[groupedFlagsAnnotation] == "" {
		return []FlagGroup{{Title: "Flags", Flags: c.Flags()}}
	}
	var groups []FlagGroup
	listed := map[string]bool{}
	for _, group := range []struct{ title, names string }{
		{"Request flags", "for source method path host port header jwt tcp scheme source-ip remote-ip not-gateway destination-ip sni metadata"},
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
		groups = append(groups, FlagGroup{Title: group.title, Flags: flags})
	}
	return groups
}
