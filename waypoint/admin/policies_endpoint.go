package admin

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

const policiesHelp = "rules of the authorization policies, with their number of matches"

// A policiesResponse is the response of /policies.
type policiesResponse struct {
	Rules []policyRule `json:"rules"`
	// Omitted is the number of rules beyond maxListedRules.
	Omitted int `json:"omitted,omitempty"`
	// Targets has the Services that each policy applies to.
	Targets map[string]policyTargets `json:"targets,omitempty"`
}

// policyTargets lists the hosts of up to maxListedTargets Services, and counts
// the others.
type policyTargets struct {
	Hosts []string `json:"hosts"`
	More  int      `json:"more,omitempty"`
}

// A ruleID identifies a rule of an AuthorizationPolicy.
type ruleID struct {
	Policy      string `json:"policy"`      // namespace/name
	Enforcement string `json:"enforcement"` // as in DecisionCount
	Index       int    `json:"index"`
}

func (a ruleID) compare(b ruleID) int {
	return cmp.Or(cmp.Compare(a.Policy, b.Policy), cmp.Compare(a.Enforcement, b.Enforcement),
		cmp.Compare(a.Index, b.Index))
}

type policyRule struct {
	ruleID
	// Conditions has one line for each from, to and when entry, without the
	// values that package redact hides.
	Conditions []string `json:"conditions"`
	// TCPOnly is true if the rule applies only to TCP ports, for which istiod
	// removes the HTTP conditions.
	TCPOnly bool `json:"tcp_only,omitempty"`
	// Matches is the number of decisions that the rule at this index has made
	// since startup. It is nil if they are not counted by rule.
	Matches *uint64 `json:"matches,omitempty"`
}

// servePolicies serves /policies.
func (s *Server) servePolicies(w http.ResponseWriter, _ *http.Request) {
	response, err := s.policyRules.get(s.dataSources.XDSClient())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	counts := map[ruleID]uint64{}
	s.dataSources.MetricsRegistry().Decisions.EachRule(func(l metrics.DecisionLabels, n uint64) {
		if index, err := strconv.Atoi(l.Rule); err == nil {
			counts[ruleID{l.Policy, l.Enforcement(), index}] += n
		}
	})
	response.Rules = slices.Clone(response.Rules)
	for i := range response.Rules {
		if n, ok := counts[response.Rules[i].ruleID]; ok {
			response.Rules[i].Matches = &n
		}
	}
	writeJSONValue(w, response)
}

// servePolicies serves the rules of all replicas, with the sum of their matches.
func (d dashboard) servePolicies(w http.ResponseWriter, r *http.Request) {
	all, ok := fetchReplicaJSON[policiesResponse](d, w, r, "/policies")
	if !ok {
		return
	}
	merged := policiesResponse{Rules: []policyRule{}, Targets: map[string]policyTargets{}}
	index := map[ruleID]int{}
	for _, replica := range all {
		merged.Omitted = max(merged.Omitted, replica.Omitted)
		maps.Copy(merged.Targets, replica.Targets)
		for _, rule := range replica.Rules {
			if i, known := index[rule.ruleID]; !known {
				index[rule.ruleID] = len(merged.Rules)
				merged.Rules = append(merged.Rules, rule)
			} else if sum := merged.Rules[i].Matches; sum != nil && rule.Matches != nil {
				*sum += *rule.Matches
			}
		}
	}
	slices.SortFunc(merged.Rules, func(a, b policyRule) int { return a.compare(b.ruleID) })
	writeJSONValue(w, merged)
}
