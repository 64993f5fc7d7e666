package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// explainUsageErrors makes root and its subcommands, including cobra's own,
// report a mistake on the command line with the way to correct it.
func explainUsageErrors(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	root.DisableSuggestions = true // cobra searches only the top level; see suggestCommands
	root.SetFlagErrorFunc(flagError)
	for _, c := range allCommands(root)[1:] {
		switch {
		case c.Name() == "help":
			c.Args = checkHelpTopic
			continue
		case !c.Runnable(): // cobra would print the help and exit with 0 for any argument
			c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
		}
		check := c.Args
		c.Args = func(c *cobra.Command, args []string) error {
			if err := checkOutputFormat(c); err != nil || check == nil {
				return err
			}
			return argumentError(c, args, check(c, args))
		}
	}
}

// allCommands returns c and its descendants, including the hidden ones.
func allCommands(c *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{c}
	for _, sub := range c.Commands() {
		all = append(all, allCommands(sub)...)
	}
	return all
}

// checkOutputFormat returns an error unless --output is one of the values that
// shell completion offers for it.
func checkOutputFormat(c *cobra.Command) error {
	format, _ := c.Flags().GetString("output")
	offer, ok := c.GetFlagCompletionFunc("output")
	if !ok || format == "" {
		return nil
	}
	formats, _ := offer(c, nil, "")
	if slices.Contains(formats, format) {
		return nil
	}
	last := len(formats) - 1
	return fmt.Errorf("invalid --output %q: must be %s or %s", format, strings.Join(formats[:last], ", "),
		formats[last])
}

func checkHelpTopic(help *cobra.Command, args []string) error {
	c, rest, err := help.Root().Find(args)
	if err == nil && len(rest) > 0 {
		return cobra.NoArgs(c, rest)
	}
	return err
}

// argumentError replaces cobra's errors about the number of arguments with ones
// that name the argument. It returns any other err unchanged.
func argumentError(c *cobra.Command, args []string, err error) error {
	if err == nil || (c.HasSubCommands() && unknownCommandPattern.MatchString(err.Error())) {
		return err
	}
	usage := c.Parent().CommandPath() + " " + c.Use
	text := err.Error()
	switch {
	case unknownCommandPattern.MatchString(text):
		return fmt.Errorf("unexpected argument %q; usage: %s", args[0], usage)
	case strings.HasPrefix(text, "accepts "), strings.HasPrefix(text, "requires "):
		if len(args) < len(requiredArgPattern.FindAllString(strings.Split(c.Use, " -")[0], -1)) {
			return fmt.Errorf("missing argument; usage: %s", usage)
		}
		return fmt.Errorf("too many arguments; usage: %s", usage)
	}
	return err
}

var (
	unknownCommandPattern = regexp.MustCompile(`^unknown command "(.*)" for "(.*)"$`)
	requiredArgPattern    = regexp.MustCompile(` [A-Z]+`)
)

// valueHints describes the valid values of the flag types whose parsers have
// errors that are not meant for users.
var valueHints = map[string]string{
	"bool":           "true or false",
	"int":            "an integer",
	"int64":          "an integer",
	"uint16":         "an integer from 0 to 65535",
	"float64":        "a number",
	"duration":       "a duration with a unit, such as 90s or 2h",
	"stringToString": "NAME=VALUE",
	"stringSlice":    "a list of values separated by commas",
}

// flagError rewrites an error from parsing the flags of c.
func flagError(c *cobra.Command, err error) error {
	// After a misspelled subcommand, all of its flags are unknown.
	if args := c.Flags().Args(); c.HasSubCommands() && len(args) > 0 && c.ValidateArgs(args) != nil {
		return cobra.NoArgs(c, args)
	}
	if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		if hint := valueHints[invalid.GetFlag().Value.Type()]; hint != "" {
			return fmt.Errorf("invalid --%s %q: must be %s", invalid.GetFlag().Name, invalid.GetValue(), hint)
		}
	}
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok && unknown.GetSpecifiedShortnames() == "" {
		var names []string
		c.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
		// Policies, test files and other commands have these names for the same thing.
		meant := map[string]string{"from": "source", "to": "for", "service": "for", "for": "service"}[unknown.GetSpecifiedName()]
		if slices.Contains(names, meant) {
			return fmt.Errorf("%w; did you mean --%s?", err, meant)
		}
		similar := slices.DeleteFunc(names, func(s string) bool { return !isTypoOf(unknown.GetSpecifiedName(), s) })
		if len(similar) > 0 {
			return fmt.Errorf("%w; did you mean --%s?", err, strings.Join(similar, " or --"))
		}
	}
	return err
}

