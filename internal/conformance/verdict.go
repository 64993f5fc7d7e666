package conformance

import (
	"net/http"
	"slices"
)

// A Report holds the results of all checks. Its JSON form is the command's output.
type Report struct {
	*TestRequestPlan
	Results  []Result       `json:"requests"`
	Rules    []RuleResult   `json:"rules"`
	Policies []PolicyResult `json:"policies"`
	Coverage []*Row         `json:"coverage"`
	Verdict  string         `json:"result"`
	Scope    string         `json:"proofScope"`
	// SendError says why some or all of the requests could not be sent.
	SendError string `json:"sendError,omitempty"`
}

// These are the values of [Report.Verdict].
const (
	verdictPassed     = "passed"
	verdictPartial    = "partial" // a policy is not enforced, or something was not checked
	verdictIncomplete = "incomplete"
	verdictFailed     = "failed"
)

// Findings holds the input of [NewReport].
type Findings struct {
	Plan     *TestRequestPlan
	Results  []Result       // of the requests in Plan
	Rules    []RuleResult   // from [CheckRules]
	Policies []PolicyResult // from [CheckPolicies]
	// SendsRequests is true if the user asked for requests, in which case some must
	// show a decision. SendErr says why they could not be sent.
	SendsRequests bool
	SendErr       error
}

// NewReport sums up f.
func NewReport(f Findings) *Report {
	r := &Report{
		TestRequestPlan: f.Plan,
		Results:         f.Results,
		Rules:           append([]RuleResult{}, f.Rules...), // JSON must not have null
		Policies:        f.Policies,
		Scope:           proofScope(f.Results),
	}
	if f.SendErr != nil {
		r.SendError = f.SendErr.Error()
	}
	explainUnknownDecisions(r.Results, r.Rules)
	r.Coverage = append([]*Row{}, r.rows()...)
	r.Verdict = r.verdict(f.SendsRequests)
	return r
}

func (r *Report) verdict(sendsRequests bool) string {
	hasDifference := Count(r.Results, OutcomeMismatch) > 0 || r.countPorts(RulesDiffer) > 0
	hasFailure := Count(r.Results, OutcomeFailed) > 0 || r.SendError != ""
	needsTraffic := sendsRequests || r.countPorts(RulesProved) == 0
	switch {
	case hasDifference:
		return verdictFailed
	case hasFailure, needsTraffic && !r.hasTrafficEvidence():
		return verdictIncomplete
	case r.showsNoEnforcement(), r.hasGaps(), r.countPolicies(PolicyNotEnforced) > 0:
		return verdictPartial
	}
	return verdictPassed
}

// hasTrafficEvidence reports whether the requests show that the waypoint works.
func (r *Report) hasTrafficEvidence() bool {
	if Count(r.Results, OutcomeAsExpected) > 0 {
		return true
	}
	// An allowed request may get a redirect or a 404. If no denial is expected,
	// such responses are all that a correct waypoint can show.
	for _, q := range r.Results {
		isPlausible := q.ExpectAllowed && q.HTTPStatus != 0 && q.HTTPStatus != http.StatusBadRequest
		if !isPlausible {
			return false
		}
	}
	return len(r.Results) > 0
}

// showsNoEnforcement reports whether a waypoint that enforces nothing would have
// got the same results.
func (r *Report) showsNoEnforcement() bool { return !r.hasMeaningfulProof() && !r.hasConfirmedDenial() }

// hasMeaningfulProof reports whether some rule was proved, or else every port. A
// proof for a port without rules does not make up for the others.
func (r *Report) hasMeaningfulProof() bool {
	proved := 0
	for _, p := range r.Rules {
		if p.Status != RulesProved {
			continue
		}
		if len(p.Rules) > 0 {
			return true
		}
		proved++
	}
	return proved > 0 && proved == len(r.Rules)
}

func (r *Report) hasConfirmedDenial() bool {
	return slices.ContainsFunc(r.Results, func(q Result) bool { return q.isConfirmedDenial() })
}

// hasGaps reports whether a port, a policy, a request, a rule or a feature was not
// checked.
func (r *Report) hasGaps() bool {
	lacksProof := r.countPorts(RulesNotChecked) > 0 || r.countPolicies(PolicyNotChecked) > 0
	lacksResponse := slices.ContainsFunc(r.Results, func(q Result) bool { return !q.isSatisfactory() })
	return lacksProof || lacksResponse || slices.ContainsFunc(r.Coverage, r.isUnchecked)
}

// isUnchecked reports whether row lacks a check.
func (r *Report) isUnchecked(row *Row) bool {
	isFeature := row.Service == ""
	switch {
	case row.differs():
		return false
	case isFeature && r.ranMatrix(): // it tests the proxy, so a proof is not enough
		return row.Traffic != exercised && row.Traffic != unavailable
	}
	return !row.isVerified()
}

func (r *Report) ranMatrix() bool {
	return slices.ContainsFunc(r.Results, func(q Result) bool { return q.Feature != "" })
}

// ExitCode returns the command's exit code: 1 if the waypoint differs from its
// policies, 2 if the check is incomplete, and otherwise 0. If strict is true, a
// partial result also gives 2.
func (r *Report) ExitCode(strict bool) int {
	switch {
	case r.Verdict == verdictFailed:
		return 1
	case r.Verdict == verdictIncomplete, strict && r.Verdict == verdictPartial:
		return 2
	}
	return 0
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

func (r *Report) countPolicies(status PolicyStatus) (n int) {
	for _, p := range r.Policies {
		if p.Status == status {
			n++
		}
	}
	return n
}

// countPorts counts each port once, with its worst status on any replica.
func (r *Report) countPorts(status RuleStatus) (n int) {
	ports := map[string]RuleStatus{}
	for _, p := range r.Rules {
		ports[portName(&p)] = worse(ports[portName(&p)], p.Status)
	}
	for _, s := range ports {
		if s == status {
			n++
		}
	}
	return n
}
