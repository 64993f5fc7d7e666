package authzcmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/notation"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

func checkCommand() *cobra.Command {
	ch := checker{isBrief: true}
	c := &cobra.Command{
		Use:   "check -f <files> [--source …] [--method …] [--path …]",
		Short: "Check whether policies allow a request",
		Long: `Check whether a request is allowed, and print the policy that decides. The
request is evaluated at every proxy on its path: the waypoint, and the ztunnel,
sidecar or gateway.

If a CUSTOM policy matches, ALLOW means only that the other policies allow the
request; the extension provider can still deny it. The default request is GET /.
If a host, a client address or a patch release of Istio that you do not specify
decides, the result is DEPENDS. Other attributes are treated as missing. A note
lists those that the policies use, except for headers and filter metadata.

Exit codes: 0 if the request is allowed, 1 if it is denied, 2 on an error or if
the input is not enough to decide.`,
		Example: `  # Check whether web can POST an order
  waypoint authz check -f policies/ --source cluster.local/ns/shop/sa/web --method POST --path /orders

  # Check a workload against the live cluster
  waypoint authz check --cluster --source deploy/web --for Service/shop/cart

  # Select a Service and port, and send a repeated header
  waypoint authz check -f policies/ --for Service/shop/cart --port 8080 --header 'x-team: a' --header 'x-team: b'

  # Check a request with JWT claims
  waypoint authz check -f policies/ --path /me --jwt '{"iss": "https://issuer.example", "sub": "ann", "groups": ["admin"]}'

  # Check against the configuration of a running waypoint
  istioctl proxy-config listener deploy/waypoint -n shop -o json | waypoint authz check -f - --for Service/shop/cart --port 80 --path /`,
		Args: cobra.ArbitraryArgs,
		RunE: ch.input.withWarningsLast(func(cmd *cobra.Command, args []string) error {
			ch.input.addFileArgs(args)
			versions, err := ch.input.loadOverlays(cmd)
			if err == nil {
				err = ch.input.checkExcludes()
			}
			if err != nil {
				return err
			}
			if target := parseTargetFlag(ch.proxy.TargetName, ch.input.namespace); target != nil {
				all := versions
				versions = preferVariants(versions, func(s *manifest.Set) bool {
					return slices.Contains(s.Targets(), target[0])
				})
				// A policy can name a Service that its overlay has renamed.
				versions = preferVariants(versions, func(s *manifest.Set) bool { return s.Service(target[0]) != nil })
				defer noteUncheckedVariants(cmd, all, versions)
			}
			if len(versions) > 1 {
				return ch.checkEachOverlay(cmd, versions)
			}
			ch.manifests = versions[0].Set
			r, all, err := ch.evaluate(cmd)
			if err != nil {
				return err
			}
			r.noteUnappliedPolicies(all)
			return r.printAndExit(cmd, ch.outputFormat, writeCheckResult)
		}),
	}
	ch.register(c)
	return c
}

// noteUnappliedPolicies adds the notes about the policies that do not apply on the paths in all.
func (r *checkResult) noteUnappliedPolicies(all []proxyChainResult) {
	if !r.dependsOnRelease {
		r.Notes = append(r.Notes, unappliedPolicyNotes(all)...)
	}
}

// noteUncheckedVariants names the variants that lack the target. One of them may
// still deploy a policy for it.
func noteUncheckedVariants(cmd *cobra.Command, all, checked []manifest.OverlayManifests) {
	for _, v := range all {
		if !slices.Contains(checked, v) {
			fmt.Fprintf(cmd.ErrOrStderr(), "note: the variant %s was not checked, because it does not define the target\n",
				lint.EscapeControlChars(v.OverlayPath))
		}
	}
}

