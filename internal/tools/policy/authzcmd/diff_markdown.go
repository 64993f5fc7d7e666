package authzcmd

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// maxTableRows is the maximum number of changes in one Markdown table. GitHub
// and GitLab truncate long comments.
const maxTableRows = 50

// incompleteSentence starts a line in every incomplete Markdown report. Unlike other text,
// it is a stable interface: the CI jobs that users copy from review-policies-in-ci.md
// search for it, and would pass unreviewed edits if it changed.
const incompleteSentence = "**This comparison is incomplete.**"

// A decisionChangeRow is one row of a Markdown table: a decision change and the
// targets that it applies to.
type decisionChangeRow struct {
	*policydiff.Difference
	*policydiff.DecisionChange
}

// writeMarkdown writes the diff as a pull request comment. It lists the
// requests that gain access first, then those that lose access, and then the
// remaining changes and notes.
func (p *diffPrinter) writeMarkdown(w io.Writer) {
	var gains, losses, others []decisionChangeRow
	for _, d := range p.Differences {
		for i := range d.Changes {
			row := decisionChangeRow{d, &d.Changes[i]}
			opens := row.ChangeInPermissiveness()
			switch {
			case opens > 0:
				gains = append(gains, row)
			case opens < 0:
				losses = append(losses, row)
			default:
				others = append(others, row)
			}
		}
	}
	fmt.Fprintln(w, "## Authorization changes")
	switch {
	case p.stoppedAtLimit():
		fmt.Fprintln(w, "\n"+incompleteSentence+" The search stopped at its limit, so changes and values may be missing.")
	case len(p.OpenEdits()) > 0:
		fmt.Fprintln(w, "\n"+incompleteSentence+" Decisions may have changed through input that was not compared. It is listed below.")
	case len(p.Edits) > 0:
		fmt.Fprintln(w, "\n**Some edits were disregarded.** They are listed below, and are assumed to change no decision.")
	case !p.HasChanges():
		fmt.Fprintln(w, "\nNo decision changes were found.")
	case len(gains)+len(losses)+len(others) == 0:
		fmt.Fprintln(w, "\nTargets were removed, and no other decision changes were found.")
	}
	p.writeChangeTable(w, "Gains access", gains)
	p.writeChangeTable(w, "Loses access", losses)
	p.writeChangeTable(w, "Extension provider changes", others)
	edits := p.describeEdits(markdownCode)
	notCompared := slices.Concat(p.describeUncompared(), p.describeSearch())
	if len(edits)+len(notCompared) > 0 {
		fmt.Fprint(w, "\n### Policies\n\n")
	}
	for _, line := range edits {
		fmt.Fprintf(w, "* %s\n", line)
	}
	for _, line := range notCompared {
		fmt.Fprintf(w, "* %s\n", escapeMarkdown(line))
	}
	fmt.Fprintf(w, "\nDecisions were compared at every proxy on a request's path. The result is %s.\n",
		p.describeMethod(" for "+proofScope))
}

func (p *diffPrinter) writeChangeTable(w io.Writer, title string, rows []decisionChangeRow) {
	if len(rows) == 0 {
		return
	}
	fmt.Fprintf(w, "\n### %s\n\n| Client | Example request | Target | Decision | Decided by |\n|---|---|---|---|---|\n", title)
	for _, row := range rows[:min(len(rows), maxTableRows)] {
		row.write(w)
	}
	if more := len(rows) - maxTableRows; more > 0 {
		fmt.Fprintf(w, "\nand %d more\n", more)
		for _, row := range rows[maxTableRows:] {
			var all []string
			for _, rule := range row.BroadRules {
				all = append(all, escapeMarkdown(describeBroadRule(rule, policydiff.AuthzOutcome{})))
			}
			for _, list := range row.RuleLists {
				all = append(all, markdownRuleList(list, policydiff.AuthzOutcome{}))
			}
			for _, v := range row.Values {
				all = append(all, markdownValues(v))
			}
			if all != nil {
				fmt.Fprintf(w, "* %s: %s\n", markdownCode(row.Destinations[0].Name), strings.Join(all, "; "))
			}
		}
	}
	fmt.Fprint(w, "\n<details><summary>Commands to reproduce these requests</summary>\n\n")
	for _, row := range rows[:min(len(rows), maxTableRows)] {
		fmt.Fprintf(w, "    %s\n", strings.ReplaceAll(p.checkCommand(row.Difference, row.DecisionChange), "\n", " "))
	}
	fmt.Fprint(w, "\n</details>\n")
}

func (row decisionChangeRow) write(w io.Writer) {
	client := "a client without an identity"
	if row.Workloads != nil {
		client = markdownCode(abbreviate(row.Workloads))
	} else if identity := row.ExampleRequest.ClientIdentity; identity != "" {
		client = markdownCode(istioname.TrimScheme(identity))
	}
	request := markdownCode(row.ExampleRequest.StringWithoutClient())
	for _, v := range row.Values {
		request += "<br>" + markdownValues(v)
	}
	target := markdownCode(row.Destinations[0].Name)
	if more := len(row.Destinations) - 1; more > 0 {
		target += fmt.Sprintf(" and %d more", more)
	}
	decidedBy := escapeMarkdown(row.After.DecidedBy)
	for _, rule := range row.BroadRules {
		decidedBy += "<br>**" + escapeMarkdown(describeBroadRule(rule, row.After)) + "**"
	}
	for _, list := range row.RuleLists {
		decidedBy += "<br>" + markdownRuleList(list, row.After)
	}
	fmt.Fprintf(w, "| %s | %s | %s | %s → **%s** | %s |\n", client, request, target, row.Before.Decision, row.After.Decision, decidedBy)
}

func markdownRuleList(list policydiff.RuleList, after policydiff.AuthzOutcome) string {
	introduction, values := describeRuleList(list, after)
	return escapeMarkdown(introduction) + ": " + markdownCode(values)
}

func markdownValues(v policydiff.EditedValues) string {
	return v.ChangeType + " " + escapeMarkdown(v.Field) + ": " + markdownCode(strings.Join(v.Values, ", "))
}

// markdownCode formats text as a Markdown code span that is safe to use in a
// table cell.
func markdownCode(text string) string {
	text = strings.Map(func(r rune) rune {
		if r < ' ' {
			return ' '
		}
		return r
	}, text)
	fence := "`"
	for strings.Contains(text, fence) {
		fence += "`"
	}
	if fence != "`" {
		text = " " + text + " "
	}
	return fence + strings.ReplaceAll(text, "|", `\|`) + fence
}

// escapeMarkdown escapes text so that it is not rendered as markup, a link or a
// user mention.
func escapeMarkdown(text string) string {
	var b strings.Builder
	for _, c := range text {
		switch {
		case c < ' ':
			c = ' '
		case c == '@':
			// GitHub notifies the mentioned user even if a backslash precedes
			// the @.
			b.WriteString("&#64;")
			continue
		case strings.ContainsRune("\\`*_{}[]<>#|~!&", c):
			b.WriteByte('\\')
		}
		b.WriteRune(c)
	}
	return b.String()
}
