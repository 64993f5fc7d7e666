package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

func suggestCommand() *cobra.Command {
	var l accessLogFlags
	var in inputFlags
	var release releaseFlag
	var target, output string
	var minCount int
	var dryRun, allowAnyClient bool
	c := &cobra.Command{
		Use:   "suggest <access.log>…",
		Short: "Generate policies from observed traffic",
		Long: `Generate policies that allow the traffic in an access log, or in the output of
"waypoint authz observe". Clients that send the same requests share a rule.

Numbers, email addresses and other IDs in paths become {*}. So does a segment with
many values that repeat or have one form, but only for the client and the method
that sent them. Requests that were denied or not found are omitted. All others are
allowed, unless you pass --least. Comments list the rare ones.

The log must identify its clients, unless you pass --allow-any-client. Istio's
default format has only their addresses, which --cluster looks up.

With --cluster or the mesh's manifests, each policy is written for the proxy that
will enforce it. Pods in the input identify clients by their address. The output
keeps the restrictions of the input's policies, and names those that it replaces.
It allows nothing that they deny. A Service that nobody called gets no policy, and
a warning names it if it stays open to every client.

A Service with a waypoint gets a second policy that stops direct access to its
pods, if the output of "waypoint authz observe" has ztunnel's metrics for them. No
log shows all direct clients, so the pods otherwise stay open.

With --cluster, the command writes policies only for the namespace of -n.

The command reads the same log formats as "waypoint authz replay". Use that
command to check the generated policies.

Exit codes: 0 on success, 2 if the log is damaged or has no usable requests, if the
policies would deny a served request or admit every client, if the input lacks a
waypoint or a trust domain, or on an error.`,
		Example: `  kubectl logs -n shop deploy/waypoint | waypoint authz suggest --cluster -n shop - > policies/seen.yaml
  waypoint authz replay -f policies/ access.log`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("no access log specified; usage: waypoint authz suggest access.log")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, files []string) error {
			if _, err := release.parse(); err != nil {
				return err
			}
			pg := &traffic.PolicyGenerator{MinOccurrencesToAllow: minCount, AllowAnyClient: allowAnyClient}
			if target != "" {
				var err error
				if pg.DefaultService, err = manifest.ParseObject(target); err != nil {
					return fmt.Errorf("--for: %w", err)
				}
				if pg.DefaultService.Kind != "Service" {
					return fmt.Errorf("invalid --for %q: must be a Service", target)
				}
			}
			namespaces, err := loadMesh(cmd, &in, pg)
			if err != nil {
				return err
			}
			mayAdmitDenied := false
			stats, err := l.readLogs(cmd, files, func(e *traffic.LogEntry) error {
				mayAdmitDenied = mayAdmitDenied || e.MayBeDeniedGRPC
				pg.Add(e)
				return checkObservedClient(pg.Mesh, e.ClientIdentity)
			})
			if err != nil {
				return err
			}
			writeLogWarnings(cmd.ErrOrStderr(), stats)
			if mayAdmitDenied {
				fmt.Fprintf(cmd.ErrOrStderr(), "warning: the log does not show which gRPC calls were denied, so the policies may allow those; "+
					"add %%RESPONSE_CODE_DETAILS%% or %%GRPC_STATUS%% to its format\n")
			}
			if err := checkLogsComplete(stats); err != nil {
				return err
			}
			policies, omitted := splitByNamespace(pg.Policies(), namespaces)
			if len(policies) == 0 && len(omitted) > 0 {
				return fmt.Errorf("the log has no usable request to namespace %s, but it has some to %s; choose the namespace with -n",
					in.namespace, quoteIfUnprintable(omitted[0].ProtectedResourceName))
			}
			if err := pg.CheckWaypoints(policies); err != nil {
				return err
			}
			if err := pg.CheckCallers(policies); err != nil {
				return err
			}
			if err := pg.CheckIdentities(policies); err != nil {
				return err
			}
			policies, err = withoutWidening(cmd.ErrOrStderr(), pg, policies)
			if err != nil {
				return err
			}
			if pg.ClientIdentifiedByIP {
				fmt.Fprintln(cmd.ErrOrStderr(), "note:", traffic.ClientIdentifiedByIPWarning)
			}
			if len(policies) == 0 {
				text := "cannot generate a policy: no request in the log is usable"
				for cause, n := range pg.SkippedByReason {
					text += fmt.Sprintf("\n  %s: %s", plural.Count(n, "request", "requests"), cause)
				}
				return errors.New(text)
			}
			warnings, err := describeOpenServices(pg, policies, namespaces)
			if err != nil {
				return err
			}
			warnings = append(warnings, pg.SpelledNameWarnings(policies)...)
			if warning := pg.LiteralValuesWarning(policies); warning != "" {
				warnings = append(warnings, warning)
			}
			for _, p := range omitted {
				warnings = append(warnings, fmt.Sprintf("policy %s is omitted, because it is not in namespace %s.",
					quoteIfUnprintable(p.Service.Namespace+"/"+p.Name), in.namespace))
			}
			for _, text := range warnings {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning:", text)
			}
			warnAboutOpenPods(cmd.ErrOrStderr(), policies)
			for i := range policies {
				policies[i].DryRun = dryRun
			}
			skipped := listUnevaluatedManifestFiles(pg.Mesh)
			if output == "json" {
				out := map[string]any{
					"policies":      policies,
					"leftOut":       pg.SkippedByReason,
					"leftOutByCode": pg.SkippedByCode(),
				}
				if len(skipped) > 0 {
					out["skippedInput"] = skipped
				}
				return cmp.Or(writeJSON(cmd, out), skipped.err())
			}
			skipped.writeNotice(cmd.OutOrStdout(), "# ")
			for _, text := range warnings {
				fmt.Fprintln(cmd.OutOrStdout(), "#", text)
			}
			return cmp.Or(traffic.WriteYAML(cmd.OutOrStdout(), policies, pg.SkippedByReason), skipped.err())
		},
	}
	l.register(c)
	in.register(c)
	in.cluster.registerForTraffic(c)
	release.register(c)
	c.Flags().StringVar(&target, "for", "", "destination for log entries that do not identify one, as Service/NAMESPACE/NAME")
	c.Flags().IntVar(&minCount, "least", 0,
		"omit requests that occur fewer than this many times, and those that no rule can allow")
	c.Flags().BoolVar(&allowAnyClient, "allow-any-client", false,
		"write rules that admit every client for the requests that have no client identity")
	c.Flags().BoolVar(&dryRun, "dry-run", false,
		"annotate the policies with istio.io/dry-run, so that they are not enforced")
	c.Flags().StringVarP(&output, "output", "o", "text", "output format: text (YAML with comments) or json")
	complete.FlagValues(c, "output", "text", "json")
	return c
}

