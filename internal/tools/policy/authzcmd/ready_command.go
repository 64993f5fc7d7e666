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

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/observe"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// An enforcementReadinessFlags holds the flags of one run of "waypoint authz
// ready".
type enforcementReadinessFlags struct {
	inputFlags
	release                      releaseFlag
	prometheus                   prometheusFlags
	stablePeriod, lookbackPeriod model.Duration
	ignoreCronJobs               []string
	target, outputFormat         string
	allowWidening                bool
}

func newEnforcementReadinessCommand() *cobra.Command {
	// A week is long enough for weekly jobs.
	r := enforcementReadinessFlags{stablePeriod: model.Duration(7 * 24 * time.Hour)}
	c := &cobra.Command{
		Use:   "ready --prometheus <url> -f <policies> (--cluster | -f <mesh>)",
		Short: "Check against Prometheus whether policies are safe to enforce",
		Long: `Check the calls recorded in Prometheus against dry-run policies, and print a status
for each destination. The command applies nothing.

The status is one of these:

  READY        Enforcing breaks no observed call and allows no call that is denied
               today. No caller is new, and the metrics are complete.
  NOT YET      A call would be denied or newly allowed, a caller first appeared
               within --stable-for, or the waypoint is still measuring.
  CANNOT TELL  Evidence is missing. The reason names it.

READY does not mean that a Service is closed to other clients. The command names
each Service that stays open to every client for lack of an ALLOW policy.

A gowaypoint measures its dry-run policies on every request. For other proxies, the
command uses Istio's standard metrics, which have no method, path or header.

Exit codes: 0 if every destination is READY, 2 if any is CANNOT TELL or on an error,
and otherwise 1.`,
		Example: "  waypoint authz ready --prometheus http://localhost:9090 -f policies/ --cluster --stable-for 7d",
		RunE:    r.runReadyCommand,
	}
	r.inputFlags.register(c)
	r.cluster.registerForTraffic(c)
	r.release.register(c)
	r.prometheus.register(c)
	f := c.Flags()
	f.Var(&r.stablePeriod, "stable-for", "required period with no missing metrics and no new callers")
	f.Var(&r.lookbackPeriod, "since", "how far back to search the metrics for callers (default: twice --stable-for)")
	f.Lookup("since").DefValue = "" // the help would print a second default
	f.StringSliceVar(&r.ignoreCronJobs, "ignore-cronjob", nil, "ignore this CronJob because it does not call these Services, as NAMESPACE/NAME (repeatable)")
	f.BoolVar(&r.allowWidening, "allow-widening", false, "accept policies that allow calls that are denied today")
	f.StringVar(&r.target, "for", "", "check only this Service, as Service/NAMESPACE/NAME")
	f.StringVarP(&r.outputFormat, "output", "o", "text", "output format: text or json")
	complete.FlagValues(c, "output", "text", "json")
	return c
}

func (r *enforcementReadinessFlags) runReadyCommand(cmd *cobra.Command, args []string) error {
	r.addFileArgs(args)
	r.lookbackPeriod = cmp.Or(r.lookbackPeriod, 2*r.stablePeriod)
	switch {
	case r.stablePeriod < r.prometheus.queryStep:
		return fmt.Errorf("--stable-for must be at least one --step (%s)", r.prometheus.queryStep)
	case r.lookbackPeriod < r.stablePeriod+r.prometheus.queryStep:
		return errors.New(
			"--since must exceed --stable-for by at least one --step, so that new callers can be recognized")
	}
	if _, err := r.release.parse(); err != nil {
		return err
	}
	options, err := r.checkOptions(cmd)
	if err != nil {
		return err
	}
	releases, err := r.optionsOfEachRelease(options)
	if err != nil {
		return err
	}
	history, err := r.prometheus.readCallHistory(cmd, options.MetricNamespaces(), r.lookbackPeriod)
	if err != nil {
		return err
	}
	for _, call := range history.Calls() {
		if err := checkObservedClient(options.Manifests, call.ClientIdentity); err != nil {
			return err
		}
	}
	report, err := observe.CheckReleases(history, releases)
	if err != nil {
		return err
	}
	results, unprotected := report.Results, report.Unprotected
	if len(results) == 0 {
		return fmt.Errorf("no policy in the input applies to %s", cmp.Or(r.target, "any Service"))
	}
	notes := r.describeLimits(history)
	notes = append(notes, r.describeUncheckedCronJobs(options.Namespaces)...)
	notes = append(notes, report.Notes...)
	for _, name := range report.Open {
		notes = append(notes, name+" stays open to every client, because no ALLOW policy restricts its callers.")
	}
	others := slices.DeleteFunc(slices.Clone(unprotected), report.IsOpen)
	if len(others) > 0 {
		notes = append(notes, "No policy applies to "+strings.Join(others, ", ")+".")
	}
	if r.outputFormat == "json" {
		err = writeJSON(cmd, map[string]any{
			"services": results, "unprotected": append([]string{}, unprotected...), "notes": notes,
		})
	} else {
		writeReadiness(cmd.OutOrStdout(), report, notes)
	}
	has := func(s observe.Status) bool {
		return slices.ContainsFunc(results, func(x observe.Result) bool { return x.Status == s })
	}
	switch {
	case err != nil:
		return err
	case has(observe.CannotTell):
		return exitStatus(exitError)
	case has(observe.NotYet):
		return exitStatus(exitDenied)
	}
	return nil
}