// isTypoOf reports whether typed could be a mistake for name, or the start of
// it. Two edits turn a short word into an unrelated one, so one is the limit
// there.
func isTypoOf(typed, name string) bool {
	const shortWord = 5
	limit := 2
	if len(typed) <= shortWord {
		limit = min(1, len(typed)/2)
	}
	typed = strings.ToLower(typed)
	name = strings.ToLower(name)
	return manifest.EditDistance(typed, name) <= limit || (typed != "" && strings.HasPrefix(name, typed))
}

// suggestCommands returns the commands that the user may have meant by typing
// a word after parent. They are the similar subcommands of parent, and the
// commands of that name at any other level.
func suggestCommands(parent *cobra.Command, typed string) []string {
	var exact, near, far []string
	for _, c := range allCommands(parent.Root())[1:] {
		switch {
		case c.Name() == typed:
			exact = append(exact, c.CommandPath())
		case !isTypoOf(typed, c.Name()):
		case c.Parent() == parent:
			near = append(near, c.CommandPath())
		case c.Parent().Name() != "completion": // nobody looks for a shell at another level
			far = append(far, c.CommandPath())
		}
	}
	if names, ok := commandsByIntent[typed]; ok && !parent.HasParent() {
		near = nil
		for _, name := range names {
			near = append(near, parent.Name()+" "+name)
		}
	}
	if len(exact)+len(near) > 0 {
		return append(exact, near...)
	}
	return far
}

// commandsByIntent maps the commands of similar tools, such as "istioctl
// waypoint list", to the commands that serve the same purpose here.
var commandsByIntent = map[string][]string{
	"list": {"status -A"}, "ls": {"status -A"}, "get": {"status -A"},
	"describe": {"status"}, "check": {"status"}, "analyze": {"preflight", "authz lint"}, "stat": {"top", "status"},
	"install": {"switch"}, "migrate": {"preflight", "switch"}, "rollback": {"switch"},
	"create": {"apply"}, "generate": {"apply"}, "remove": {"delete"}, "rm": {"delete"},
	"logs": {"tap"}, "log": {"tap"}, "ui": {"dashboard"},
	"run": {"demo"}, "start": {"demo"},
}

// errorMessage returns the text to print for err, the error of command c.
func errorMessage(c *cobra.Command, err error) string {
	text := err.Error()
	if path, ok := errors.AsType[*fs.PathError](err); ok { // omit the name of the system call
		text = strings.Replace(text, path.Error(), path.Path+": "+path.Err.Error(), 1)
	}
	if missingURLPattern.MatchString(text) {
		text += "\n" + adviceForURL(c)
	}
	var similar []string
	if m := unknownCommandPattern.FindStringSubmatch(text); m != nil {
		parent, _, _ := c.Root().Find(strings.Fields(m[2])[1:])
		similar = suggestCommands(parent, m[1])
	} else if c.HasSubCommands() && c.Flags().NArg() > 0 { // the argument may be a misspelled subcommand
		similar = slices.DeleteFunc(suggestCommands(c, c.Flags().Arg(0)), func(path string) bool {
			return !strings.HasPrefix(path, c.CommandPath()+" ")
		})
	}
	if len(similar) > 0 {
		text += "\n\nDid you mean this?\n\t" + strings.Join(similar, "\n\t") + "\n"
	}
	return text
}

var missingURLPattern = regexp.MustCompile(`\bhttps?:\S*: no such file`)

// adviceForURL says what to do about a URL that c read as a file name.
func adviceForURL(c *cobra.Command) string {
	for _, arg := range c.Flags().Args() {
		u, err := url.Parse(arg)
		if err == nil && u.Host != "" && c.Flag("host") != nil && !strings.HasSuffix(u.Path, ".yaml") {
			return fmt.Sprintf("The arguments are files. To describe a request, use --host %s --path %s",
				query.ShellQuote(u.Host), query.ShellQuote(u.RequestURI()))
		}
	}
	return "URLs are not supported. Download the file, or pipe it to -f -."
}