// loadMesh sets pg.Mesh if the flags name an input. It returns the namespaces to write
// policies for, or nil for all.
func loadMesh(cmd *cobra.Command, in *inputFlags, pg *traffic.PolicyGenerator) (namespaces []string, err error) {
	if len(in.files) == 0 && !in.cluster.enabled {
		return nil, in.cluster.parseFlags(cmd)
	}
	if pg.Mesh, err = in.loadChecked(cmd); err != nil {
		return nil, err
	}
	if in.cluster.enabled {
		namespaces = []string{in.namespace}
		pg.Mesh = pg.Mesh.LimitedTo(namespaces)
	}
	return namespaces, nil
}

// splitByNamespace returns the policies in namespaces, where nil stands for all, and the
// others. If another team's route leads to a namespace, the calls to that namespace show
// only some of that team's callers.
func splitByNamespace(all []traffic.GeneratedPolicy, namespaces []string) (inside, outside []traffic.GeneratedPolicy) {
	for _, p := range all {
		if namespaces == nil || slices.Contains(namespaces, p.Service.Namespace) {
			inside = append(inside, p)
		} else {
			outside = append(outside, p)
		}
	}
	return inside, outside
}

// warnAboutOpenPods writes one warning for all pods that the policies leave open. The
// YAML has a comment for each, but it usually goes to a file.
func warnAboutOpenPods(w io.Writer, policies []traffic.GeneratedPolicy) {
	var open []string
	for _, p := range policies {
		if p.LeavesPodsUnprotected {
			open = append(open, quoteIfUnprintable(p.ProtectedResourceName))
		}
	}
	if len(open) == 0 {
		return
	}
	services := open[0]
	if len(open) > 1 {
		services += " and " + plural.Count(len(open)-1, "other Service", "other Services")
	}
	fmt.Fprintf(w, "warning: the pods of %s stay open to clients that call them directly. %s\n", services, traffic.HowToClosePods)
}

// describeOpenServices returns a sentence for each Service in namespaces that any client can
// still call once the policies of pg are enforced.
func describeOpenServices(
	pg *traffic.PolicyGenerator, policies []traffic.GeneratedPolicy, namespaces []string,
) ([]string, error) {
	suggested, err := withGenerated(cmp.Or(pg.Mesh, &manifest.Set{}), policies)
	if err != nil {
		return nil, err
	}
	releases := policydiff.InEachRelease(suggested)
	openIn := map[string]int{} // the number of releases in which each Service is open
	for _, set := range releases {
		final := cmp.Or(traffic.WithoutReplaced(set), set)
		open := append(traffic.OpenServices(final, namespaces...), traffic.OpenThroughWaypoint(set, policies)...)
		slices.Sort(open)
		for _, name := range slices.Compact(open) {
			openIn[name]++
		}
	}

	var all []string
	for _, name := range slices.Sorted(maps.Keys(openIn)) {
		isForCallers := func(p traffic.GeneratedPolicy) bool {
			return p.ProtectedResourceName == name && !p.UsesWorkloadSelector
		}
		switch {
		case openIn[name] < len(releases):
			all = append(all, traffic.DescribeOpenInSomeReleases(quoteIfUnprintable(name)))
		case slices.ContainsFunc(policies, isForCallers):
			all = append(all, quoteIfUnprintable(name)+" stays open to every client, because another ALLOW policy does not name its clients.")
		default:
			all = append(all, quoteIfUnprintable(name)+" gets no policy for its callers, and stays open to every client.")
		}
	}
	return all, nil
}
