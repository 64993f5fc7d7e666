package authzcmd

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/traffic"
	"github.com/gowaypoint/gowaypoint/extend/program/internal/complete"
)

func suggestCommand() *cobra.Command {
	var l logs
	var in input
	var target, output string
	var least int
	c := &cobra.Command{
		Use:   "suggest <access.log>…",
		Short: "Generate policies from an access log",
		Long: `Generate policies that allow the regular traffic in an access log. Each Service
gets one policy, and clients that send the same requests share a rule.

Numbers and other IDs in paths become {*}, as do segments with many different
values. Requests that were denied, not found or rare are omitted and listed in
comments. If you pass the mesh's manifests with -f, each policy is written for
the proxy that will enforce it: the Service's waypoint or the pods' own proxies.

The command reads the same log formats as "waypoint authz replay". Use that
command to check the generated policies.

Exit codes: 0 on success, 2 if the log has no usable requests or on an error.`,
		Example: `  kubectl logs -n shop deploy/waypoint | waypoint authz suggest - > policies/seen.yaml
  waypoint authz replay -f policies/ access.log`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("no access log specified; usage: waypoint authz suggest access.log")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, files []string) error {
			if output != "text" && output != "json" {
				return fmt.Errorf("invalid --output %q: must be text or json", output)
			}
			s := &traffic.Suggestion{Least: least}
			if target != "" {
				var err error
				if s.For, err = manifest.ParseObject(target); err != nil {
					return fmt.Errorf("--for: %w", err)
				}
				if s.For.Kind != "Service" {
					return fmt.Errorf("invalid --for %q: must be a Service", target)
				}
			}
			stats, err := l.read(cmd, files, func(e *traffic.Entry) error {
				s.Add(e)
				return nil
			})
			if err != nil {
				return err
			}
			policies := s.Policies()
			told(cmd.ErrOrStderr(), stats)
			if len(in.files) > 0 {
				set, err := in.loadAll(cmd)
				if err != nil {
					return err
				}
				for i := range policies {
					policies[i].Place(set)
				}
			}
			if len(policies) == 0 {
				text := "the log has no requests from which to generate a policy"
				for why, n := range s.LeftOut {
					text += fmt.Sprintf("\n  %d requests: %s", n, why)
				}
				return errors.New(text)
			}
			if output == "json" {
				return writeJSON(cmd, map[string]any{"policies": policies, "leftOut": s.LeftOut, "unread": stats.Unread})
			}
			return traffic.WriteYAML(cmd.OutOrStdout(), policies, s.LeftOut)
		},
	}
	l.flags(c)
	in.flags(c)
	c.Flags().StringVar(&target, "for", "", "destination for log entries that do not identify one, as "+
		"Service/NAMESPACE/NAME")
	c.Flags().IntVar(&least, "least", 0, "minimum number of times a request must occur (default: 3 to 10, or 1 for a "+
		"Service with fewer than 30 requests)")
	c.Flags().StringVarP(&output, "output", "o", "text", "output format: text (YAML with comments) or json")
	complete.Values(c, "output", "text", "json")
	return c
}
