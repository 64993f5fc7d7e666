package policydiff

import (
	"errors"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// This file is stage 3, which runs the tasks.

// Compared is what comparing the destinations has found.
type Compared struct {
	// Differences omits those of secondary tasks that have nothing to add.
	Differences []*Difference
	// Searched is true if any destination needed the solver.
	Searched bool
	// WhySampled holds the reasons why comparisons ended without a proof.
	WhySampled   []string
	MissingFacts MissingFacts

	results []taskResult // of all tasks, in order
}

// A Difference holds the changes for one protocol of destinations that have the same
// proxies and policies.
type Difference struct {
	Destinations []Destination
	TCP          bool
	*Report
	// Removed is true if the destinations were deleted together with policies that decided
	// their requests. There are no changes then.
	Removed bool
}

// A taskResult is a task with its difference, which is nil if the task has an error.
type taskResult struct {
	*task
	difference *Difference
}

// HasChanges reports whether any decision changes.
func (c *Compared) HasChanges() bool {
	return slices.ContainsFunc(c.Differences, (*Difference).hasChanges)
}

func (d *Difference) hasChanges() bool { return len(d.Changes) > 0 || d.Removed }

// compareAll runs each task whose result is not known yet. A destination that cannot be
// compared does not stop the others, unless the input is invalid.
func (e *edit) compareAll(tasks []*task) (c Compared, err error) {
	known := map[taskKey]*Difference{}
	reported := reportedChanges{outcomes: map[outcomes]bool{}, values: map[namedValue]bool{}}
	for _, t := range tasks {
		d := known[t.taskKey]
		switch {
		case t.err != nil && (e.options.TargetName != "" || errors.As(t.err, new(manifest.Errors))):
			return c, fmt.Errorf("%s: %w", t.destination.Name, t.err)
		case t.err != nil:
			d = nil
		case d != nil:
			d.Destinations = append(d.Destinations, t.destination)
		default:
			if d, err = t.run(); err != nil {
				return c, fmt.Errorf("%s: %w", t.destination.Name, err)
			}
			known[t.taskKey] = d
			d.Changes = reported.add(t, d.Changes, t.secondary && !e.onlyAdditions)
			c.add(t, d)
		}
		c.results = append(c.results, taskResult{t, d})
	}
	return c, nil
}

func (t *task) run() (d *Difference, err error) {
	d = &Difference{Destinations: []Destination{t.destination}, TCP: t.traffic.TCP, Report: &Report{Method: Proved}}
	if t.unchanged {
		return d, nil
	}
	if d.Report, err = Compare(t.before, t.after, t.traffic.Options); err != nil {
		return nil, err
	}
	if t.firstService != "" {
		d.keepGainsOver(t.firstService)
	}
	if len(d.Changes) > 0 && t.removed {
		d.Removed = true
		d.Changes = nil
	}
	return d, nil
}

// add records d, which is the result of t.
func (c *Compared) add(t *task, d *Difference) {
	c.Searched = c.Searched || !t.unchanged
	if d.Method == Sampled && !slices.Contains(c.WhySampled, d.WhySampled) {
		c.WhySampled = append(c.WhySampled, d.WhySampled)
	}
	if c.MissingFacts.IsZero() {
		c.MissingFacts = findMissingFacts(d.Changes, t.before, t.after)
	}
	if !t.secondary || d.hasChanges() || d.Coverage.SearchLimitReached {
		c.Differences = append(c.Differences, d)
	}
}

// keepGainsOver reduces the comparison of a new Service with first, which still exists,
// to the requests that only the new one allows.
func (r *Report) keepGainsOver(first string) {
	r.PolicyEdits = nil
	r.Changes = slices.DeleteFunc(r.Changes, func(c DecisionChange) bool {
		return c.Bypass || c.ChangeInPermissiveness() <= 0
	})
	for i := range r.Changes {
		r.Changes[i].Before.qualify(", when these pods are called through " + first)
	}
}

// reportedChanges holds the outcomes and the edited values that earlier tasks have reported.
type reportedChanges struct {
	outcomes map[outcomes]bool
	values   map[namedValue]bool
}

// add records the changes of t and returns them, without the repeats if omitRepeats is true.
func (r *reportedChanges) add(t *task, changes []DecisionChange, omitRepeats bool) []DecisionChange {
	kept := changes[:0]
	for _, c := range changes {
		hasNewValue := r.addValues(c.Values)
		hasKnownOutcomes := r.outcomes[c.outcomes()] || (t.otherPods && r.outcomes[c.cause()])
		isRepeat := hasKnownOutcomes && !hasNewValue
		if !omitRepeats || !isRepeat {
			kept = append(kept, c)
		}
	}
	// The outcomes are recorded last, because changes of one task do not repeat each other.
	for i := range kept {
		r.outcomes[kept[i].outcomes()] = true
		r.outcomes[kept[i].cause()] = true
	}
	return kept
}

// addValues records the edited values, and reports whether any of them is new.
func (r *reportedChanges) addValues(edited []EditedValues) (hasNew bool) {
	for _, v := range edited {
		for _, value := range v.Values {
			key := namedValue{changeType: v.ChangeType, field: v.Field, value: value}
			hasNew = hasNew || !r.values[key]
			r.values[key] = true
		}
	}
	return hasNew
}

// cause returns the outcomes of c without the proxies that decide. It is equal for
// a change that occurs at several destinations for the same reason.
func (c *DecisionChange) cause() (cause outcomes) {
	for side, o := range c.outcomes().all() {
		if (o.DecidingRule.IsZero() && o.Decision == Allowed) || o.Decision == DependsOnProxyPath {
			o.reason = "" // it describes the destination, not a policy
		}
		o.DecidedBy = o.reason
		cause.set(side, o)
	}
	return cause
}
