package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/top"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/authzcmd"
)

// defaultHelpWidth is the number of columns for help that does not go to a
// terminal.
const defaultHelpWidth = 100

// printHelp prints the help of c. Cobra would print all of c.Long first, which
// pushes the examples off the screen.
func printHelp(c *cobra.Command, _ []string) {
	out := c.OutOrStdout()
	fmt.Fprint(out, helpText(c, helpWidth(out)))
}

func helpWidth(out io.Writer) int {
	if f, ok := out.(*os.File); ok {
		if columns, _, ok := top.TerminalSize(f); ok {
			return columns
		}
	}
	return defaultHelpWidth
}

// helpText returns the help of c, with its flags wrapped to width columns. The
// first paragraph of c.Long precedes the examples, and the others follow them.
func helpText(c *cobra.Command, width int) string {
	description, details, _ := strings.Cut(cmp.Or(c.Long, c.Short), "\n\n")
	usage := "Usage:\n  " + c.UseLine()
	if c.HasAvailableSubCommands() {
		usage += "\n  " + c.CommandPath() + " [command]"
	}
	sections := []string{description, usage}
	if c.HasExample() {
		sections = append(sections, "Examples:\n"+c.Example)
	}
	sections = append(sections, details)
	sections = append(sections, subcommandSections(c)...)
	for _, group := range authzcmd.FlagGroups(c) {
		if group.Flags.HasAvailableFlags() {
			sections = append(sections, group.Title+":\n"+wrapFlags(group.Flags.FlagUsages(), width))
		}
	}
	if c.HasAvailableSubCommands() {
		sections = append(sections,
			fmt.Sprintf(`Use "%s [command] --help" for more information about a command.`, c.CommandPath()))
	}
	for i, section := range sections {
		sections[i] = strings.TrimRight(section, "\n")
	}
	sections = slices.DeleteFunc(sections, func(section string) bool { return section == "" })
	return strings.Join(sections, "\n\n") + "\n"
}

// flagNamePattern matches the part of a flag's line before its description.
var flagNamePattern = lazyregexp.New(`^ +-.*?   +`)

// splitFlags returns the name and the description of each flag in pflag's list.
// It drops the suffix of Boolean flags, which would take 13 columns from every
// description.
func splitFlags(list string) (names, descriptions []string) {
	for line := range strings.Lines(list) {
		prefix := flagNamePattern().FindString(line)
		name := strings.TrimRight(prefix, " ")
		names = append(names, strings.TrimSuffix(name, "[=true|false]"))
		descriptions = append(descriptions, line[len(prefix):])
	}
	return names, descriptions
}

// wrapFlags wraps the descriptions in a list of flags to width columns. The
// wrapping of pflag would count the suffix that splitFlags drops.
func wrapFlags(list string, width int) string {
	const (
		minDescriptionWidth = 40
		narrowIndent        = 10
		columnGap           = 3
	)
	names, descriptions := splitFlags(list)
	column := 0
	for _, name := range names {
		column = max(column, len(name)+columnGap)
	}
	var lines []string
	for n, name := range names {
		line := fmt.Sprintf("%-*s", column, name)
		words := strings.Fields(descriptions[n])
		indent := column
		if width-indent < minDescriptionWidth { // start the description on its own line
			lines = append(lines, name)
			indent = narrowIndent
			line = strings.Repeat(" ", indent)
		}
		for i, word := range words {
			switch {
			case i == 0:
				line += word
			case len(line+" "+word) <= width:
				line += " " + word
			default:
				lines = append(lines, line)
				line = strings.Repeat(" ", indent) + word
			}
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n")
}

// subcommandSections returns a list of the subcommands of c for each group that
// has any, followed by one of those without a group.
func subcommandSections(c *cobra.Command) []string {
	ungrouped := &cobra.Group{Title: "Commands:"}
	if len(c.Groups()) > 0 {
		ungrouped.Title = "Other commands:"
	}
	var sections []string
	for _, group := range append(slices.Clone(c.Groups()), ungrouped) {
		var lines strings.Builder
		for _, sub := range c.Commands() {
			if sub.GroupID == group.ID && (sub.IsAvailableCommand() || sub.Name() == "help") {
				fmt.Fprintf(&lines, "\n  %-*s %s", sub.NamePadding(), sub.Name(), sub.Short)
			}
		}
		if lines.Len() > 0 {
			sections = append(sections, group.Title+lines.String())
		}
	}
	return sections
}
