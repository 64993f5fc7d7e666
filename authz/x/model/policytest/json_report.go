package policytest

import (
	"encoding/json"
	"io"
)

// WriteJSON writes the outcomes and the coverage as one JSON object.
func (r *Result) WriteJSON(w io.Writer) error {
	type jsonCase struct {
		Name      string   `json:"name"`
		File      string   `json:"file"`
		Line      int      `json:"line"`
		Target    string   `json:"target,omitempty"`
		Request   string   `json:"request"`
		Passed    bool     `json:"passed"`
		Expected  Decision `json:"expected"`
		Decision  Decision `json:"decision,omitempty"`
		DecidedBy string   `json:"decidedBy,omitempty"`
		Reasons   []string `json:"reasons,omitempty"`
		Warning   string   `json:"warning,omitempty"`
		Error     string   `json:"error,omitempty"`
	}
	cases := []jsonCase{}
	for _, o := range r.Outcomes {
		c := jsonCase{
			Name:      o.Case.Name,
			File:      o.Case.File,
			Line:      o.Case.Line,
			Target:    o.Case.TargetName,
			Request:   o.Case.Query.String(),
			Passed:    o.Passed,
			Expected:  o.Case.Expect.Decision,
			Decision:  o.ActualDecision,
			DecidedBy: o.DecidedBy,
			Reasons:   o.FailureReasons,
			Warning:   o.Warning,
		}
		if o.Err != nil {
			c.Error = o.Err.Error()
		}
		cases = append(cases, c)
	}
	report := map[string]any{
		"passed": len(cases) - r.FailedCount(), "failed": r.FailedCount(), "cases": cases, "coverage": r.Coverage,
	}
	if len(r.SkippedInput) > 0 {
		report["skippedInput"] = r.SkippedInput
	}
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	e.SetEscapeHTML(false)
	return e.Encode(report)
}
