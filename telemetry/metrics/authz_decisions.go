package metrics

import (
	"bufio"
	"cmp"
	"io"
	"slices"
	"sync"
	"time"
)

// Decisions counts authorization decisions by policy:
//
//	waypoint_authz_decisions_total{policy="shop/no-admin",action="DENY",result="denied",enforcement="enforced"}
//
// The policy label names the AuthorizationPolicy, covering all of its rules. It
// is "none" if no policy matched, which is a denial if ALLOW policies exist.
// The enforcement label is "dry_run" for policies in dry-run mode. A request is
// counted once by each DENY or ALLOW filter that it reaches. A series is
// exported with the value 0 as soon as its policy exists, so that an alert on
// its rate sees the first denial.
//
// The number of series is limited to [MaxDecisions]. Further policies are
// counted with policy="other", and waypoint_authz_policies_overflow_total
// counts how often that happens. A series is removed 10 minutes after its
// policy has left the configuration. All methods are safe for concurrent use.
type Decisions struct {
	now func() time.Time

	mu                  sync.Mutex
	seriesByLabels      map[DecisionLabels]*decisionSeries
	seriesOverflowCount uint64
	lastCleanupTime     time.Time
}

// DecisionLabels holds the labels of one waypoint_authz_decisions_total series.
type DecisionLabels struct {
	Policy, Action  string
	Allowed, DryRun bool
	// Rule is not a label: a series is the sum of its rules, which only
	// [Decisions.EachRule] tells apart.
	Rule RuleVersion
}

// A RuleVersion identifies a rule of a policy by its position and its content, so
// that a rule never inherits the count of the one that it replaces.
type RuleVersion struct {
	Index int
	Hash  uint64
}

type ruleCounter struct {
	Counter
	refCount int
}

type decisionSeries struct {
	countsByRule map[RuleVersion]*ruleCounter
	removedRules uint64    // the decisions of rules that are no longer in use
	refCount     int       // policy sets that use this series
	unusedSince  time.Time // when refCount last dropped to zero
}

const (
	// MaxDecisions limits the number of decision series. It is ten times the
	// number of policies in a large namespace.
	MaxDecisions = 2000
	// unusedDecisionSeriesTTL is how long a series is kept after its policy is
	// removed. It exceeds Prometheus's lookback period of 5 minutes.
	unusedDecisionSeriesTTL = 10 * time.Minute

	overflowPolicyLabel = "other"
)

// NewDecisions returns an empty set of authorization decision counters. now is
// the clock, usually [time.Now].
func NewDecisions(now func() time.Time) *Decisions {
	return &Decisions{now: now, seriesByLabels: map[DecisionLabels]*decisionSeries{}}
}

// Use returns the counters of authorization decisions for the given label sets,
// in the same order. It creates the Prometheus time series that do not exist
// yet.
//
// Call release exactly once when the counters are no longer needed. The time
// series are not removed before that call.
func (d *Decisions) Use(labels []DecisionLabels) (counters []*Counter, release func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.seriesByLabels) >= MaxDecisions && d.now().Sub(d.lastCleanupTime) >= time.Minute {
		// Sweep at most once per minute, because it scans every series.
		d.removeUnusedSeries()
	}
	type use struct {
		series *decisionSeries
		rule   RuleVersion
	}
	used := make([]use, 0, len(labels))
	for _, l := range labels {
		rule := l.Rule
		l.Rule = RuleVersion{}
		s := d.seriesByLabels[l]
		if s == nil && len(d.seriesByLabels) >= MaxDecisions {
			d.seriesOverflowCount++
			l.Policy = overflowPolicyLabel
			rule = RuleVersion{}
			s = d.seriesByLabels[l]
		}
		if s == nil {
			s = &decisionSeries{countsByRule: map[RuleVersion]*ruleCounter{}}
			d.seriesByLabels[l] = s
		}
		s.refCount++
		if s.countsByRule[rule] == nil {
			s.countsByRule[rule] = &ruleCounter{}
		}
		s.countsByRule[rule].refCount++
		used = append(used, use{s, rule})
		counters = append(counters, &s.countsByRule[rule].Counter)
	}
	return counters, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		for _, u := range used {
			u.series.release(u.rule, d.now)
		}
	}
}

// release ends one use of the counter of rule.
func (s *decisionSeries) release(rule RuleVersion, now func() time.Time) {
	s.refCount--
	if s.refCount == 0 {
		s.unusedSince = now()
	}
	c := s.countsByRule[rule]
	c.refCount--
	if c.refCount == 0 {
		s.removedRules += c.Value()
		delete(s.countsByRule, rule)
	}
}

// removeUnusedSeries removes the series that have been unused for
// unusedDecisionSeriesTTL. The caller must hold d.mu.
func (d *Decisions) removeUnusedSeries() {
	now := d.now()
	d.lastCleanupTime = now
	for l, s := range d.seriesByLabels {
		if s.refCount == 0 && now.Sub(s.unusedSince) >= unusedDecisionSeriesTTL {
			delete(d.seriesByLabels, l)
		}
	}
}

// All calls yield with the labels and count of each series, sorted by labels,
// until yield returns false.
func (d *Decisions) All(yield func(DecisionLabels, uint64) bool) {
	d.mu.Lock()
	d.removeUnusedSeries()
	type entry struct {
		labels DecisionLabels
		count  uint64
	}
	all := make([]entry, 0, len(d.seriesByLabels))
	for l, s := range d.seriesByLabels {
		sum := s.removedRules
		for _, c := range s.countsByRule {
			sum += c.Value()
		}
		all = append(all, entry{l, sum})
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

// EachRule calls visit with the count of each rule of each series, in no
// particular order. visit must not call methods of d.
func (d *Decisions) EachRule(visit func(DecisionLabels, uint64)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for l, s := range d.seriesByLabels {
		for rule, c := range s.countsByRule {
			l.Rule = rule
			visit(l, c.Value())
		}
	}
}

// Result returns the value of the result label, "allowed" or "denied".
func (l *DecisionLabels) Result() string {
	if l.Allowed {
		return "allowed"
	}
	return "denied"
}

// Enforcement returns the value of the metric label "enforcement". It is
// "dry_run" for a decision of a dry-run policy, and "enforced" otherwise.
func (l *DecisionLabels) Enforcement() string {
	if l.DryRun {
		return "dry_run"
	}
	return "enforced"
}

// WritePrometheus writes the decision counters to w in the Prometheus text
// format.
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
	overflow := d.seriesOverflowCount
	d.mu.Unlock()
	e.writeStrings("# TYPE waypoint_authz_policies_overflow_total counter\nwaypoint_authz_policies_overflow_total ")
	e.writeValueLine(overflow)
	return b.Flush()
}