// describeLimits returns the notes about the callers that history cannot show.
// A history that is shorter than --since gets only a note. It changes the status only
// if it is also shorter than --stable-for.
func (r *enforcementReadinessFlags) describeLimits(history *observe.CallHistory) (notes []string) {
	period := r.lookbackPeriod
	if gaps := history.PeriodsWithoutMetrics; len(gaps) > 0 && gaps[0].Start.Equal(history.Start) {
		period = model.Duration(history.End.Sub(gaps[0].End).Truncate(time.Duration(r.prometheus.queryStep)))
		notes = append(notes, fmt.Sprintf("Prometheus has no metrics from %s, so this check looked back only %s instead of %s.",
			gaps[0], period, r.lookbackPeriod))
	}
	return append(notes, fmt.Sprintf("This check does not see callers that were idle for the last %s. "+
		"It can also miss calls that a proxy pod handled just before the pod was replaced, and HTTP streams that stay open at a proxy other than gowaypoint.",
		period))
}

// describeUncheckedCronJobs returns the notes about the cluster's CronJobs that did not
// count for a report on namespaces.
func (r *enforcementReadinessFlags) describeUncheckedCronJobs(namespaces []string) (notes []string) {
	if namespaces != nil {
		notes = append(notes, "The CronJobs of other namespaces were not checked. If one of them calls rarely, pass it with -f.")
	}
	if r.cluster.enabled {
		for _, name := range r.cluster.mesh.LacksCronJobs {
			if namespaces == nil || slices.Contains(namespaces, name) {
				notes = append(notes, "The CronJobs of namespace "+name+" were not checked, because you may not list them.")
			}
		}
	}
	return notes
}

// loadInput returns the options that describe the input.
func (r *enforcementReadinessFlags) loadInput(cmd *cobra.Command) (*observe.Options, error) {
	set, err := r.loadChecked(cmd)
	if err != nil || !r.cluster.enabled {
		return &observe.Options{Manifests: set}, err
	}
	if !slices.ContainsFunc(set.Policies, func(p manifest.Policy) bool { return !p.IsFromCluster() }) {
		return nil, errors.New("no policies to check: specify their files with -f")
	}
	namespaces := set.ReachOfFiles()
	return &observe.Options{
		Manifests:  set.LimitedTo(namespaces),
		Cluster:    set,
		Namespaces: namespaces,
	}, nil
}

func (r *enforcementReadinessFlags) checkOptions(cmd *cobra.Command) (*observe.Options, error) {
	o, err := r.loadInput(cmd)
	if err != nil {
		return nil, err
	}
	set := o.Manifests
	if r.target != "" {
		target, err := set.ParseTarget(r.target, r.namespace)
		if err == nil {
			r.target = manifest.ObjectName(target)
		} else if !strings.HasPrefix(r.target, "Workload/") {
			return nil, fmt.Errorf("--for: %w", err)
		}
	}
	namespaces := []string{set.RootNamespace()}
	for i := range set.Policies {
		namespaces = append(namespaces, set.Policies[i].Namespace)
	}
	for _, target := range set.Targets() {
		if o.Namespaces == nil || slices.Contains(o.Namespaces, target.Namespace) {
			namespaces = append(namespaces, target.Namespace)
		}
	}
	slices.Sort(namespaces)
	if err := checkNoRelevantFilesSkipped(set, slices.Compact(namespaces)...); err != nil {
		return nil, err
	}
	if len(set.Policies) == 0 {
		return nil, noPoliciesError(set, "ready")
	}
	o.StableFor = time.Duration(r.stablePeriod)
	o.IgnoreCronJobs = r.ignoreCronJobs
	o.AllowWidening = r.allowWidening
	o.Target = r.target
	if o.PathOptions, err = normalizationOptions(set, ""); err != nil {
		return nil, err
	}
	replayer := &traffic.Replayer{Manifests: cmp.Or(set.WithDryRunEnforced(), set)}
	replayer.TargetOptions.Version = set.Mesh.Version
	return o, replayer.Validate()
}

// optionsOfEachRelease returns a copy of o for each patch release that the mesh may run,
// with the calls that enforcing would newly allow in it.
func (r *enforcementReadinessFlags) optionsOfEachRelease(o *observe.Options) ([]observe.Options, error) {
	var all []observe.Options
	for _, set := range policydiff.InEachRelease(o.Manifests) {
		one := *o
		one.Manifests = set
		one.Widened = map[istio.Object][]string{}
		if enforced := set.WithDryRunEnforced(); enforced != nil && !r.allowWidening {
			widened, err := findWidening(set, enforced, true)
			if err != nil {
				return nil, err
			}
			for _, w := range widened {
				one.Widened[w.target] = append(one.Widened[w.target], w.String())
			}
		}
		all = append(all, one)
	}
	return all, nil
}

func writeReadiness(w io.Writer, report *observe.Report, notes []string) {
	for _, result := range report.Results {
		callers := fmt.Sprint("callers seen: ", result.Callers)
		if report.IsOpen(result.Target) {
			callers += "; open to every client"
		}
		fmt.Fprintf(w, "%-11s  %s (%s)\n", result.Status, quoteIfUnprintable(result.Target), callers)
		for _, reason := range result.Reasons {
			fmt.Fprintf(w, "             %s\n", quoteIfUnprintable(reason.Message))
		}
	}
	fmt.Fprintln(w)
	for _, note := range notes {
		fmt.Fprintln(w, quoteIfUnprintable(note))
	}
}
