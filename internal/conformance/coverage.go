package conformance

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// exercised is the status of a rule or feature for which the waypoint rightly
// allowed a request and denied another.
const exercised RuleStatus = "exercised"

// unavailable is the status of a feature that the mesh's Istio release lacks.
const unavailable RuleStatus = "needs newer Istio"

// noPodPolicy names the row for requests to pod addresses, if no rule applies to them.
const noPodPolicy = "(no policy for pod addresses)"

// A Row says what was verified of a Service's rule, or of a feature of the matrix.
type Row struct {
	Service string     `json:"service,omitempty"` // empty for a feature
	Name    string     `json:"name"`
	Rules   RuleStatus `json:"rules,omitempty"` // empty for a protocol
	Traffic RuleStatus `json:"traffic"`
	// Allowed and Denied count the requests that were decided as expected.
	Allowed int `json:"allowed"`
	Denied  int `json:"denied"`
}

func (r *Row) isVerified() bool { return r.Rules == RulesProved || r.Traffic == exercised }

func (r *Row) differs() bool { return r.Rules == RulesDiffer || r.Traffic == RulesDiffer }

func (r *Row) count(result *Result) {
	switch {
	case result.Outcome == OutcomeMismatch:
		r.Traffic = RulesDiffer
	case result.Outcome != OutcomeAsExpected:
	case result.ExpectAllowed:
		r.Allowed++
	default:
		r.Denied++
	}
}

func worse(a, b RuleStatus) RuleStatus {
	order := []RuleStatus{RulesProved, RulesNotChecked, RulesDiffer}
	return order[max(slices.Index(order, a), slices.Index(order, b))]
}

// A rowSet holds the rows of a report by their Service and name.
type rowSet map[rowKey]*Row

type rowKey struct{ service, name string }

// get returns the row with the given key, which it adds if necessary.
func (s rowSet) get(service, name string) *Row {
	key := rowKey{service, name}
	if s[key] == nil {
		s[key] = &Row{Service: service, Name: name, Traffic: RulesNotChecked}
	}
	return s[key]
}

// mark records the status of the loaded rules with the given names on one port.
func (s rowSet) mark(service string, status RuleStatus, names ...string) {
	for _, name := range names {
		row := s.get(service, name)
		row.Rules = worse(row.Rules, status)
	}
}

// addTraffic counts the results in the rows of their rules or features.
func (s rowSet) addTraffic(results []Result) {
	// A request that no ALLOW admits has missed every ALLOW rule of the Service,
	// and one that is allowed has missed every DENY rule.
	missedAllow, missedDeny := map[string]int{}, map[string]int{}
	for i := range results {
		q := &results[i]
		switch {
		case q.Feature != "":
			s.get("", q.Feature).count(q)
			s.get("", "protocol: "+q.describe()).count(q)
		case q.MatchingAuthzPolicyName != "", q.Outcome == OutcomeMismatch && q.Policy != "":
			s.get(q.Service, q.Policy).count(q)
		case q.Policy != "":
			s.get(q.Service, q.Policy)
		}
		if q.Outcome == OutcomeAsExpected && q.ExpectAllowed {
			missedDeny[q.Service]++
		} else if q.Outcome == OutcomeAsExpected && q.MatchingAuthzPolicyName == "" {
			missedAllow[q.Service]++
		}
	}
	for _, row := range s {
		isRule := row.Service != ""
		if isRule && row.Allowed > 0 {
			row.Denied = missedAllow[row.Service]
		} else if isRule && row.Denied > 0 {
			row.Allowed = missedDeny[row.Service]
		}
		hasBothDecisions := row.Allowed > 0 && row.Denied > 0
		if row.Traffic != RulesDiffer && hasBothDecisions {
			row.Traffic = exercised
		}
	}
}

func (r *Report) rows() []*Row {
	rows := rowSet{}
	for _, p := range r.Rules {
		if c := r.matrixCaseFor(p.Service); c != nil {
			rows.mark("", p.Status, c.Feature)
			continue
		}
		rows.mark(p.Service, p.Status, p.Rules...)
		rows.mark(p.Service, RulesNotChecked, p.OtherRules...)
		isForPods := strings.HasPrefix(p.Service, "Gateway/")
		if isForPods && len(p.Rules)+len(p.OtherRules) == 0 {
			rows.mark(p.Service, p.Status, noPodPolicy)
		}
	}
	for _, omitted := range r.OmittedRequests {
		if c := r.matrixCaseFor(omitted.Service); c != nil {
			rows.get("", c.Feature)
		}
	}
	rows.addTraffic(r.Results)
	for _, row := range rows {
		isUntestedFeature := row.Service == "" && row.Traffic == RulesNotChecked
		if isUntestedFeature && r.needsNewerIstio(row.Name) {
			row.Traffic = unavailable
		}
	}
	return slices.SortedFunc(maps.Values(rows), func(a, b *Row) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name)))
	})
}
