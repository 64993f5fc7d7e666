package conformance

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// A summaryRow counts the outcomes of the requests that test one policy rule
// for one Service.
type summaryRow struct {
	service, policy                           string
	total, asExpectedCount                    int
	mismatchCount, failedCount, notTriedCount int
}

func summarizeByPolicyRule(results []Result) []*summaryRow {
	var all []*summaryRow
	for i := range results {
		r := &results[i]
		at := slices.IndexFunc(all, func(o *summaryRow) bool { return o.service == r.Service && o.policy == r.Policy })
		if at < 0 {
			at = len(all)
			all = append(all, &summaryRow{service: r.Service, policy: r.Policy})
		}
		o := all[at]
		o.total++
		switch r.Outcome {
		case OutcomeAsExpected:
			o.asExpectedCount++
		case OutcomeMismatch:
			o.mismatchCount++
		case OutcomeFailed:
			o.failedCount++
		case OutcomeNotTried:
			o.notTriedCount++
		}
	}
	slices.SortStableFunc(all, func(a, b *summaryRow) int {
		return cmp.Or(strings.Compare(a.service, b.service), strings.Compare(a.policy, b.policy))
	})
	return all
}

// foldPassingRows sums up the rows without a mismatch or a failure if the table
// would take more than half of a screen.
func foldPassingRows(rows []*summaryRow) []*summaryRow {
	const maxRows = 12
	var kept []*summaryRow
	sum := &summaryRow{policy: "(see -o json)"}
	for _, r := range rows {
		if r.mismatchCount > 0 || r.failedCount > 0 {
			kept = append(kept, r)
			continue
		}
		sum.total += r.total
		sum.asExpectedCount += r.asExpectedCount
		sum.notTriedCount += r.notTriedCount
	}
	folded := len(rows) - len(kept)
	if len(rows) <= maxRows || folded < 2 {
		return rows
	}
	sum.service = fmt.Sprintf("%d rows without differences", folded)
	return append(kept, sum)
}

// Count returns the number of results whose outcome is o.
func Count(results []Result, o Outcome) (n int) {
	for i := range results {
		if results[i].Outcome == o {
			n++
		}
	}
	return n
}

// WriteText writes a table of the results by Service and policy rule. It then
// lists each request that differed or failed, with the flag that reruns it.
func WriteText(w io.Writer, p *TestRequestPlan, results []Result) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "SERVICE\tPOLICY\tREQUESTS\tAGREE\tDIFFER\tFAILED\tNOT TRIED")
	for _, r := range foldPassingRows(summarizeByPolicyRule(results)) {
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%d\t%d\t%d\n", r.service, cmp.Or(r.policy, "(none)"), r.total,
			r.asExpectedCount,
			r.mismatchCount, r.failedCount, r.notTriedCount)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for i := range results {
		if r := &results[i]; r.Outcome == OutcomeMismatch || r.Outcome == OutcomeFailed || r.Varied {
			fmt.Fprintf(w, "\n%s: %s\n  expected: %s, because %s\n  got:      %s\n  rerun:    --only %s\n", r.Service,
				r.Description, decisionName(r.ExpectAllowed), r.ExpectedDecisionReason, r.Explanation, r.ID)
		}
	}
	writeOmittedRequests(w, collectUntestedRequests(p, results))
	if slices.ContainsFunc(results, func(r Result) bool { return r.Varied }) {
		fmt.Fprintln(w, "\nThe results varied. The waypoint may still have been receiving its configuration, so run the test again.")
	}
	_, err := fmt.Fprintf(w, "\n%d requests: %d decided as configured, %d decided differently, %d failed\n",
		len(results), Count(results, OutcomeAsExpected),
		Count(results, OutcomeMismatch),
		Count(results, OutcomeFailed))
	return err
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
	writeOmittedRequests(w, p)
	_, err := fmt.Fprintf(w, "\n%d requests would be sent\n", len(p.Requests))
	return err
}

