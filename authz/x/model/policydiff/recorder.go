package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A recorder evaluates requests on both sides, and adds their changes to a report.
type recorder struct {
	*comparison
	report    *Report
	constants []string // of the policies

	tried        map[string]Pair[bool] // the results of try, by request
	index        map[outcomes]int      // into report.Changes
	named        map[namedValue]bool   // the values that the changes already list
	onlyPolicies *evaluator            // the old revision with the new policies; made on demand
}

type namedValue struct {
	change                   outcomes
	changeType, field, value string
}

func newRecorder(c *comparison, report *Report, constants []string) *recorder {
	return &recorder{
		comparison: c,
		report:     report,
		constants:  constants,
		tried:      map[string]Pair[bool]{},
		index:      map[outcomes]int{},
		named:      map[namedValue]bool{},
	}
}

// try evaluates q on both sides, and records what changes. It reports for each side
// whether there is a change in which that side is at least as permissive as the other.
func (r *recorder) try(q *query.Query) Pair[bool] {
	key := q.String()
	isPermissive, known := r.tried[key]
	if known {
		return isPermissive
	}
	add := func(pair outcomes, isBypass bool) {
		r.addChange(pair, isBypass, q)
		gain := pair.After.permissiveness() - pair.Before.permissiveness()
		isPermissive.Before = isPermissive.Before || gain <= 0
		isPermissive.After = isPermissive.After || gain >= 0
	}
	pair := r.outcomes(q)
	for _, former := range r.before.formerOutcomes(*q, pair, r.options.AccountChanges) {
		add(outcomes{former, pair.After}, false)
	}
	isSame := pair.Before.equivalent(pair.After)
	isBypass := false
	if isSame && r.bypasses {
		pair.After.DecidedBy = r.describeNewBypass(q)
		pair.After.reason = pair.After.DecidedBy
		isBypass = pair.After.DecidedBy != ""
	}
	if !isSame || isBypass {
		add(pair, isBypass)
		if r.options.NameValues {
			r.nameResourceValues(pair, q)
		}
	}
	r.tried[key] = isPermissive
	return isPermissive
}

// addChange adds q to the change that has the outcomes pair.
func (r *recorder) addChange(pair outcomes, bypass bool, q *query.Query) {
	if _, known := r.index[pair]; !known {
		r.index[pair] = len(r.report.Changes)
		r.report.Changes = append(r.report.Changes,
			DecisionChange{Before: pair.Before, After: pair.After, Bypass: bypass, ExampleRequest: *q})
	}
	c := &r.report.Changes[r.index[pair]]
	c.RequestCount++
	if len(c.sampleRequests) < maxSamplesPerChange {
		c.sampleRequests = append(c.sampleRequests, *q)
	}
	// The search yields simple requests first, so a later request replaces
	// the example only if it specifies fewer attributes.
	if scoreRequestComplexity(q) < scoreRequestComplexity(&c.ExampleRequest) {
		c.ExampleRequest = *q
	}
}

// scoreRequestComplexity measures how many attributes q specifies. A client
// without an identity counts as more complex than one with an identity, because
// it is less plausible.
func scoreRequestComplexity(q *query.Query) int {
	n := len(q.CheckCommandArgs())
	if q.ClientIdentity == "" {
		n += 3
	}
	return n
}

// maxSamplesPerChange is the maximum number of example requests that are kept
// for each changed decision (DecisionChange). The examples are evaluated again
// for each policy edit, to find which edits cause the change.
const maxSamplesPerChange = 50

// name adds the values of e to the change that q belongs to.
func (r *recorder) name(e EditedValues, pair outcomes, q *query.Query) {
	if _, known := r.index[pair]; !known {
		r.addChange(pair, false, q)
	}
	change := &r.report.Changes[r.index[pair]]
	i := slices.IndexFunc(change.Values, func(v EditedValues) bool {
		return v.ChangeType == e.ChangeType && v.Field == e.Field
	})
	if i < 0 {
		i = len(change.Values)
		change.Values = append(change.Values, EditedValues{ChangeType: e.ChangeType, Field: e.Field})
		change.sampleRequests = append(change.sampleRequests, *q)
	}
	for _, value := range e.Values {
		if key := (namedValue{pair, e.ChangeType, e.Field, value}); !r.named[key] {
			r.named[key] = true
			change.Values[i].Values = append(change.Values[i].Values, value)
		}
	}
}
