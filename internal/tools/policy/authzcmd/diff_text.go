package authzcmd

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// writeText writes the report for a terminal. The result comes first: the changes, or else
// the summary.
func (p *diffPrinter) writeText(w io.Writer) {
	changes := 0
	for _, d := range p.Differences {
		if len(d.Changes) > 0 {
			fmt.Fprintf(w, "%s, %s\n", strings.Join(destinationNames(d), " and "), protocolOf(d))
		}
		for i := range d.Changes {
			p.writeChange(w, d, &d.Changes[i])
		}
		changes += len(d.Changes)
	}
	lines := slices.Concat(p.describeEdits(lint.EscapeControlChars), p.describeUncompared(), p.describeSearch())
	if changes > 0 {
		lines = append(lines, fmt.Sprintf("%s found (%s)", plural.Count(changes, "decision change", "decision changes"), p.describeMethod("")))
	} else {
		lines = p.summarizeWithoutChanges(lines)
	}
	fmt.Fprintln(w, strings.Join(lines, "\n"))
}

func (p *diffPrinter) writeChange(w io.Writer, d *policydiff.Difference, c *policydiff.DecisionChange) {
	fmt.Fprintf(w, "  %s -> %s  %s (example)\n", c.Before.Decision, c.After.Decision, lint.EscapeControlChars(c.ExampleRequest.String()))
	fmt.Fprintf(w, "    before: %s\n    after:  %s\n", c.Before.DecidedBy, c.After.DecidedBy)
	for _, rule := range c.BroadRules {
		fmt.Fprintf(w, "    %s\n", lint.EscapeControlChars(describeBroadRule(rule, c.After)))
	}
	for _, list := range c.RuleLists {
		introduction, values := describeRuleList(list, c.After)
		fmt.Fprintf(w, "    %s\n", lint.EscapeControlChars(introduction+": "+values))
	}
	for _, v := range c.Values {
		fmt.Fprintf(w, "    %s\n", lint.EscapeControlChars(v.String()))
	}
	if c.Workloads != nil {
		fmt.Fprintf(w, "    clients: %s\n", abbreviate(c.Workloads))
	}
	fmt.Fprintf(w, "    %s\n", lint.EscapeControlChars(p.checkCommand(d, c)))
}

// summarizeWithoutChanges returns the summary of a report that lists no change, followed by notes.
func (p *diffPrinter) summarizeWithoutChanges(notes []string) []string {
	var summary string
	switch {
	case p.stoppedAtLimit():
		summary = "incomplete: decisions may have changed, because the search stopped at its limit"
	case len(p.OpenEdits()) > 0:
		summary = "incomplete: decisions may have changed, because some input could not be compared"
	case p.HasChanges():
		summary = "targets were removed, and no other decision changes were found (" + p.describeMethod("") + ")"
	case len(p.Edits) > 0:
		summary = "no decision changes found, assuming that the disregarded edits change none"
	case p.Searched:
		summary = "no decision changes found (" + p.describeMethod("") + ")"
		if p.Method == policydiff.Proved {
			notes = append(notes, "the proof covers "+proofScope)
		}
	case len(p.Files.Unrelated)+len(p.Files.Notes)+len(p.Settings)+len(p.Notes) > 0:
		summary = "no decision changes found in the input that was evaluated"
	case p.ChangedPolicies+len(p.assumptions()) > 0 && len(notes) > 0:
		summary = "no changes: all other policies are identical"
	default:
		summary = "no changes: the policies are identical"
	}
	return append([]string{summary}, notes...)
}