// checkEachOverlay runs "authz check" once for each kustomize overlay or
// environment directory in versions. If all of them give the same result, it
// prints that result once. Otherwise it prints each one's result. If their exit
// codes would differ, the command exits with exitError.
func (ch *checker) checkEachOverlay(cmd *cobra.Command, versions []manifest.OverlayManifests) error {
	results, errs := make([]*checkResult, len(versions)), make([]error, len(versions))
	outcomes, decisions := map[string]bool{}, map[string]int{}
	for i, v := range versions {
		variantRun := *ch
		variantRun.manifests = v.Set
		r, all, err := variantRun.evaluate(cmd)
		errs[i] = err
		if err != nil {
			outcomes[err.Error()] = true
			continue
		}
		r.noteUnappliedPolicies(all)
		results[i] = r
		outcomes[r.Decision+" "+r.Reason+fmt.Sprint(r.DecidingPolicy)] = true
		decisions[r.Decision]++
	}
	// JSON has room for one result, so equal decisions are enough there.
	if len(outcomes) == 1 || (ch.outputFormat == "json" && errs[0] == nil &&
		decisions[results[0].Decision] == len(versions)) {
		if errs[0] != nil {
			return errs[0]
		}
		results[0].Notes = append(results[0].Notes,
			fmt.Sprintf("the input has %d overlays or environments, and the decision is the same for all of them", len(versions)))
		return results[0].printAndExit(cmd, ch.outputFormat, writeCheckResult)
	}
	if ch.outputFormat == "json" {
		return fmt.Errorf("the decision differs: %w", chooseVariantError(versions))
	}
	codes := map[int]bool{}
	for i, v := range versions {
		fmt.Fprintf(cmd.OutOrStdout(), "with %s:\n", v.OverlayPath)
		if errs[i] != nil {
			fmt.Fprintf(cmd.OutOrStdout(), "error: %v\n", errs[i])
			codes[exitError] = true
			continue
		}
		var exitErr exitStatus
		err := results[i].printAndExit(cmd, ch.outputFormat, writeCheckResult)
		switch {
		case errors.As(err, &exitErr):
			codes[exitErr.ExitCode()] = true
		case err != nil:
			return err
		default:
			codes[exitOK] = true
		}
	}
	if len(codes) > 1 {
		fmt.Fprintln(cmd.ErrOrStderr(), "note: the overlays or environments disagree; choose one with --variant")
	}
	if len(codes) > 1 || codes[exitError] {
		return exitStatus(exitError)
	}
	if codes[exitDenied] {
		return exitStatus(exitDenied)
	}
	return nil
}

// writeJSON writes v to the command's standard output as indented JSON.
func writeJSON(cmd *cobra.Command, v any) error { return encodeJSON(cmd.OutOrStdout(), v) }

func encodeJSON(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	e.SetIndent("", "  ")
	return e.Encode(v)
}

// printAndExit prints r in the given output format, and calls writeText if that
// format is text. It returns nil for ALLOW, and otherwise an error that carries
// the exit code.
func (r *checkResult) printAndExit(cmd *cobra.Command, output string, writeText func(io.Writer, *checkResult)) error {
	if output == "json" {
		if err := writeJSON(cmd, r); err != nil {
			return err
		}
	} else {
		writeText(cmd.OutOrStdout(), r)
		r.SkippedFiles.writeNotice(cmd.OutOrStdout(), "")
		for _, w := range r.Warnings {
			fmt.Fprintln(cmd.ErrOrStderr(), "warning:", w)
		}
		for _, n := range r.Notes {
			fmt.Fprintln(cmd.ErrOrStderr(), "note:", n)
		}
	}
	switch r.Decision {
	case "DENY":
		return exitStatus(exitDenied)
	case undeterminedDecisionLabel:
		return exitStatus(exitError)
	}
	return nil
}

// writeCheckResult writes the short text output of "waypoint authz check": the
// decision and its reason.
func writeCheckResult(w io.Writer, r *checkResult) {
	fmt.Fprintf(w, "%s: %s\n", r.Decision, r.Reason)
	printOtherActions(w, r)
	writeClosestRule(w, "  ", r.ClosestAllowRule)
	for _, u := range r.Unknowns {
		fmt.Fprintf(w, "  %s (%s): %s\n", lint.EscapeControlChars(u.Object),
			manifest.SourceLocation{File: u.File, Line: u.Line}, lint.EscapeControlChars(u.Reason))
	}
	if r.Decision == undeterminedDecisionLabel {
		writePossibleDecisions(w, r)
	}
}

