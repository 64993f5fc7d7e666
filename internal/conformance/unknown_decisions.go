package conformance

import "net/http"

// This file decides which unknown decisions a correct waypoint can produce. Those
// leave no gap in a report.

// explainUnknownDecisions sets isExplained in the results whose decision is unknown
// for a reason other than the enforcement of policies.
func explainUnknownDecisions(results []Result, rules []RuleResult) {
	showsDenials := map[string]bool{}
	for i := range results {
		if r := &results[i]; r.isConfirmedDenial() {
			showsDenials[r.Service] = true
		}
	}
	type port struct {
		service string
		number  uint16
	}
	limitsRateFirst := map[port]bool{}
	for _, r := range rules {
		if r.limitsRateFirst {
			limitsRateFirst[port{r.Service, r.Port}] = true
		}
	}
	for i := range results {
		r := &results[i]
		isOfMatrix := r.Feature != "" // its Services have no routes or limits
		switch {
		case r.Outcome != OutcomeUnknown, isOfMatrix:
		case r.connReset:
			r.isExplained = r.lacksPods
		case r.ExpectAllowed:
			// The rules run before the route, which may respond with any status.
			r.isExplained = r.HTTPStatus != 0 && (showsDenials[r.Service] || !mayBeRejection(r.HTTPStatus))
		default:
			// Any other response may come from a route that the request must not reach.
			r.isExplained = r.isRateLimited && limitsRateFirst[port{r.Service, r.Query.Port}]
		}
	}
}

// mayBeRejection reports whether a proxy might use status to deny a request, or to
// fail closed.
func mayBeRejection(status int) bool {
	switch status {
	case http.StatusBadRequest, http.StatusUnauthorized, http.StatusForbidden, http.StatusInternalServerError:
		return true
	}
	return false
}

func (r *Result) isConfirmedDenial() bool { return r.Outcome == OutcomeAsExpected && !r.ExpectAllowed }

// isSatisfactory reports whether r is all that a correct waypoint can show.
func (r *Result) isSatisfactory() bool { return r.Outcome == OutcomeAsExpected || r.isExplained }
