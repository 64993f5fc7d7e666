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

// row is a policy's rule with what was asked about it.
type row struct {
	service, policy        string
	asked, agree           int
	differ, failed, untold int
}

func rows(results []Result) []*row {
	var all []*row
	for i := range results {
		r := &results[i]
		at := slices.IndexFunc(all, func(o *row) bool { return o.service == r.Service && o.policy == r.Policy })
		if at < 0 {
			at = len(all)
			all = append(all, &row{service: r.Service, policy: r.Policy})
		}
		o := all[at]
		o.asked++
		switch r.Outcome {
		case Agrees:
			o.agree++
		case Differs:
			o.differ++
		case NoVerdict:
			o.failed++
		case NotTried:
			o.untold++
		}
	}
	slices.SortStableFunc(all, func(a, b *row) int {
		return cmp.Or(strings.Compare(a.service, b.service), strings.Compare(a.policy, b.policy))
	})
	return all
}

// Count is how many results have an outcome.
func Count(results []Result, o Outcome) (n int) {
	for i := range results {
		if results[i].Outcome == o {
			n++
		}
	}
	return n
}

// Text writes the results as a table by policy and rule, and each difference with the flags that ask it again.
func Text(w io.Writer, p *Plan, results []Result) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "SERVICE\tPOLICY\tREQUESTS\tAGREE\tDIFFER\tFAILED\tNOT TRIED")
	for _, r := range rows(results) {
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%d\t%d\t%d\n", r.service, cmp.Or(r.policy, "(none)"), r.asked, r.agree, r.differ, r.failed, r.untold)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for i := range results {
		if r := &results[i]; r.Outcome == Differs || r.Outcome == NoVerdict {
			fmt.Fprintf(w, "\n%s: %s\n  expected: %s, because %s\n  got:      %s\n  rerun:    --only %s\n", r.Service, r.Text, verdict(r.Allowed), r.Why, r.Got, r.ID)
		}
	}
	writeLeftOut(w, untried(p, results))
	_, err := fmt.Fprintf(w, "\n%d requests: %d decided as configured, %d decided differently, %d failed\n",
		len(results), Count(results, Agrees), Count(results, Differs), Count(results, NoVerdict))
	return err
}

// Show writes a plan: what would be sent.
func (p *Plan) Show(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "ID\tSERVICE\tREQUEST\tEXPECTED\tBECAUSE")
	for i := range p.Requests {
		r := &p.Requests[i]
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", r.ID, r.Service, r.Text, verdict(r.Allowed), r.Why)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	writeLeftOut(w, p)
	_, err := fmt.Fprintf(w, "\n%d requests would be sent\n", len(p.Requests))
	return err
}

// untried is the plan with what turned out not to be possible.
func untried(p *Plan, results []Result) *Plan {
	all := &Plan{LeftOut: slices.Clone(p.LeftOut)}
	for i := range results {
		if r := &results[i]; r.Outcome == NotTried {
			all.leaveOut(r.Service, r.Got, 1)
		}
	}
	return all
}

func writeLeftOut(w io.Writer, p *Plan) {
	if len(p.LeftOut) > 0 {
		fmt.Fprintln(w, "\nNot sent:")
	}
	for _, l := range p.LeftOut {
		if l.Requests == 0 {
			fmt.Fprintf(w, "  %s: %s\n", l.Service, l.Why)
		} else {
			fmt.Fprintf(w, "  %s: %d requests, because %s\n", l.Service, l.Requests, l.Why)
		}
	}
}

func verdict(allowed bool) string {
	if allowed {
		return "allow"
	}
	return "deny"
}

// The JUnit format as CI systems read it.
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
	}
	junitMessage struct {
		Message string `xml:"message,attr"`
	}
)

// JUnit writes the results for a CI system: a test for each request.
func JUnit(w io.Writer, p *Plan, results []Result) error {
	s := junitSuite{
		Name: "waypoint " + p.Gateway, Tests: len(results),
		Failures: Count(results, Differs), Errors: Count(results, NoVerdict), Skipped: Count(results, NotTried),
	}
	for i := range results {
		r := &results[i]
		c := junitCase{Class: r.Service + " " + r.Policy, Name: fmt.Sprintf("%s: %s [%s]", verdict(r.Allowed), r.Text, r.ID)}
		said := &junitMessage{fmt.Sprintf("expected %s, because %s; %s", verdict(r.Allowed), r.Why, r.Got)}
		switch r.Outcome {
		case Differs:
			c.Failure = said
		case NoVerdict:
			c.Error = said
		case NotTried:
			c.Skipped = said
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
