package bench

import "slices"

// A SkipError reports that a benchmark scenario cannot be measured, for a
// reason that is not a failure. The report lists skipped scenarios.
type SkipError struct {
	Scenario  string `json:"row"`
	ProxyName string `json:"subject"`
	Reason    string `json:"reason"`
}

func (e *SkipError) Error() string {
	return "skipped " + e.Scenario + " with " + e.ProxyName + ": " + e.Reason
}

// RecordSkip adds e to the report's list of benchmark scenarios that could not
// be measured, unless an earlier round has already added an equal error.
func (r *Report) RecordSkip(e *SkipError) {
	if !slices.ContainsFunc(r.SkippedScenarios, func(o *SkipError) bool { return *o == *e }) {
		r.SkippedScenarios = append(r.SkippedScenarios, e)
	}
}
