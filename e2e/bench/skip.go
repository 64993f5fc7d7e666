package bench

import "slices"

// LeftOut is the error of a row that cannot be measured, for a reason that is no failure. The report names it.
type SkipError struct {
	Row     string `json:"row"`
	Subject string `json:"subject"`
	Reason  string `json:"reason"`
}

func (e *SkipError) Error() string {
	return "row " + e.Row + " is left out for " + e.Subject + ": " + e.Reason
}

// LeaveOut notes a row that could not be measured, once for all rounds.
func (r *Report) RecordSkip(e *SkipError) {
	if !slices.ContainsFunc(r.Skipped, func(o *SkipError) bool { return *o == *e }) {
		r.Skipped = append(r.Skipped, e)
	}
}
