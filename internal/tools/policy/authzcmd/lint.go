package authzcmd

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// A lintCmdState holds the flags of one run of "waypoint authz lint".
type lintCmdState struct {
	inputFlags
	release       releaseFlag
	disabledRules []string
	showRules     bool
	outputFormat  string
}

func lintCommand() *cobra.Command {
	var s lintCmdState
	c := &cobra.Command{
		Use:   "lint -f <files>",
		Short: "Find errors and risky patterns in policies",
		Long: `Find rules that have no effect, rules that do not do what they appear to do, and
rules that traffic can bypass in an ambient mesh.

The checks are more precise if the input also contains your Services,
ServiceEntries, Gateways, Namespaces, Deployments, RequestAuthentications and
MeshConfig. Use --rules to list the lint rules and --disable to turn some off.
To turn rules off for a single policy, annotate it with
` + lint.DisableAnnotation + `: RULE,RULE.

Some policies mean different things in different patch releases of Istio. Unless
--istio or --cluster names yours, lint warns about those.

With --cluster, -n limits the findings to one namespace.

Exit codes: 0 if there are no warnings or errors, 1 if there are, 2 if the input
is invalid or has policies that could not be read.`,
		Example: `  waypoint authz lint -f policies/
  waypoint authz lint --cluster -n shop
  waypoint authz lint -f policies/ --disable path-bypass,host-port`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			s.addFileArgs(args)
			s.quiet = true
			return s.run(cmd)
		},
	}
	s.inputFlags.register(c)
	s.cluster.registerWithJobs(c)
	s.release.register(c)
	c.Flags().StringSliceVar(&s.disabledRules, "disable", nil, "comma-separated lint rules to turn off")
	c.Flags().BoolVar(&s.showRules, "rules", false, "list the lint rules and exit")
	c.Flags().StringVarP(&s.outputFormat, "output", "o", "text",
		"output format: text, json, sarif (code scanning), github (workflow annotations) or gitlab (Code Quality)")
	complete.FlagValues(c, "output", "text", "json", "sarif", "github", "gitlab")
	var ids []string
	for _, rule := range lint.AllRuleDefinitions() {
		ids = append(ids, rule.ID)
	}
	complete.FlagValues(c, "disable", ids...)
	return c
}

func (s *lintCmdState) run(cmd *cobra.Command) error {
	known := lint.AllRuleDefinitions()
	if s.showRules {
		return writeLintRules(cmd.OutOrStdout(), known)
	}
	for _, id := range s.disabledRules {
		if !slices.ContainsFunc(known, func(rule lint.RuleDefinition) bool { return rule.ID == id }) {
			return fmt.Errorf("--disable: unknown lint rule %q; run \"waypoint authz lint --rules\" to list the rules",
				id)
		}
	}
	if _, err := s.release.parse(); err != nil {
		return err
	}
	findings, err := s.collectFindings(cmd)
	if err != nil {
		return err
	}
	switch s.outputFormat {
	case "json":
		if findings == nil {
			findings = []lint.Finding{}
		}
		err = writeJSON(cmd, findings)
	case "sarif":
		err = writeSARIF(cmd, findings)
	case "gitlab":
		err = writeGitLabReport(cmd, findings)
	case "github":
		writeGitHubAnnotations(cmd.OutOrStdout(), findings)
	default:
		writeFindings(cmd.OutOrStdout(), findings)
	}
	if err != nil {
		return err
	}
	if slices.ContainsFunc(findings, isFindingAboutSkippedPolicy) {
		return exitStatus(exitError)
	}
	if lint.CountErrorsAndWarnings(findings) > 0 {
		return exitStatus(exitDenied)
	}
	return nil
}

// collectFindings lints each kustomize overlay or environment in the manifests,
// and returns the findings without duplicates.
func (s *lintCmdState) collectFindings(cmd *cobra.Command) ([]lint.Finding, error) {
	all, err := s.loadOverlays(cmd)
	if err != nil {
		return nil, err
	}
	if err := s.checkExcludes(); err != nil {
		return nil, err
	}
	// Warn only about skipped files that are unrelated to policies. The other
	// skipped files become findings.
	s.warnSkippedFiles(cmd,
		slices.DeleteFunc(onePerStep(all[0].SkippedInputs), func(skipped manifest.Skipped) bool {
			return skipped.Impact != manifest.ImpactNone
		}))
	var out []lint.Finding
	known := map[string]bool{}
	hasPolicies := false
	options := lint.Options{DisabledRules: s.disabledRules, DirsAreDeployedSeparately: len(all) > 1}
	for _, v := range all {
		hasPolicies = hasPolicies || len(v.Policies)+len(v.Authentications) > 0 || v.HasPeerAuthentications()
		for _, f := range lint.Check(v.Set, options) {
			if text := f.String(); !known[text] && s.isInScope(cmd, &f) {
				known[text] = true
				if isNoteOnEnrollment(&f) { // Each variant may word it differently.
					f.Cause = f.Object + f.Location.String()
				}
				out = append(out, f)
			}
		}
	}
	if !hasPolicies && !slices.ContainsFunc(out, isFindingAboutSkippedPolicy) {
		return nil, noPoliciesError(all[0].Set, "lint")
	}
	if len(all) > 1 {
		lint.SortFindings(out)
		fmt.Fprintf(cmd.ErrOrStderr(), "note: the input has %d overlays or environments, and each was checked separately (use --variant to choose one)\n",
			len(all))
	}
	return onePerCause(out), nil
}

