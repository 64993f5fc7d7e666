package conformance

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
)

// maxListed is the number of rules, and of requests that differ, that the text
// lists. More would push the first ones off the screen.
const maxListed = 12

// WriteText writes what was verified, the differences, what was not checked and
// the verdict.
func (r *Report) WriteText(w io.Writer) error {
	var b strings.Builder
	r.writeCoverage(&b)
	var unchecked, notes []OmittedRequests
	for _, p := range r.Rules {
		if p.Status == RulesDiffer || p.Request != "" {
			fmt.Fprintf(&b, "\n%s: %s\n", portName(&p), describePort(&p))
		}
		if p.Status == RulesNotChecked {
			unchecked = append(unchecked, OmittedRequests{Service: portName(&p), Reason: p.Reason})
		} else if p.Status == RulesProved && p.OtherRules != nil {
			const reason = "its dry-run or AUDIT rules are not loaded as written, which changes no decision"
			unchecked = append(unchecked, OmittedRequests{Service: portName(&p), Reason: reason})
		}
		for _, note := range p.Notes {
			notes = append(notes, OmittedRequests{Service: portName(&p), Reason: note})
		}
	}
	r.writeDifferences(&b)
	r.writePolicies(&b, "Policies not enforced", PolicyNotEnforced)
	r.writePolicies(&b, "Policies not checked", PolicyNotChecked)
	r.writePolicies(&b, "Other policies", PolicyDryRun, PolicyElsewhere, PolicyAttached)
	writeByReason(&b, "Rules not checked", unchecked)
	writeByReason(&b, "Outside the proof", notes)
	notTried := r.reasonsFor(func(q *Result) bool { return q.Outcome == OutcomeNotTried })
	writeByReason(&b, "Not sent", slices.Concat(r.OmittedRequests, notTried))
	writeByReason(&b, "Handled by a route or a rate limit, or sent to a Service without pods",
		r.reasonsFor(func(q *Result) bool { return q.isExplained }))
	writeByReason(&b, "Decision unknown",
		r.reasonsFor(func(q *Result) bool { return q.Outcome == OutcomeUnknown && !q.isExplained }))
	if r.ranMatrix() {
		fmt.Fprintf(&b, "\n%s\n", MatrixOmissions)
	}
	if slices.ContainsFunc(r.Results, func(r Result) bool { return r.Varied }) {
		fmt.Fprintln(&b, "\nThe results varied. The waypoint may still have been receiving its configuration, so run the test again.")
	}
	if r.countPorts(RulesProved) > 0 {
		fmt.Fprintf(&b, "\n%s\n", r.Scope)
	}
	fmt.Fprintf(&b, "\nRules by port: %d proved, %d different, %d not checked\n",
		r.countPorts(RulesProved), r.countPorts(RulesDiffer), r.countPorts(RulesNotChecked))
	if len(r.Results) > 0 {
		fmt.Fprintf(&b, "%s: %d decided as configured, %d decided differently, %d failed\n",
			plural.Count(len(r.Results), "request", "requests"),
			Count(r.Results, OutcomeAsExpected), Count(r.Results, OutcomeMismatch), Count(r.Results, OutcomeFailed))
	}
	if r.SendError != "" {
		fmt.Fprintf(&b, "Requests could not be sent: %s\n", r.SendError)
	} else if len(r.Results) == 0 {
		fmt.Fprintln(&b, "No requests were sent; permit some with --path, --probe or --send-all")
	}
	_, err := fmt.Fprintf(w, "%sResult: %s\n", strings.TrimLeft(b.String(), "\n"), r.describeVerdict())
	return err
}

// describeVerdict returns the verdict with its qualifications.
func (r *Report) describeVerdict() string {
	text := r.Verdict
	if r.Verdict != verdictFailed && r.showsNoEnforcement() {
		text += "; neither the rules nor an expected denial could be checked"
	} else if r.Verdict == verdictPartial && r.hasGaps() {
		text += "; not everything was checked"
	}
	if n := r.countPolicies(PolicyNotEnforced); n > 0 {
		text += "; " + plural.Count(n, "policy is", "policies are") + " not enforced"
	}
	if n := r.countPolicies(PolicyDryRun); n > 0 {
		text += "; " + plural.Count(n, "policy is", "policies are") + " in dry-run mode"
	}
	return text
}

// writePolicies writes a line for each policy that has one of the statuses, unless
// the table of rules says everything about it.
func (r *Report) writePolicies(w io.Writer, heading string, statuses ...PolicyStatus) {
	for _, p := range r.Policies {
		if p.Reason == "" || !slices.Contains(statuses, p.Status) {
			continue
		}
		if heading != "" {
			fmt.Fprintf(w, "\n%s:\n", heading)
			heading = ""
		}
		name := p.Name
		if p.Kind != kindPolicy {
			name = p.Kind + " " + name
		}
		fmt.Fprintf(w, "  %s: %s\n", name, describePolicy(&p))
	}
}

func describePolicy(p *PolicyResult) string {
	text := p.Reason
	if len(p.Warnings) > 0 {
		text += " (warning: " + p.Warnings[0] + ")"
	}
	if len(p.Commands) > 0 {
		text += "; check that with: " + strings.Join(p.Commands[:min(len(p.Commands), maxNames)], "; ")
	}
	return text
}