// collectUntestedRequests collects all requests that the conformance run did
// not test, for the final report. It returns them in the OmittedRequests field
// of a new Plan. They include the requests that p had already excluded, and
// those whose outcome in results is [OutcomeNotTried].
func collectUntestedRequests(p *TestRequestPlan, results []Result) *TestRequestPlan {
	all := &TestRequestPlan{OmittedRequests: slices.Clone(p.OmittedRequests)}
	for i := range results {
		if r := &results[i]; r.Outcome == OutcomeNotTried {
			all.addOmittedRequests(r.Service, r.Explanation, 1)
		}
	}
	return all
}

func writeOmittedRequests(w io.Writer, p *TestRequestPlan) {
	if len(p.OmittedRequests) > 0 {
		fmt.Fprintln(w, "\nNot sent:")
	}
	var reasons []string
	services := map[string][]string{}
	counts := map[string]int{}
	for _, l := range p.OmittedRequests {
		if services[l.Reason] == nil {
			reasons = append(reasons, l.Reason)
		}
		services[l.Reason] = append(services[l.Reason], l.Service)
		counts[l.Reason] += l.Count
	}
	for _, reason := range reasons {
		const maxNames = 3
		all := services[reason]
		names := strings.Join(all[:min(len(all), maxNames)], ", ")
		if len(all) > maxNames {
			names += fmt.Sprintf(" and %d more (see -o json)", len(all)-maxNames)
		}
		if counts[reason] == 0 {
			fmt.Fprintf(w, "  %s: %s\n", names, reason)
		} else {
			fmt.Fprintf(w, "  %s: %d requests, because %s\n", names, counts[reason], reason)
		}
	}
}

func decisionName(allowed bool) string {
	if allowed {
		return "allow"
	}
	return "deny"
}

// These types model the JUnit XML format that CI systems read.
type (
	junitSuite struct {
		XMLName  xml.Name    `xml:"testsuite"`
		Name     string      `xml:"name,attr"`
		Tests    int         `xml:"tests,attr"`
		Failures int         `xml:"failures,attr"`
		Errors   int         `xml:"errors,attr"`
		Skipped  int         `xml:"skipped,attr"`
		Cases    []junitCase `xml:"testcase"`
	}
	junitCase struct {
		Class   string        `xml:"classname,attr"`
		Name    string        `xml:"name,attr"`
		Failure *junitMessage `xml:"failure,omitempty"`
		Error   *junitMessage `xml:"error,omitempty"`
		Skipped *junitMessage `xml:"skipped,omitempty"`
		Output  string        `xml:"system-out,omitempty"`
	}
	junitMessage struct {
		Message string `xml:"message,attr"`
	}
)

// WriteJUnit writes the results as JUnit XML, with one test case per request.
func WriteJUnit(w io.Writer, p *TestRequestPlan, results []Result) error {
	s := junitSuite{
		Name:     "waypoint " + p.WaypointGatewayName,
		Tests:    len(results),
		Failures: Count(results, OutcomeMismatch),
		Errors:   Count(results, OutcomeFailed),
		Skipped:  Count(results, OutcomeNotTried),
	}
	for i := range results {
		r := &results[i]
		c := junitCase{
			Class: r.Service + " " + r.Policy,
			Name:  fmt.Sprintf("%s: %s [%s]", decisionName(r.ExpectAllowed), r.Description, r.ID),
		}
		msg := &junitMessage{
			fmt.Sprintf("expected %s, because %s; %s", decisionName(r.ExpectAllowed),
				r.ExpectedDecisionReason, r.Explanation),
		}
		switch r.Outcome {
		case OutcomeMismatch:
			c.Failure = msg
		case OutcomeFailed:
			c.Error = msg
		case OutcomeNotTried:
			c.Skipped = msg
		default:
			if r.Varied {
				c.Output = r.Explanation
			}
		}
		s.Cases = append(s.Cases, c)
	}
	if _, err := io.WriteString(w, xml.Header); err != nil {
		return err
	}
	e := xml.NewEncoder(w)
	e.Indent("", "  ")
	if err := e.Encode(s); err != nil {
		return err
	}
	_, err := io.WriteString(w, "\n")
	return err
}
