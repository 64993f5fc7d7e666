package authzcmd

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// This file has the sentences that the output formats of "waypoint authz diff" share.

// proofScope describes the scope of [policydiff.Proved].
const proofScope = "the policies' decisions for requests to the same name and port"

// describeMethod says how certain the result is. A proof gets the given scope, and the
// assumption that it rests on.
func (p *diffPrinter) describeMethod(scope string) string {
	if p.Method != policydiff.Proved {
		return p.Method
	}
	if len(p.disregarded) > 0 {
		return p.Method + scope + ", assuming that the disregarded objects have no effect"
	}
	return p.Method + scope
}

// describeEdits returns a line for each removed or renamed destination whose decisions
// change, and for each edited policy. It formats names with quote.
func (p *diffPrinter) describeEdits(quote func(string) string) (lines []string) {
	var edits []policydiff.PolicyEdit
	hasEffect := map[policydiff.PolicyEdit]bool{}
	attached := map[policydiff.PolicyEdit][]string{}
	for _, d := range p.Differences {
		for _, destination := range d.Destinations {
			if d.Removed {
				// Without its kind, the name from --for could be taken for that of a policy.
				lines = appendUnique(lines, []string{quote(manifest.ObjectName(destination.Object)) + " was removed"})
			}
			if old := p.OldNames[destination.Name]; old != "" && len(d.Changes) > 0 {
				lines = appendUnique(lines, []string{quote(destination.Name) + " was compared with " + quote(old) + ", which it seems to replace"})
			}
		}
		for _, e := range d.PolicyEdits {
			key := e
			key.AffectsDecisions = false // One line covers all destinations.
			if _, known := hasEffect[key]; !known {
				edits = append(edits, key)
			}
			hasEffect[key] = hasEffect[key] || e.AffectsDecisions
			if e.AttachmentOnly {
				attached[key] = append(attached[key], destinationNames(d)...)
			}
		}
	}
	for _, e := range edits {
		line := quote(e.Namespace+"/"+e.Name) + " " + describePolicyEdit(e, attached[e], quote)
		if !hasEffect[e] {
			line += ", but the search found no request whose decision changes as a result"
		}
		lines = append(lines, line)
	}
	return lines
}

// describePolicyEdit completes a sentence whose subject is the policy of e.
func describePolicyEdit(e policydiff.PolicyEdit, destinations []string, quote func(string) string) string {
	if !e.AttachmentOnly {
		return "was " + e.ChangeType
	}
	slices.Sort(destinations)
	names := quote(destinations[0])
	if more := len(slices.Compact(destinations)) - 1; more > 0 {
		names += fmt.Sprintf(" and %d more", more)
	}
	if e.ChangeType == policydiff.Added {
		return "starts to apply to " + names
	}
	return "stops applying to " + names
}

// assumptions returns what the comparison takes for granted about the input.
func (p *diffPrinter) assumptions() []string {
	all := slices.Clone(p.input.assumptions)
	if len(p.disregarded) > 0 {
		all = append(all, "disregarded, and assumed to have no effect: "+strings.Join(p.disregarded, ", "))
	}
	return append(all, p.Assumptions...)
}