// writeCoverage writes a table of the features and one of the rules. A long list of
// rules has only the first few that were verified, the first few that were not, and
// those that differ.
func (r *Report) writeCoverage(b *strings.Builder) {
	remarks := map[string]string{}
	for _, p := range r.Policies {
		if p.Kind == kindPolicy && (p.Status == PolicyDryRun || p.Status == PolicyNotEnforced) {
			remarks[p.Name] = " (" + string(p.Status) + ")"
		}
	}
	t := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	writeLine := func(line, traffic string) {
		if len(r.Results) > 0 {
			line += "\t" + traffic
		}
		fmt.Fprintln(t, line)
	}
	var rules, unverified, foldedVerified, foldedUnverified int
	for i, row := range r.Coverage {
		heading, name := "FEATURE", row.Name
		isRule := row.Service != ""
		if isRule {
			heading = "SERVICE\tRULE"
			name = row.Service + "\t" + name + remarks[policyOfRule(row.Name)]
			rules++
		}
		if i == 0 || rules == 1 {
			writeLine("\n"+heading+"\tLOADED", "TRAFFIC\tALLOWED\tDENIED")
		}
		mayFold := isRule && !row.differs()
		if mayFold && !row.isVerified() {
			unverified++
		}
		switch {
		case mayFold && row.isVerified() && rules > maxListed:
			foldedVerified++
		case mayFold && !row.isVerified() && unverified > maxListed:
			foldedUnverified++
		default:
			writeLine(name+"\t"+string(cmp.Or(row.Rules, "-")), fmt.Sprintf("%s\t%d\t%d", row.Traffic, row.Allowed, row.Denied))
		}
	}
	_ = t.Flush() // a Builder cannot fail
	if foldedVerified > 0 {
		fmt.Fprintf(b, "and %d more that were proved or exercised (see -o json)\n", foldedVerified)
	}
	if foldedUnverified > 0 {
		fmt.Fprintf(b, "and %d more that were not checked (see -o json)\n", foldedUnverified)
	}
}

// writeDifferences writes the first request of each rule or feature that differed
// or failed, with the flag that reruns it.
func (r *Report) writeDifferences(w io.Writer) {
	listed := map[string]bool{}
	more := 0
	for _, q := range r.Results {
		if q.Outcome != OutcomeMismatch && q.Outcome != OutcomeFailed && !q.Varied {
			continue
		}
		key := fmt.Sprint(cmp.Or(q.Feature, q.Service+q.Policy), q.Outcome)
		if listed[key] || len(listed) == maxListed {
			more++
			continue
		}
		listed[key] = true
		rerun := "--only " + q.ID
		if q.Reused { // the requests before it may matter
			rerun = "--for " + q.Service
		}
		fmt.Fprintf(w, "\n%s: %s\n  expected: %s, because %s\n  got:      %s\n  rerun:    %s\n", q.Service,
			q.Description, decisionName(q.ExpectAllowed), q.ExpectedDecisionReason, q.Explanation, rerun)
	}
	if more > 0 {
		fmt.Fprintf(w, "\nand %d more (see -o json)\n", more)
	}
}

func portName(p *RuleResult) string {
	return strings.TrimSuffix(fmt.Sprint(p.Service, ":", p.Port), ":0")
}

func describePort(p *RuleResult) string {
	text := p.Reason
	if p.Request != "" {
		text += fmt.Sprintf("\n  request:  %s\n  expected: %s\n  loaded:   %s", p.Request, p.Expected, p.Loaded)
	}
	if p.Replicas != nil {
		text += "\n  replicas: " + strings.Join(p.Replicas, ", ")
	}
	if p.Hint != "" {
		text += "\n  next:     " + p.Hint
	}
	return text
}

// WriteTable writes the requests that p would send, followed by those that it
// omits.
func (p *TestRequestPlan) WriteTable(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "ID\tSERVICE\tREQUEST\tEXPECTED\tBECAUSE")
	for i := range p.Requests {
		r := &p.Requests[i]
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", r.ID, r.Service, r.Description, decisionName(r.ExpectAllowed),
			r.ExpectedDecisionReason)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	writeByReason(w, "Not sent", p.OmittedRequests)
	_, err := fmt.Fprintf(w, "\n%s would be sent\n", plural.Count(len(p.Requests), "request", "requests"))
	return err
}

// reasonsFor counts the selected results by Service and explanation.
func (r *Report) reasonsFor(isSelected func(*Result) bool) []OmittedRequests {
	var all TestRequestPlan
	for _, q := range r.Results {
		if isSelected(&q) {
			all.addOmittedRequests(q.Service, q.Explanation, 1)
		}
	}
	return all.OmittedRequests
}

func writeByReason(w io.Writer, heading string, list []OmittedRequests) {
	if len(list) > 0 {
		fmt.Fprintf(w, "\n%s:\n", heading)
	}
	var reasons []string
	services := map[string][]string{}
	counts := map[string]int{}
	for _, l := range list {
		if services[l.Reason] == nil {
			reasons = append(reasons, l.Reason)
		}
		services[l.Reason] = append(services[l.Reason], l.Service)
		counts[l.Reason] += l.Count
	}
	for _, reason := range reasons {
		names := abbreviate(slices.Compact(services[reason]))
		if counts[reason] == 0 {
			fmt.Fprintf(w, "  %s: %s\n", names, reason)
		} else {
			fmt.Fprintf(w, "  %s: %s, because %s\n", names, plural.Count(counts[reason], "request", "requests"), reason)
		}
	}
}

// maxNames is the number of names or commands that fit on a line.
const maxNames = 3

// abbreviate joins the first few names, and counts the others.
func abbreviate(names []string) string {
	if len(names) <= maxNames {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more (see -o json)", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
}

func decisionName(allowed bool) string {
	if allowed {
		return "allow"
	}
	return "deny"
}
