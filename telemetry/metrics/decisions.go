package metrics

import (
	"bufio"
	"cmp"
	"io"
	"slices"
	"sync"
	"time"
)

// Decisions count what authorization policy decides:
//
//	waypoint_authz_decisions_total{policy="shop/no-admin",action="DENY",result="denied",enforcement="enforced"}
//
// policy is the AuthorizationPolicy, all its rules together, or "none" where no policy matched, which denies where there are ALLOW
// policies; enforcement is "dry_run" for those that are only tried. One request counts once for each of the DENY and ALLOW filters
// that it comes to. A series is there, with 0, as soon as its policy is, so that an alert on its rate sees the first denial.
//
// There are at most MaxDecisions series. What is beyond has policy="other", and a metric counts how many it is. The series of a policy
// that is in no configuration any more stays for a while and goes then. All methods may be called from any goroutine.
type Decisions struct {
	now func() time.Time

	mu            sync.Mutex
	series        map[DecisionLabels]*decisionSeries
	overflowCount uint64
	lastSweep     time.Time
}

// DecisionLabels are the labels of one series.
type DecisionLabels struct {
	Policy, Action  string
	Allowed, DryRun bool
}

type decisionSeries struct {
	count       Counter
	refCount    int       // sets of policies that count here
	unusedSince time.Time // since when there is none
}

const (
	// MaxDecisions bounds the series: ten times what a large namespace has in policies.
	MaxDecisions = 2000
	// decisionsKept is how long a series outlives its policy: Prometheus looks back for 5 minutes.
	decisionRetention = 10 * time.Minute

	overflowPolicyLabel = "other"
)

// NewDecisions returns an empty registry. now is its clock.
func NewDecisions(now func() time.Time) *Decisions {
	return &Decisions{now: now, series: map[DecisionLabels]*decisionSeries{}}
}

// Use returns the counters of some series, one for each. The caller counts on them as long as it likes, and then calls release once.
func (d *Decisions) Use(labels []DecisionLabels) (counters []*Counter, release func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.series) >= MaxDecisions && d.now().Sub(d.lastSweep) >= time.Minute {
		d.sweep() // not each time: it looks at everything
	}
	used := make([]*decisionSeries, 0, len(labels))
	for _, l := range labels {
		s := d.series[l]
		if s == nil && len(d.series) >= MaxDecisions {
			d.overflowCount++
			l.Policy = overflowPolicyLabel
			s = d.series[l]
		}
		if s == nil {
			s = &decisionSeries{}
			d.series[l] = s
		}
		s.refCount++
		used, counters = append(used, s), append(counters, &s.count)
	}
	return counters, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		for _, s := range used {
			if s.refCount--; s.refCount == 0 {
				s.unusedSince = d.now()
			}
		}
	}
}

// sweep forgets the policies that have been gone for a while.
func (d *Decisions) sweep() {
	now := d.now()
	d.lastSweep = now
	for l, s := range d.series {
		if s.refCount == 0 && now.Sub(s.unusedSince) >= decisionRetention {
			delete(d.series, l)
		}
	}
}

// All calls yield with each series and its count, until it returns false. The order is that of the labels.
func (d *Decisions) All(yield func(DecisionLabels, uint64) bool) {
	d.mu.Lock()
	d.sweep()
	type entry struct {
		labels DecisionLabels
		count  uint64
	}
	all := make([]entry, 0, len(d.series))
	for l, s := range d.series {
		all = append(all, entry{l, s.count.Value()})
	}
	d.mu.Unlock()
	slices.SortFunc(all, func(a, b entry) int {
		return cmp.Or(cmp.Compare(a.labels.Policy, b.labels.Policy), cmp.Compare(a.labels.Action, b.labels.Action),
			cmp.Compare(a.labels.Enforcement(), b.labels.Enforcement()),
			cmp.Compare(a.labels.Result(), b.labels.Result()))
	})
	for _, o := range all {
		if !yield(o.labels, o.count) {
			return
		}
	}
}

// Result is the label of that name.
func (l *DecisionLabels) Result() string {
	if l.Allowed {
		return "allowed"
	}
	return "denied"
}

// Enforcement is the label of that name.
func (l *DecisionLabels) Enforcement() string {
	if l.DryRun {
		return "dry_run"
	}
	return "enforced"
}

// WritePrometheus writes the text format.
func (d *Decisions) WritePrometheus(w io.Writer) error {
	b := bufio.NewWriter(w)
	e := promWriter{w: b}
	e.writeStrings("# TYPE waypoint_authz_decisions_total counter\n")
	for l, n := range d.All {
		e.writeStrings("waypoint_authz_decisions_total{", renderLabels([]labelPair{
			{"policy", l.Policy}, {"action", l.Action}, {"result", l.Result()}, {"enforcement", l.Enforcement()}}),
			"} ")
		e.writeValueLine(n)
	}
	d.mu.Lock()
	overflow := d.overflowCount
	d.mu.Unlock()
	e.writeStrings("# TYPE waypoint_authz_policies_overflow_total counter\nwaypoint_authz_policies_overflow_total ")
	e.writeValueLine(overflow)
	return b.Flush()
}
