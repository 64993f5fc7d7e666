package policydiff

import (
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A recorder evaluates requests on both sides, and adds their changes to a report.
type recorder struct {
	*comparison
	report    *Report
	constants []string // of the policies

	tried        map[string]loosening    // the results of try, by request
	index        map[[2]AuthzOutcome]int // see [Report.addChange]
	named        map[string]bool         // the values that the changes already list
	onlyPolicies *evaluator              // was with the new policies; made on demand
}

func newRecorder(c *comparison, report *Report, constants []string) *recorder {
	return &recorder{
		comparison: c,
		report:     report,
		constants:  constants,
		tried:      map[string]loosening{},
		index:      map[[2]AuthzOutcome]int{},
		named:      map[string]bool{},
	}
}

// A loosening says for each revision whether a request has a change in which that
// revision is not the stricter one. Both are true for a change of the provider.
type loosening struct{ inOld, inNew bool }

// in returns the field for oldSide or newSide.
func (l loosening) in(side int) bool {
	if side == oldSide {
		return l.inOld
	}
	return l.inNew
}

// try evaluates q on both sides, and records what changes.
func (r *recorder) try(q *query.Query) loosening {
	key := q.String()
	result, known := r.tried[key]
	if known {
		return result
	}
	add := func(before, after AuthzOutcome, isBypass bool) {
		r.report.addChange(r.index, [2]AuthzOutcome{before, after}, isBypass, q)
		gain := after.permissiveness() - before.permissiveness()
		result.inOld = result.inOld || gain <= 0
		result.inNew = result.inNew || gain >= 0
	}
	before := r.was.authorizeRequest(q)
	after := r.is.authorizeRequest(q)
	for _, former := range r.was.formerOutcomes(*q, [2]AuthzOutcome{before, after}, r.options.AccountChanges) {
		add(former, after, false)
	}
	isSame := before.equivalent(after)
	isBypass := false
	if isSame && r.bypasses {
		after.DecidedBy = describeNewBypass(q, r.was, r.is)
		isBypass = after.DecidedBy != ""
	}
	if !isSame || isBypass {
		add(before, after, isBypass)
		if r.options.NameValues {
			r.nameSettings([2]AuthzOutcome{before, after}, q)
		}
	}
	r.tried[key] = result
	return result
}