// describeUncompared returns a line for each part of the input whose effect the
// differences do not show.
func (p *diffPrinter) describeUncompared() []string {
	lines := append([]string{}, p.assumptions()...) // JSON has a list even if it is empty
	for _, e := range p.Edits {
		// An error may list its choices on indented lines.
		line := strings.ReplaceAll(e.Message, "\n  ", " ")
		if e.OtherFiles != nil {
			line += "; these changed too: " + p.listNames(e.OtherFiles)
		}
		if e.Accepted {
			line = "disregarded, and assumed to change no decision (" + e.ID + "): " + line
		} else if e.ID != "" {
			line += "; to accept this edit after a review, pass --disregard " + e.ID
		}
		lines = append(lines, line)
	}
	lines = append(lines, p.Notes...)
	lines = append(lines, p.Files.Notes...)
	if len(p.Settings) > 0 {
		lines = append(lines, "these settings changed, and may have effects that were not compared: "+p.listNames(p.Settings))
	}
	if unrelated := p.Files.Unrelated; len(unrelated) > 0 {
		files := plural.Count(len(unrelated), "file", "files") + " (use -v to list them)"
		if p.flags.verbose || p.flags.outputFormat == "json" {
			files = strings.Join(unrelated, ", ")
		}
		lines = append(lines, "changed but not evaluated, and assumed not to affect the mesh: "+files)
	}
	for i := range lines {
		lines[i] = lint.EscapeControlChars(lines[i])
	}
	return lines
}

// describeSearch returns a message for each way in which the result could be more exact.
func (p *diffPrinter) describeSearch() (notes []string) {
	for _, reason := range p.WhySampled {
		notes = append(notes, lint.EscapeControlChars("the result is sampled and can miss changes, because "+reason))
	}
	if slices.ContainsFunc(p.Differences, func(d *policydiff.Difference) bool { return d.Capped }) {
		notes = append(notes, "the list is capped: it has every edited value that changes a decision, but not every rule that the value overlaps")
	}
	if p.MissingFacts.PodMode {
		notes = append(notes, "to settle DEPENDS, say how the pods are enrolled: --pods ambient or --pods sidecar")
	}
	if waypoints := p.MissingFacts.Waypoints; waypoints != nil {
		notes = append(notes, lint.EscapeControlChars(fmt.Sprintf(
			"to settle DEPENDS, say which waypoint the targets use: --waypoint %s; if they use different ones, select a target with --for",
			strings.Join(waypoints, " or --waypoint "))))
	}
	return notes
}

// describeBroadRule describes the requests that rule matches. The text follows the new
// outcome, after, in the report.
func describeBroadRule(rule policydiff.BroadRule, after policydiff.AuthzOutcome) string {
	name := nameRule(rule.Rule, after)
	if rule.InPart {
		name = "part of " + name
	}
	var phrases []string
	for _, attribute := range rule.Matches {
		phrases = append(phrases, attribute.String())
	}
	return name + " matches " + strings.Join(phrases, ", ")
}

// describeRuleList returns an introduction, such as "this rule lists methods", and the
// abbreviated values of list. The text follows the new outcome, after, in the report.
func describeRuleList(list policydiff.RuleList, after policydiff.AuthzOutcome) (introduction, values string) {
	all := list.Values
	if list.Field == "methods" && len(all) > maxListedItems {
		// The methods that only read matter least to a reviewer, so they are cut first.
		var writing, reading []string
		for _, method := range all {
			if slices.Contains([]string{"GET", "HEAD", "OPTIONS", "TRACE"}, method) {
				reading = append(reading, method)
			} else {
				writing = append(writing, method)
			}
		}
		all = slices.Concat(writing, reading)
	}
	return nameRule(list.Rule, after) + " lists " + list.Field, abbreviate(all)
}

// nameRule returns the name of rule for a text that follows the outcome after.
func nameRule(rule authz.Source, after policydiff.AuthzOutcome) string {
	if rule == after.DecidingRule {
		return "this rule"
	}
	return reasontext.RuleName("", rule)
}

// listNames joins as many of names as suit one line, or all of them with -v.
func (p *diffPrinter) listNames(names []string) string {
	if limit := 4 * maxListedItems; len(names) > limit && !p.flags.verbose {
		names = append(names[:limit:limit], fmt.Sprintf("and %d more (use -v to list them)", len(names)-limit))
	}
	return strings.Join(names, ", ")
}

// abbreviate joins the first few of names, and counts the rest.
func abbreviate(names []string) string {
	if more := len(names) - maxListedItems; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxListedItems], ", "), more)
	}
	return strings.Join(names, ", ")
}
