package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// A replayCmdState holds the flags of one run of "waypoint authz replay".
type replayCmdState struct {
	inputFlags
	targetFlags
	accessLogFlags
	baselinePolicyFiles []string
	pathNormalization   string
	dataplane           string
	outputFormat        string
}

// A replayResult is the result of "waypoint authz replay" and defines its JSON
// output.
type replayResult struct {
	*traffic.ReplayReport
	// UndecidedReasons counts the requests that could not be evaluated, keyed
	// by the reason.
	UndecidedReasons  map[string]int `json:"notDecided,omitempty"`
	LogLineCount      int            `json:"lines"`
	UnparsedLineCount int            `json:"unread"`
	Notes             []string       `json:"notes,omitempty"`
	// NextSteps says how to settle the unknown decisions in the report.
	NextSteps []string `json:"nextSteps,omitempty"`
	// DryRunReport is the report that would result if the dry-run policies were
	// enforced. Its groups are the requests whose decision would change.
	DryRunReport *traffic.ReplayReport `json:"dryRun,omitempty"`
	// GowaypointReport has the requests that pass Envoy, and that gowaypoint would decide
	// otherwise. It is nil if there are none.
	GowaypointReport *traffic.ReplayReport `json:"gowaypoint,omitempty"`
	// SkippedInput is the relevant input that could not be evaluated.
	SkippedInput skippedFiles `json:"skippedInput,omitempty"`
}

func replayCommand() *cobra.Command {
	var r replayCmdState
	c := &cobra.Command{
		Use:   "replay (--cluster | -f <policies>) <access.log>…",
		Short: "Replay an access log against policies",
		Long: `Evaluate the requests in an access log against policies. The report shows which
requests would be denied, how often, and by which rule. Those that the log already
shows as denied come last. With --before, it shows only the requests whose decision
changes or may change.

A request that the log cannot decide may change if an added or removed rule can
match it, or if a setting of its proxies has changed. If there are dry-run
policies, the report also shows what enforcing them would change; that does not
affect the exit code.

The command reads Istio's default text format, JSON logs with common key names,
and any text format that you pass with --format. Logs can be compressed with gzip
or bzip2 and can have "kubectl logs" prefixes. Use "-" for standard input.

If a decision depends on an attribute that the log does not contain, the report
names that attribute. For example, Istio's default format has no client identity,
so rules with "from" cannot be decided. A request that a waypoint logged is not
evaluated if its decision depends on an istio.io/use-waypoint label that the input
lacks.

Exit codes: 0 if all requests are allowed (with --before: if nothing changes), 1
if some are denied, changed or undecided or if a log is truncated, 2 for a damaged
or partial calls file or on an error.`,
		Example: `  kubectl logs -n shop deploy/waypoint | waypoint authz replay -f policies/ -
  waypoint authz replay -f new/ --before policies/ access.log.gz`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("no access log specified; usage: waypoint authz replay -f policies/ access.log")
			}
			return nil
		},
		RunE: r.run,
	}
	r.inputFlags.register(c)
	r.cluster.registerForTraffic(c)
	r.targetFlags.register(c)
	r.accessLogFlags.register(c)
	c.Flags().StringArrayVar(&r.baselinePolicyFiles, "before", nil,
		"file or directory with the previous policies to compare against (repeatable)")
	c.Flags().StringVar(&r.pathNormalization, "path-normalization", "", pathNormalizationHelp)
	c.Flags().StringVar(&r.dataplane, "pods", "", dataplaneHelp)
	c.Flags().StringVarP(&r.outputFormat, "output", "o", "text", "output format: text or json")
	complete.FlagValues(c, "output", "text", "json")
	return c
}