// writePossibleDecisions prints each decision that is possible when the input
// is not enough to choose between ALLOW and DENY, with the condition under
// which it applies. If there are many, it prints one example of each decision.
func writePossibleDecisions(w io.Writer, r *checkResult) {
	const maxListed = 3 // one for each data plane mode
	shown := map[string]bool{}
	for i := range r.PossibleDecisions {
		p := &r.PossibleDecisions[i]
		outcome := fmt.Sprint(p.Decision, p.CustomPolicy != nil)
		if len(r.PossibleDecisions) > maxListed && shown[outcome] {
			continue
		}
		shown[outcome] = true
		fmt.Fprintf(w, "  if %s: %s: %s\n", p.AppliesWhen, p.Decision, p.Reason)
		writeCustomPolicy(w, "    ", p.Decision, p.CustomPolicy)
		writeClosestRule(w, "    ", p.NearestAllow)
	}
	if n := len(r.PossibleDecisions); n > maxListed {
		fmt.Fprintf(w, "  %s possible; -o json lists them\n", plural.Count(n-len(shown), "more case is", "more cases are"))
	}
}

func writeClosestRule(w io.Writer, indent string, n *ruleResult) {
	if n == nil {
		return
	}
	if n.unrelated {
		fmt.Fprintln(w, indent+reasontext.NoRelatedRule)
		return
	}
	fmt.Fprintf(w, "%sclosest rule: %s\n", indent, n.describeMismatch())
	for i := range n.tied {
		fmt.Fprintf(w, "%salso close: %s\n", indent, n.tied[i].describeMismatch())
	}
	if n.omittedTies > 0 {
		fmt.Fprintf(w, "%sother rules that are as close: %d\n", indent, n.omittedTies)
	}
}

// describeMismatch returns the name of the rule and its failed conditions.
func (r *ruleResult) describeMismatch() string {
	if len(r.Reasons) == 0 {
		return r.shortString()
	}
	var parts []string
	for i := range r.Reasons {
		if !r.Reasons[i].lacksToken {
			parts = append(parts, r.Reasons[i].String())
		} else if !slices.Contains(parts, reasontext.NoToken) {
			parts = append(parts, reasontext.NoToken)
		}
	}
	return r.shortString() + ": " + strings.Join(parts, "; ")
}

// writeCustomPolicy writes the part that the CUSTOM policy c, if any, has in decision.
func writeCustomPolicy(w io.Writer, indent, decision string, c *policyRef) {
	if c == nil {
		return
	}
	role := "is called first"
	if decision == "ALLOW" {
		role = "makes the final decision"
	}
	fmt.Fprintf(w, "%sextension provider %q %s: CUSTOM policy %s matches\n", indent, c.ExtensionProvider, role, c.shortString())
}

// printOtherActions writes the outcomes of the CUSTOM, AUDIT and dry-run
// policies in r.
func printOtherActions(w io.Writer, r *checkResult) {
	writeCustomPolicy(w, "  ", r.Decision, r.CustomPolicy)
	if r.AuditPolicy != nil {
		fmt.Fprintf(w, "  audited: %s matches\n", r.AuditPolicy)
	}
	for _, d := range []*dryRunResult{r.DryRunDenyResult, r.DryRunAllowResult} {
		switch {
		case d == nil, d.Decision == "ALLOW" && r.deniedByDryRun():
		case d.Policy != nil:
			fmt.Fprintf(w, "  dry run: would be %s by %s\n", d.Decision, d.Policy)
		case d.Decision == "DENY":
			fmt.Fprintln(w, "  dry run: would be DENY because no dry-run ALLOW policy matches")
		}
	}
}

// String returns a one-line explanation of why the condition does not match.
func (r *conditionResult) String() string {
	if r.Attribute == noRulesPlaceholder {
		return notation.NoRules
	}
	if r.AnyOf == nil {
		return notation.Condition(r.Attribute, r.ActualValue, r.ExpectedValue, false)
	}
	s := "one of ("
	for i, alternative := range r.AnyOf {
		if i > 0 {
			s += ") or ("
		}
		for j := range alternative {
			if j > 0 {
				s += ", "
			}
			s += alternative[j].String()
		}
	}
	return s + ")"
}
