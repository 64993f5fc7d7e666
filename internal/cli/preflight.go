package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/cli/complete"
	"github.com/gowaypoint/gowaypoint/internal/cli/preflight"
)

func preflightCommand(extensions []extend.Extension) *cobra.Command {
	var output string
	var strict bool
	var files []string
	c := &cobra.Command{
		Use:   "preflight [FILE]",
		Short: "Check whether an Envoy waypoint can be migrated to gowaypoint",
		Long: `Read the config_dump of an Envoy waypoint from a file or standard input, and report
for each service which settings gowaypoint would handle differently. A setting
either "differs" (traffic keeps flowing, but behaves differently) or "fails
closed" (gowaypoint rejects the affected traffic). Each finding names the resource
that configures the setting and the action to take.

Exit codes: 0 if nothing fails closed, 1 if something does (or, with --strict, if
anything differs), 2 if the input cannot be read.`,
		Example: `  istioctl proxy-config all deploy/waypoint -n shop -o json | waypoint preflight
  waypoint preflight --strict envoy.json`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if output != "" && output != "json" {
				return usageError{fmt.Errorf("invalid --output %q: must be json", output)}
			}
			if files = append(files, args...); len(files) > 1 {
				return usageError{
					fmt.Errorf("got %d files, but preflight reads only one config_dump at a time", len(files)),
				}
			}
			r, err := checkConfigDump(cmd.InOrStdin(), files, extensions)
			if err != nil {
				return usageError{err}
			}
			out := cmd.OutOrStdout()
			if output == "json" {
				e := json.NewEncoder(out)
				e.SetIndent("", "  ")
				err = e.Encode(r)
			} else {
				_, err = io.WriteString(out, r.Text())
			}
			if _, differ, failClosed := r.ServiceCounts(); err == nil && (failClosed > 0 || strict && differ > 0) {
				return silentExitError(1)
			}
			return err
		},
	}
	c.Flags().StringVarP(&output, "output", "o", "", "output format: json (default: text)")
	complete.FlagValues(c, "output", "json")
	c.Flags().StringArrayVarP(&files, "filename", "f", nil,
		`config_dump file, instead of the FILE argument; "-" is standard input`)
	c.Flags().BoolVar(&strict, "strict", false, "also exit with code 1 if a setting differs")
	return c
}

func checkConfigDump(in io.Reader, args []string, extensions []extend.Extension) (*preflight.Result, error) {
	name := "standard input"
	if len(args) > 0 && args[0] != "-" {
		f, err := os.Open(args[0])
		if err != nil {
			return nil, err
		}
		defer func() { _ = f.Close() }() // opened read-only
		in, name = f, args[0]
	}
	d, err := preflight.ReadConfigDump(in)
	if err != nil {
		return nil, fmt.Errorf("%s %w", name, err)
	}
	return preflight.Check(d, extensions)
}