func (r *replayCmdState) run(cmd *cobra.Command, files []string) error {
	if err := r.targetFlags.parseIstioVersion(); err != nil {
		return err
	}
	after, err := r.loadPolicies(cmd, &r.inputFlags)
	if err != nil {
		return err
	}
	after.PreviewsSwitch = true
	var before *traffic.Replayer
	if len(r.baselinePolicyFiles) > 0 {
		old := r.inputFlags
		old.files = r.baselinePolicyFiles
		if before, err = r.loadPolicies(cmd, &old); err != nil {
			return err
		}
		if !before.Manifests.HasSecurityResources() && !after.Manifests.HasSecurityResources() {
			return noPoliciesError(after.Manifests, "replay")
		}
	}
	r.matchedPatterns = after.Manifests.MatchedPatterns
	if before != nil {
		r.matchedPatterns = append(r.matchedPatterns, before.Manifests.MatchedPatterns...)
	}
	if err := r.checkExcludes(); err != nil {
		return err
	}
	out := replayResult{ReplayReport: &traffic.ReplayReport{}, UndecidedReasons: map[string]int{}}
	var edit, dryRun *traffic.Comparison
	if before != nil {
		_, anyPatch := r.cluster.release(r.cmd)
		edit = traffic.NewComparison(before, after, anyPatch)
	}
	var enforced *traffic.Replayer
	if set := after.Manifests.WithDryRunEnforced(); set != nil {
		enforced = after.WithManifests(set)
		dryRun = traffic.NewComparison(after, enforced, false)
		out.DryRunReport = &traffic.ReplayReport{Groups: []*traffic.SimilarRequestGroup{}}
	}
	others := 0
	called := map[istio.Object]bool{} // the zero Object is an unknown target
	sets := []*manifest.Set{after.Manifests}
	if before != nil {
		sets = append(sets, before.Manifests)
	}
	assumesNamespace := !cmd.Flags().Changed("namespace") && slices.ContainsFunc(sets, hasPolicyWithoutNamespace)
	hasSkipped := slices.ContainsFunc(sets, func(s *manifest.Set) bool { return len(s.SkippedInputs) > 0 })
	destinations := map[istio.Object]bool{} // unlike called, it includes workloads
	stats, err := r.accessLogFlags.readLogs(cmd, files, func(e *traffic.LogEntry) error {
		if err := checkObservedClient(after.Manifests, e.ClientIdentity); err != nil {
			return err
		}
		after.NoteRoutes(e)
		if !after.MayMatchServiceFilter(e) {
			others++
			return nil
		}
		if hasSkipped {
			o, _ := e.ServiceObject()
			called[o] = true
		}
		if assumesNamespace {
			o, _ := e.Target(after.Manifests)
			destinations[o] = true
		}
		a, err := decideAndCheckWaypoint(after, e)
		var previous traffic.ReplayResult
		if err == nil && before != nil {
			previous, err = decideAndCheckWaypoint(before, e)
		}
		if err == nil && enforced != nil {
			var b traffic.ReplayResult
			if b, err = decideDryRun(enforced, e); err == nil {
				change, isListed := dryRun.Compare(e, a, b)
				out.DryRunReport.AddChange(e, change, isListed)
			}
		}
		if policyErrs := (manifest.Errors)(nil); errors.As(err, &policyErrs) {
			return err // the policies are invalid
		}
		if err != nil {
			if len(out.UndecidedReasons) < 100 {
				out.UndecidedReasons[err.Error()]++
			} else {
				out.UndecidedReasons["other reasons"]++
			}
			return nil //nolint:nilerr // counted in UndecidedReasons
		}
		if before == nil {
			out.Add(e, a)
		} else {
			change, isListed := edit.Compare(e, previous, a)
			out.AddChange(e, change, isListed)
		}
		if a.OnGowaypoint != nil {
			out.GowaypointReport = cmp.Or(out.GowaypointReport, &traffic.ReplayReport{})
			out.GowaypointReport.AddChange(e, *a.OnGowaypoint, true)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if others == stats.EntryCount {
		return fmt.Errorf("the log has %s, but none was sent to %s", plural.Count(others, "request", "requests"), r.TargetName)
	}
	for _, set := range sets {
		if err := checkDefaultNamespace(set, destinations); err != nil {
			return err
		}
	}
	out.SortGroups()
	for _, report := range []*traffic.ReplayReport{out.DryRunReport, out.GowaypointReport} {
		if report != nil {
			report.SortGroups()
		}
	}
	targets := parseTargetFlag(r.TargetName, r.namespace)
	if r.TargetName == "" && !called[istio.Object{}] {
		targets = slices.Collect(maps.Keys(called))
	}
	for _, set := range sets {
		out.SkippedInput = append(out.SkippedInput, listSkippedManifestFiles(set, targets...)...)
	}
	out.LogLineCount = stats.LineCount
	out.UnparsedLineCount = stats.UnparsedLines
	out.Notes = after.AssumptionNotes
	out.NextSteps = out.Remedies
	if out.GowaypointReport != nil {
		out.NextSteps = appendUnique(out.NextSteps, out.GowaypointReport.Remedies)
	}
	if assumesNamespace {
		out.Notes = append(out.Notes, "policies without a namespace are assumed to be in default; use -n to set another")
	}
	if others > 0 {
		out.Notes = append(out.Notes,
			fmt.Sprintf("requests skipped because they were not sent to %s: %d", r.TargetName, others))
	}
	incomplete := checkCallsComplete(stats)
	if incomplete != nil {
		out.Notes = append(out.Notes, incomplete.Error())
	}
	if r.outputFormat == "json" {
		if err := writeJSON(cmd, out); err != nil {
			return err
		}
	} else {
		out.writeText(cmd.OutOrStdout(), before != nil)
		out.SkippedInput.writeNotice(cmd.OutOrStdout(), "")
		for _, note := range out.Notes {
			fmt.Fprintln(cmd.ErrOrStderr(), "note:", note)
		}
	}
	writeLogWarnings(cmd.ErrOrStderr(), stats)
	if incomplete != nil || out.SkippedInput.anyRelevant() {
		return exitStatus(exitError)
	}
	if len(out.Groups)+len(out.UndecidedReasons)+out.UnparsedLineCount+len(stats.TruncatedFiles) > 0 {
		return exitStatus(exitDenied)
	}
	return nil
}

// decideAndCheckWaypoint returns the decision for e, or an error if it depends on a
// waypoint that the input lacks, or on policies that could not be read.
func decideAndCheckWaypoint(r *traffic.Replayer, e *traffic.LogEntry) (traffic.ReplayResult, error) {
	if err := r.CheckReadable(e); err != nil {
		return traffic.ReplayResult{}, err
	}
	result, err := r.Decide(e)
	if err != nil {
		return result, err
	}
	return result, r.CheckWaypoint(e, result)
}

// decideDryRun returns the decision of enforced, which enforces the dry-run policies. A
// missing waypoint is not an error here, because a dry run does not affect the exit code.
func decideDryRun(enforced *traffic.Replayer, e *traffic.LogEntry) (traffic.ReplayResult, error) {
	result, err := enforced.Decide(e)
	if err != nil {
		return result, err
	}
	if missing := enforced.CheckWaypoint(e, result); missing != nil {
		result.Decision = traffic.Unknown
		result.DecidedBy = ""
		result.Explain = func() string { return "waypoint: " + missing.Error() }
	}
	return result, nil
}

// loadPolicies loads and validates the policies that the given input flags
// select, which are either the current policies or those of --before.
func (r *replayCmdState) loadPolicies(cmd *cobra.Command, in *inputFlags) (*traffic.Replayer, error) {
	set, err := in.loadManifests(cmd)
	if err != nil {
		return nil, err
	}
	// An edit can add the first policy or delete the last one.
	mayBeEmpty := len(r.baselinePolicyFiles) > 0 && !mayHidePolicies(set)
	if len(set.Policies) == 0 && !mayBeEmpty {
		return nil, noPoliciesError(set, "replay")
	}
	p := &traffic.Replayer{Manifests: set, TargetOptions: r.TargetOptions}
	p.TargetOptions.Namespace = in.namespace
	p.TargetOptions.Version, _ = in.cluster.release(r.cmd)
	if p.DefaultPodMode, err = parsePodMode(r.dataplane); err != nil {
		return nil, err
	}
	if p.PathOptions, err = normalizationOptions(set, r.pathNormalization); err != nil {
		return nil, err
	}
	return p, p.Validate()
}

// mayHidePolicies reports whether set may lack policies only because they could not be read.
func mayHidePolicies(set *manifest.Set) bool {
	return len(set.FilterChains) > 0 || listSkippedManifestFiles(set).anyRelevant() ||
		set.IsAnyUnreadable("AuthorizationPolicy")
}

// maxRequestGroupsShown is the maximum number of entries in each list that
// "waypoint authz replay" prints as text. An entry is a group of similar
// requests, or a policy rule.
const maxRequestGroupsShown = 50

func (r *replayResult) writeText(w io.Writer, compared bool) {
	total := r.AllowedCount + r.DeniedCount + r.UndecidableRequestCount
	word := "requests"
	if total == 1 {
		word = "request"
	}
	fmt.Fprintf(w, "%d %s: %d allowed, %d denied", total, word, r.AllowedCount, r.DeniedCount)
	if r.LacksFacts {
		fmt.Fprintf(w, ", %d undecided", r.UndecidableRequestCount)
	} else if r.UndecidableRequestCount > 0 {
		fmt.Fprintf(w, ", %d undecided because the log lacks an attribute", r.UndecidableRequestCount)
	}
	fmt.Fprintln(w)
	if compared && len(r.Groups) == 0 {
		fmt.Fprintln(w, "no decisions changed")
	}
	for i, g := range r.Groups {
		if i == maxRequestGroupsShown {
			rest := r.UngroupedRequestCount
			for _, g := range r.Groups[i:] {
				rest += g.Count
			}
			fmt.Fprintf(w, "\nand %s (use -o json to see more)\n",
				plural.Count(rest, "request in another group", "requests in other groups"))
			break
		}
		writeRequestGroup(w, g)
	}
	if !compared && r.AllowedCount > 0 {
		fmt.Fprintln(w, "\nAllowed by")
		by := slices.SortedFunc(maps.Keys(r.AllowedCountByRule), func(a, b string) int {
			return cmp.Or(cmp.Compare(r.AllowedCountByRule[b], r.AllowedCountByRule[a]), cmp.Compare(a, b))
		})
		for _, rule := range by[:min(len(by), maxRequestGroupsShown)] {
			fmt.Fprintf(w, "%6d  %s\n", r.AllowedCountByRule[rule],
				cmp.Or(rule, "default: no DENY policy matches, and there is no ALLOW policy"))
		}
	}
	r.printDryRun(w)
	if r.GowaypointReport != nil {
		fmt.Fprintln(w, "\nThe waypoint runs Envoy. With gowaypoint, these decisions would change:")
		writeChangedGroups(w, r.GowaypointReport)
	}
	if len(r.UndecidedReasons) > 0 {
		fmt.Fprintln(w, "\nNot evaluated")
		for _, cause := range slices.Sorted(maps.Keys(r.UndecidedReasons)) {
			fmt.Fprintf(w, "%6d  %s\n", r.UndecidedReasons[cause], cause)
		}
	}
	if len(r.NextSteps) > 0 {
		fmt.Fprintln(w, "\nNext steps")
	}
	for _, step := range r.NextSteps {
		fmt.Fprintf(w, "        %s\n", lint.EscapeControlChars(step))
	}
}

// printDryRun lists the decisions that enforcing the dry-run policies would
// change.
func (r *replayResult) printDryRun(w io.Writer) {
	d := r.DryRunReport
	if d == nil {
		return
	}
	if len(d.Groups) == 0 {
		fmt.Fprintln(w, "\nEnforcing the dry-run policies would change no decision")
		return
	}
	fmt.Fprintf(w, "\nIf the dry-run policies were enforced: %d allowed, %d denied", d.AllowedCount, d.DeniedCount)
	if d.UndecidableRequestCount > 0 {
		fmt.Fprintf(w, ", %d undecided", d.UndecidableRequestCount)
	}
	fmt.Fprintln(w)
	writeChangedGroups(w, d)
}

// writeChangedGroups lists the first groups of d.
func writeChangedGroups(w io.Writer, d *traffic.ReplayReport) {
	for _, g := range d.Groups[:min(len(d.Groups), maxRequestGroupsShown)] {
		writeRequestGroup(w, g)
	}
	if len(d.Groups) > maxRequestGroupsShown {
		fmt.Fprintln(w, "\nand more groups (use -o json to see them)")
	}
}

func writeRequestGroup(w io.Writer, g *traffic.SimilarRequestGroup) {
	change := string(g.Decision)
	if g.PreviousDecision != "" {
		change = string(g.PreviousDecision) + " -> " + change
	}
	description := "a connection"
	if g.IsDerivedFromMetrics {
		description = "calls"
	}
	if g.Method != "" {
		description = g.Method + " " + g.Path
	}
	fmt.Fprintf(w, "\n%6d  %s  %s", g.Count, change, quoteIfUnprintable(description))
	if g.Service != "" {
		fmt.Fprintf(w, " to %s", quoteIfUnprintable(g.Service))
	}
	if g.Client != "" {
		fmt.Fprintf(w, " from %s", quoteIfUnprintable(g.Client))
	}
	if g.FailedCount > 0 {
		fmt.Fprintf(w, " (%d also failed in the log)", g.FailedCount)
	}
	fmt.Fprintln(w)
	cause := g.Reason
	if g.Decision == traffic.Unknown {
		cause = "the decision depends on the " + cause
	}
	if cause != "" {
		fmt.Fprintf(w, "        %s\n", cause)
	}
	if g.MayChangeBecause != "" {
		fmt.Fprintf(w, "        may change, because %s\n", g.MayChangeBecause)
	}
}