// onePerCause returns the first of the most severe findings for each cause, and sets
// their Occurrence.
func onePerCause(all []lint.Finding) (out []lint.Finding) {
	chosen := map[string]int{}
	for i, f := range slices.Backward(all) {
		if later, ok := chosen[f.Cause]; !ok || f.Severity == lint.Error || all[later].Severity != lint.Error {
			chosen[f.Cause] = i
		}
	}
	// Those that are left out count too, so that the others keep their fingerprints.
	numbers := occurrences(all)
	for i, f := range all {
		if f.Cause == "" || chosen[f.Cause] == i {
			f.Occurrence = numbers[i]
			out = append(out, f)
		}
	}
	return out
}

// occurrences numbers the findings of each rule for each field. One field can have
// both errors and notes of matches-nothing. The notes come last, because users store
// the fingerprints of the errors, which a note must not change.
func occurrences(all []lint.Finding) []int {
	numbers := make([]int, len(all))
	seen := map[string]int{}
	for _, isLastPass := range []bool{false, true} {
		for i, f := range all {
			comesLast := f.RuleID == findingid.MatchesNothing && f.Severity == lint.Info
			if comesLast == isLastPass {
				place := placeFingerprint(&f)
				seen[place] += f.OmittedBefore + 1
				numbers[i] = seen[place]
			}
		}
	}
	return numbers
}

// isInScope reports whether f is about a file, or about the part of the cluster that -n
// selects. Other namespaces are still read, because they can affect that part.
func (s *lintCmdState) isInScope(cmd *cobra.Command, f *lint.Finding) bool {
	return f.Location.File != manifest.ClusterFile || !cmd.Flags().Changed("namespace") ||
		strings.Contains(f.Object, " "+s.namespace+"/")
}

// isFindingAboutSkippedPolicy reports whether the lint finding f is about
// policies that could not be evaluated and were therefore skipped.
func isFindingAboutSkippedPolicy(f lint.Finding) bool {
	return f.RuleID == lint.SkippedInputRuleID && f.Severity == lint.Error
}

// isNoteOnEnrollment reports whether f says that the pods of a policy may be outside the mesh.
func isNoteOnEnrollment(f *lint.Finding) bool {
	return f.RuleID == findingid.NotInMesh && f.Severity == lint.Info
}

// groupKey returns a string that is equal for findings that say the same.
func groupKey(f *lint.Finding) string {
	text := f.Message + f.Advice()
	if f.RuleID == lint.SkippedInputRuleID && f.Severity == lint.Info {
		text, _, _ = strings.Cut(f.Message, "; ") // the step differs only in its paths
	}
	if isNoteOnEnrollment(f) {
		text, _, _ = strings.Cut(f.Object, "/") // one label resolves those of a namespace
	}
	return f.RuleID + string(f.Severity) + text
}

func writeFindings(w io.Writer, findings []lint.Finding) {
	count := map[lint.Severity]int{}
	places := map[string][]string{}
	for _, f := range findings {
		count[f.Severity]++
		place := f.Location.String()
		if f.RuleID != lint.SkippedInputRuleID {
			place += " (" + f.Object + ")"
		}
		places[groupKey(&f)] = append(places[groupKey(&f)], place)
	}
	for _, f := range findings {
		all := places[groupKey(&f)]
		delete(places, groupKey(&f))
		if len(all) > 0 {
			fmt.Fprintln(w, f)
		}
		if len(all) > 1 {
			fmt.Fprintln(w, "    also at:", lint.EscapeControlChars(strings.Join(all[1:], ", ")))
		}
	}
	if count[lint.Warning] > 0 {
		fmt.Fprintf(w, "A warning can remain after you follow its hint. "+
			"To accept it, annotate the AuthorizationPolicy with %s: RULE, or pass --disable RULE.\n",
			lint.DisableAnnotation)
	}
	var parts []string
	for _, s := range []struct {
		severity  lint.Severity
		one, many string
	}{{lint.Error, "error", "errors"}, {lint.Warning, "warning", "warnings"}, {lint.Info, "note", "notes"}} {
		word := s.many
		if count[s.severity] == 1 {
			word = s.one
		}
		parts = append(parts, fmt.Sprintf("%d %s", count[s.severity], word))
	}
	fmt.Fprintln(w, strings.Join(parts, ", "))
}

func writeLintRules(w io.Writer, rules []lint.RuleDefinition) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, r := range rules {
		fmt.Fprintf(t, "%s\t%s\t%s\n", r.ID, r.Severity, r.Summary)
	}
	return t.Flush()
}
