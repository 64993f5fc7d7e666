package conformance

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"io"
	"strings"
)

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

		strict bool // what was not checked is an error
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

func (s *junitSuite) add(c junitCase, outcome Outcome, message string) {
	switch {
	case outcome == OutcomeAsExpected:
	case outcome == OutcomeMismatch:
		c.Failure = &junitMessage{message}
		s.Failures++
	case outcome == OutcomeFailed, s.strict:
		c.Error = &junitMessage{message}
		s.Errors++
	default:
		c.Skipped = &junitMessage{message}
		s.Skipped++
	}
	s.Cases = append(s.Cases, c)
	s.Tests++
}

// WriteJUnit writes a JUnit test case for each request, port, policy, and rule or
// feature. There is a failure or an error unless [Report.ExitCode] is 0 for strict.
func (r *Report) WriteJUnit(w io.Writer, strict bool) error {
	s := junitSuite{Name: "waypoint " + r.WaypointGatewayName, strict: strict}
	for _, q := range r.Results {
		expected := decisionName(q.ExpectAllowed)
		c := junitCase{Class: q.Service + " " + q.Policy, Name: fmt.Sprintf("%s: %s [%s]", expected, q.Description, q.ID)}
		if q.Varied || q.isExplained {
			c.Output = q.Explanation
		}
		outcome := q.Outcome
		if q.isExplained {
			outcome = OutcomeAsExpected
		}
		s.add(c, outcome, fmt.Sprintf("expected %s, because %s; %s", expected, q.ExpectedDecisionReason, q.Explanation))
	}
	outcomes := map[RuleStatus]Outcome{RulesProved: OutcomeAsExpected, RulesDiffer: OutcomeMismatch}
	for _, p := range r.Rules {
		c := junitCase{Class: portName(&p), Name: "loaded rules", Output: strings.Join(p.Notes, "\n")}
		s.add(c, outcomes[p.Status], describePort(&p))
	}
	if r.SendError != "" {
		s.add(junitCase{Class: r.WaypointGatewayName, Name: "sending requests"}, OutcomeFailed, r.SendError)
	}
	for _, p := range r.Policies {
		outcome := OutcomeAsExpected
		if p.Status == PolicyNotEnforced && strict {
			outcome = OutcomeMismatch
		} else if p.Status == PolicyNotEnforced || p.Status == PolicyNotChecked {
			outcome = OutcomeNotTried
		}
		text := strings.TrimSuffix(string(p.Status)+": "+describePolicy(&p), ": ")
		s.add(junitCase{Class: p.Kind + " " + p.Name, Name: "enforcement", Output: text}, outcome, text)
	}
	for _, row := range r.Coverage {
		outcome := OutcomeAsExpected
		if row.differs() {
			outcome = OutcomeMismatch
		} else if r.isUnchecked(row) {
			outcome = OutcomeNotTried
		}
		text := fmt.Sprintf("loaded rules: %s; traffic: %s", cmp.Or(row.Rules, "-"), row.Traffic)
		s.add(junitCase{Class: cmp.Or(row.Service, "matrix"), Name: row.Name, Output: text}, outcome, text)
	}
	// No single case is at fault if the checks as a whole show too little.
	if r.ExitCode(strict) != 0 && s.Failures+s.Errors == 0 {
		s.add(junitCase{Class: r.WaypointGatewayName, Name: "result"}, OutcomeFailed, r.describeVerdict())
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
