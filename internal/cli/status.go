package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/preflight"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/top"
)

func statusCommand() *cobra.Command {
	f := &rolloutFlags{takesGateway: true}
	var output string
	var wait time.Duration
	var all bool
	c := &cobra.Command{
		Use:   "status [GATEWAY]",
		Short: "Check that a waypoint works",
		Long: `Check that a waypoint works as your labels and policies specify. Each line starts
with "ok", "warn" or "NO", and each warning or failure has a hint.

Exit codes: 0 if no check fails, 1 if one does. A check that could not run is a
warning that says "not checked", unless you may not query the replicas, which
fails. Warnings do not affect the exit code.

GATEWAY defaults to the namespace's only waypoint, to "waypoint", or to the one
that the namespace uses, which may be shared. If there is no such default, the
command checks each of the namespace's waypoints, as -A does.

These checks cover every namespace that uses the waypoint:

  gateway        istiod has programmed the Gateway, and spec.infrastructure
                 shadows none of its annotations
  replicas, pod  all pods are ready, and none fails to pull its image or to start
  image          the pods run the requested image
  binding        Services or pods use the waypoint, and every label names a
                 waypoint that exists and accepts them
  account        a service account's Services and workloads use its waypoint
  enrollment     their pods are in the ambient mesh
  ztunnel        ztunnel is ready on their nodes
  proxy          each replica responds and reports no problem
  certificate    each replica has a valid certificate
  istiod         each replica is connected to istiod
  configuration  no replica has rejected configuration
  extension      no plugin is skipped or failing open
  failures       no requests are failing because of the waypoint, and no setting
                 would lift a denial of the last minute (only a warning)
  traffic        the replicas have handled requests (only a warning)
  route          the parents, Services and subsets of routes exist
  policy         every policy has a target and is in each replica's
                 configuration, the pods admit the waypoint, a canary or a moved
                 Service has the policies of its other waypoint, required tokens
                 are verified, the waypoint hides no client that the pods deny,
                 it has a policy for pods that restrict their clients (only a
                 warning), no rule with HTTP attributes closes a TCP port, no
                 EnvoyFilter is skipped because of its match, and no policy
                 names the waypoint in the cluster but not in its manifest
  bypass         the pods of a Service with a policy deny connections that
                 bypass the waypoint (only a warning)`,
		Example: `  waypoint status cart-waypoint -n shop
  waypoint status -n shop --wait 2m
  waypoint status -A
  waypoint status -n shop -o json | jq '.checks[] | select(.result != "ok")'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			if wait < 0 {
				return usageError{fmt.Errorf("invalid --wait %v: must not be negative", wait)}
			}
			if all && (len(args) > 0 || c.Flags().Changed("namespace")) {
				return usageError{errors.New("--all-namespaces cannot be combined with -n or GATEWAY")}
			}
			deadline := time.Now().Add(wait)
			check := func(namespace, gateway string) (*rollout.StatusReport, error) {
				return awaitHealthyStatus(c.Context(), time.Until(deadline), c.ErrOrStderr(),
					func() (*rollout.StatusReport, error) {
						return rollout.Status(c.Context(), f.cluster.kubectlCommand(), namespace, gateway)
					})
			}
			if all {
				targets, err := preflight.ListWaypoints(c.Context(), f.cluster.kubectlCommand())
				if err != nil {
					return err
				}
				return printAllStatuses(c, output, targets, check)
			}
			report, err := check(f.namespace, strings.Join(args, ""))
			if err != nil {
				return err
			}
			if len(report.Candidates) > 0 {
				var targets []preflight.WaypointReport
				for _, name := range report.Candidates {
					targets = append(targets, preflight.WaypointReport{Namespace: f.namespace, Gateway: name})
				}
				return printAllStatuses(c, output, targets, check)
			}
			if output == "json" {
				err = printJSON(c, report)
			} else {
				_, err = io.WriteString(c.OutOrStdout(), formatStatus(report))
			}
			if err == nil && !report.OK {
				return silentExitError(1)
			}
			return err
		},
	}
	registerOutput(c, &output, "text or json")
	c.Flags().DurationVar(&wait, "wait", 0, "retry for up to this long, until all checks pass and no rollout is in progress")
	c.Flags().BoolVarP(&all, "all-namespaces", "A", false, "check every waypoint, and print only its warnings and failures")
	return f.register(c)
}

// printAllStatuses calls check for each target, prints what did not pass, and
// ends with a line for each. A waypoint that cannot be read counts as failed.
func printAllStatuses(c *cobra.Command, output string, targets []preflight.WaypointReport,
	check func(namespace, gateway string) (*rollout.StatusReport, error),
) (err error) {
	var reports []*rollout.StatusReport
	var details, summaries strings.Builder
	for _, t := range targets {
		r, err := check(t.Namespace, t.Gateway)
		if c.Context().Err() != nil {
			return c.Context().Err()
		} else if err != nil {
			r = &rollout.StatusReport{Namespace: t.Namespace, Gateway: t.Gateway}
			r.Checks = []rollout.StatusCheck{{Name: "gateway", Result: rollout.Failed, Message: err.Error(), Hint: "Run the command again."}}
		}
		reports = append(reports, r)
		lines := ""
		for _, c := range r.Checks {
			if c.Result != rollout.Passed {
				lines += formatCheck(c)
			}
		}
		if lines != "" {
			fmt.Fprintf(&details, "== %s/%s\n%s\n", r.Namespace, r.Gateway, lines)
		}
		summaries.WriteString(formatSummary(r))
	}
	ok := !slices.ContainsFunc(reports, func(r *rollout.StatusReport) bool { return !r.OK })
	if output == "json" {
		err = printJSON(c, map[string]any{"ok": ok, "waypoints": reports})
	} else {
		_, err = io.WriteString(c.OutOrStdout(), details.String()+summaries.String())
	}
	if err == nil && !ok {
		return silentExitError(1)
	}
	return err
}

// awaitHealthyStatus calls fetchReport once a second until the waypoint is
// healthy and no pods are starting or terminating, or until timeout has
// elapsed. It returns the last report.
func awaitHealthyStatus(ctx context.Context, timeout time.Duration, log io.Writer,
	fetchReport func() (*rollout.StatusReport, error),
) (*rollout.StatusReport, error) {
	deadline, last := time.Now().Add(timeout), ""
	for {
		report, err := fetchReport()
		if err != nil || len(report.Candidates) > 0 || (report.OK && !report.RolloutInProgress) ||
			!time.Now().Before(deadline) {
			return report, err
		}
		reason := "pods are being replaced"
		for _, c := range report.Checks {
			if c.Result == rollout.Failed {
				reason = c.Message
				break
			}
		}
		if reason != last {
			fmt.Fprintln(log, "waiting:", top.Printable(reason))
		}
		last = reason
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(time.Second):
		}
	}
}

func formatCheck(c rollout.StatusCheck) string {
	marks := map[rollout.CheckResult]string{rollout.Passed: "ok", rollout.Warning: "warn", rollout.Failed: "NO"}
	text := fmt.Sprintf("%-4s %s\n", marks[c.Result], top.Printable(c.Message))
	if c.Hint != "" {
		text += fmt.Sprintf("     hint: %s\n", top.Printable(c.Hint))
	}
	return text
}

func formatStatus(r *rollout.StatusReport) string {
	var b strings.Builder
	for _, c := range r.Checks {
		b.WriteString(formatCheck(c))
	}
	return b.String() + "\n" + formatSummary(r)
}

func formatSummary(r *rollout.StatusReport) string {
	failing := slices.DeleteFunc(slices.Clone(r.FailingServices), func(host string) bool {
		return slices.Contains(r.IdleServices, host)
	})
	summary := "is healthy"
	switch {
	case !r.OK:
		summary = "has failed checks"
	case len(failing) > 0:
		summary = "has no failed check, but requests to " + top.Printable(strings.Join(failing, ", ")) +
			" have failed, and none succeeded during the check"
	case len(r.IdleServices) > 0:
		summary = "has no failed check. Requests to " + top.Printable(strings.Join(r.IdleServices, ", ")) +
			" failed in the last minute, and there was no new request to show whether they still do"
	case r.NotChecked > 0:
		summary = "passed the checks that could run"
	}
	if r.NotChecked > 0 {
		summary += fmt.Sprintf("; %d not checked", r.NotChecked)
	}
	return fmt.Sprintf("Waypoint %s/%s %s.\n", r.Namespace, r.Gateway, summary)
}
