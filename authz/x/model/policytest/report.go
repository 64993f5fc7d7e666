package policytest

import (
	"encoding/xml"
	"fmt"
	"io"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
)

// A LocatePolicyFieldFunc returns the position of a field of the policy with
// the given index, such as policies/cart.yaml:12.
type LocatePolicyFieldFunc func(policy int, field string) string

// WriteText writes each failed test case as a diff, followed by the parts of
// policy rules that no case exercises and a summary. The last line is "<n>
// passed, <n> failed". The function locateField supplies the file positions of
// policy fields, and may be nil.
func (r *Result) WriteText(w io.Writer, locateField LocatePolicyFieldFunc) error {
	var b strings.Builder
	for _, o := range r.Outcomes {
		if !o.Passed {
			o.writeText(&b)
		}
		if o.Warning != "" {
			fmt.Fprintf(&b, "WARN %s: %s\n    %s\n    %s\n\n", o.Case.Location(), o.Case.Name, &o.Case.Query, o.Warning)
		}
	}
	c := r.Coverage
	if len(c.UncoveredBranches) > 0 {
		b.WriteString("Not covered by any case:\n")
		for _, m := range c.UncoveredBranches {
			at := ""
			if locateField != nil {
				at = locateField(m.PolicyIndex, m.FieldPath) + ": "
			}
			fmt.Fprintf(&b, "  %s%s %s%s\n", at, m.PolicyName, m.LocationInPolicy, prependColonIfNonEmpty(m.UnreachableReason))
		}
	}
	const listed = 5
	for i, name := range c.ExcludedPolicies {
		if i == listed {
			fmt.Fprintf(&b, "Excluded from coverage: %s pods that no case targets\n",
				plural.Count(len(c.ExcludedPolicies)-listed, "more policy that selects", "more policies that select"))
			break
		}
		fmt.Fprintf(&b, "Excluded from coverage: %s selects pods that no case targets\n", name)
	}
	fmt.Fprintf(&b, "coverage: %d of %d rule alternatives (%.0f%%)\n", c.CoveredRuleBranches,
		c.TotalRuleBranches, c.Percent())
	fmt.Fprintf(&b, "%d passed, %d failed\n", len(r.Outcomes)-r.FailedCount(), r.FailedCount())
	_, err := io.WriteString(w, b.String())
	return err
}

// String formats the outcome as a diff between the expected and the actual
// decision.
func (o *CaseOutcome) String() string {
	var b strings.Builder
	o.writeText(&b)
	return strings.TrimSuffix(b.String(), "\n")
}

func (o *CaseOutcome) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "FAIL %s: %s\n", o.Case.Location(), o.Case.Name)
	fmt.Fprintf(b, "    %s\n", &o.Case.Query)
	for _, line := range o.diffLines() {
		fmt.Fprintf(b, "  %s\n", strings.ReplaceAll(line, "\n", "\n    "))
	}
	for _, reason := range o.FailureReasons {
		fmt.Fprintf(b, "    %s\n", reason)
	}
	b.WriteByte('\n')
}

// diffLines returns two lines: the expected decision prefixed with "-", and the
// actual one prefixed with "+".
func (o *CaseOutcome) diffLines() []string {
	if o.Err != nil {
		return []string{"- " + o.Case.Expect.String(), "+ error: " + o.Err.Error()}
	}
	got := string(o.ActualDecision) + " by " + o.DecidedBy
	if reason, ok := strings.CutPrefix(o.DecidedBy, "none: "); ok {
		got = string(o.ActualDecision) + ": " + reason
	}
	return []string{"- " + o.Case.Expect.String(), "+ " + got}
}

func prependColonIfNonEmpty(s string) string {
	if s == "" {
		return ""
	}
	return ": " + s
}

type junitSuites struct {
	XMLName xml.Name     `xml:"testsuites"`
	Suites  []junitSuite `xml:"testsuite"`
}

type junitSuite struct {
	Name     string      `xml:"name,attr"`
	Tests    int         `xml:"tests,attr"`
	Failures int         `xml:"failures,attr"`
	Errors   int         `xml:"errors,attr"`
	Cases    []junitCase `xml:"testcase"`
}

type junitCase struct {
	Class   string        `xml:"classname,attr"`
	Name    string        `xml:"name,attr"`
	File    string        `xml:"file,attr"`
	Line    int           `xml:"line,attr"`
	Failure *junitProblem `xml:"failure,omitempty"`
	Error   *junitProblem `xml:"error,omitempty"`
}

type junitProblem struct {
	Message string `xml:"message,attr"`
	Text    string `xml:",chardata"`
}

// WriteJUnit writes the outcomes as JUnit XML for CI systems, with one suite
// per file of cases.
func (r *Result) WriteJUnit(w io.Writer) error {
	var out junitSuites
	suites := map[string]int{}
	for _, o := range r.Outcomes {
		i, known := suites[o.Case.File]
		if !known {
			i = len(out.Suites)
			suites[o.Case.File] = i
			out.Suites = append(out.Suites, junitSuite{Name: o.Case.File})
		}
		s := &out.Suites[i]
		c := junitCase{Class: o.Case.TargetName, Name: o.Case.Name, File: o.Case.File, Line: o.Case.Line}
		if c.Class == "" {
			c.Class = o.Case.File
		}
		s.Tests++
		if !o.Passed {
			diff := o.diffLines()
			p := &junitProblem{
				Message: strings.TrimPrefix(diff[1], "+ ") + ", expected " + strings.TrimPrefix(diff[0], "- "),
				Text: strings.Join(append(append([]string{o.Case.Query.String()}, diff...), o.FailureReasons...),
					"\n"),
			}
			if o.Err != nil {
				s.Errors++
				c.Error = p
			} else {
				s.Failures++
				c.Failure = p
			}
		}
		s.Cases = append(s.Cases, c)
	}
	if len(r.SkippedInput) > 0 {
		suite := junitSuite{Name: "skipped input", Tests: len(r.SkippedInput), Errors: len(r.SkippedInput)}
		for _, skipped := range r.SkippedInput {
			suite.Cases = append(suite.Cases, junitCase{
				Class: suite.Name,
				Name:  skipped.File,
				File:  skipped.File,
				Line:  skipped.Line,
				Error: &junitProblem{Message: "the results depend on " + skipped.File + ", which " + skipped.Reason},
			})
		}
		out.Suites = append(out.Suites, suite)
	}
	if r.CoverageFailure != "" {
		c := junitCase{Class: "coverage", Name: "minimum coverage", Failure: &junitProblem{Message: r.CoverageFailure}}
		out.Suites = append(out.Suites, junitSuite{Name: c.Class, Tests: 1, Failures: 1, Cases: []junitCase{c}})
	}
	if _, err := io.WriteString(w, xml.Header); err != nil {
		return err
	}
	e := xml.NewEncoder(w)
	e.Indent("", "  ")
	if err := e.Encode(out); err != nil {
		return err
	}
	_, err := io.WriteString(w, "\n")
	return err
}
