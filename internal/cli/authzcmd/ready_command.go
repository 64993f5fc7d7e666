package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/traffic"
	"github.com/gowaypoint/gowaypoint/internal/cli/complete"
	"github.com/gowaypoint/gowaypoint/internal/cli/observe"
)

// An enforcementReadinessFlags holds the flags of one run of "waypoint authz
// ready".
type enforcementReadinessFlags struct {
	inputFlags
	prometheus                           prometheusFlags
	requiredStablePeriod, lookbackPeriod model.Duration
	ignoreCronJobs                       []string
	target, outputFormat                 string
}

func newEnforcementReadinessCommand() *cobra.Command {
	// A week is long enough for weekly jobs.
	r := enforcementReadinessFlags{requiredStablePeriod: model.Duration(7 * 24 * time.Hour)}
	c := &cobra.Command{
		Use:   "ready --prometheus <url> -f <policies> -f <mesh>",
		Short: "Check against Prometheus whether policies are safe to enforce",
		Long: `Evaluate the callers recorded in Prometheus against policies, including dry-run
policies, and print a status for each Service. The command applies nothing.

  READY        Every observed caller is allowed, and none is new.
  NOT YET      A caller would be denied, or first appeared within --stable-for.
  CANNOT TELL  The metrics have gaps, there was no traffic, a CronJob in the input
               may not have run yet, or a rule needs a path, port or other
               attribute that metrics do not record.

Exit codes: 0 if every Service is READY, 2 if any is CANNOT TELL or on an error,
and otherwise 1.`,
		Example: "  waypoint authz ready --prometheus http://localhost:9090 -f policies/ -f mesh/ --stable-for 7d",
		RunE:    r.runReadyCommand,
	}
	r.inputFlags.register(c)
	r.prometheus.register(c)
	f := c.Flags()
	f.Var(&r.requiredStablePeriod, "stable-for", "required period with no missing metrics and no new callers")
	f.Var(&r.lookbackPeriod, "since", "how far back to search the metrics for callers (default: twice --stable-for)")
	f.StringSliceVar(&r.ignoreCronJobs, "ignore-cronjob", nil, "ignore this CronJob because it does not call these "+
		"Services, as NAMESPACE/NAME (repeatable)")
	f.StringVar(&r.target, "for", "", "check only this Service, as Service/NAMESPACE/NAME")
	f.StringVarP(&r.outputFormat, "output", "o", "text", "output format: text or json")
	complete.FlagValues(c, "output", "text", "json")
	return c
}

func (r *enforcementReadinessFlags) runReadyCommand(cmd *cobra.Command, args []string) error {
	r.addFileArgs(args)
	r.lookbackPeriod = cmp.Or(r.lookbackPeriod, 2*r.requiredStablePeriod)
	switch {
	case r.outputFormat != "text" && r.outputFormat != "json":
		return fmt.Errorf("invalid --output %q: must be text or json", r.outputFormat)
	case r.requiredStablePeriod < r.prometheus.queryStep:
		return fmt.Errorf("--stable-for must be at least one --step (%s)", r.prometheus.queryStep)
	case r.lookbackPeriod < r.requiredStablePeriod+r.prometheus.queryStep:
		return errors.New(
			"--since must exceed --stable-for by at least one --step, so that new callers can be recognized")
	}
	if r.target != "" {
		o, err := manifest.ParseObjectInNamespace(r.target, r.namespace)
		if err != nil {
			return fmt.Errorf("--for: %w", err)
		}
		r.target = manifest.ObjectName(o)
	}
	policies, err := r.loadPolicies(cmd)
	if err != nil {
		return err
	}
	history, err := r.prometheus.readCallHistory(cmd, observe.ListNamespacesToQuery(policies.Manifests),
		r.lookbackPeriod)
	if err != nil {
		return err
	}
	check := observe.PolicyReadinessChecker{
		PolicyReplayer: policies, RequiredStablePeriod: time.Duration(r.requiredStablePeriod),
		IgnoreCronJobs: r.ignoreCronJobs,
	}
	results, unprotected := check.CheckAllServicesAndWorkloads(history)
	if r.target != "" {
		results, unprotected = slices.DeleteFunc(results,
			func(x observe.ReadinessResult) bool { return x.Target != r.target }),
			nil
	}
	if len(results) == 0 {
		return fmt.Errorf("no policy in the input applies to %s", cmp.Or(r.target, "any Service"))
	}
	notes := []string{fmt.Sprintf("This check does not see callers that were idle for the last %s. It can also "+
		"miss calls that a proxy pod handled just before the pod was replaced.", r.lookbackPeriod)}
	if len(unprotected) > 0 {
		notes = append(notes, "No policy applies to "+strings.Join(unprotected, ", ")+".")
	}
	if r.outputFormat == "json" {
		err = writeJSON(cmd, map[string]any{
			"services": results, "unprotected": append([]string{}, unprotected...), "notes": notes,
		})
	} else {
		writeReadiness(cmd.OutOrStdout(), results, notes)
	}
	has := func(s observe.ReadinessStatus) bool {
		return slices.ContainsFunc(results, func(x observe.ReadinessResult) bool { return x.Status == s })
	}
	switch {
	case err != nil:
		return err
	case has(observe.Undetermined):
		return exitStatus(exitError)
	case has(observe.NotReadyYet):
		return exitStatus(exitDenied)
	}
	return nil
}

func (r *enforcementReadinessFlags) loadPolicies(cmd *cobra.Command) (*traffic.Replayer, error) {
	set, err := r.loadManifestsAndCheckExcludes(cmd)
	if err != nil {
		return nil, err
	}
	namespaces := []string{set.RootNamespace()}
	for i := range set.Policies {
		namespaces = append(namespaces, set.Policies[i].Namespace)
	}
	for _, o := range set.Targets() {
		namespaces = append(namespaces, o.Namespace)
	}
	slices.Sort(namespaces)
	if err := checkNoRelevantFilesSkipped(set, slices.Compact(namespaces)...); err != nil {
		return nil, err
	}
	if len(set.Policies) == 0 {
		return nil, noPoliciesError(set, "ready")
	}
	observe.RemoveDryRunAnnotations(set)
	p := &traffic.Replayer{Manifests: set}
	if p.PathOptions, err = normalizationOptions(set, ""); err != nil {
		return nil, err
	}
	return p, p.Validate()
}

func writeReadiness(w io.Writer, results []observe.ReadinessResult, notes []string) {
	for _, result := range results {
		fmt.Fprintf(w, "%-11s  %s (allowed callers: %d)\n", result.Status,
			quoteIfUnprintable(result.Target), result.AllowedCallerCount)
		for _, reason := range result.Reasons {
			fmt.Fprintf(w, "             %s\n", quoteIfUnprintable(reason.Message))
		}
	}
	fmt.Fprintln(w)
	for _, note := range notes {
		fmt.Fprintln(w, quoteIfUnprintable(note))
	}
}
