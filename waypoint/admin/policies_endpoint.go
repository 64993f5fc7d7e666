package admin

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

const policiesHelp = "rules of the authorization policies, with their number of matches"

// A policiesResponse is the response of /policies.
type policiesResponse struct {
	// Policies lists all policies of the current configuration.
	Policies []policyID   `json:"policies"`
	Rules    []policyRule `json:"rules"`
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

// A policyID identifies a policy with the labels of its [DecisionCount].
type policyID struct {
	Policy      string `json:"policy"` // namespace/name
	Action      string `json:"action"`
	Enforcement string `json:"enforcement"`
}

func (a policyID) compare(b policyID) int {
	return cmp.Or(cmp.Compare(a.Policy, b.Policy), cmp.Compare(a.Action, b.Action),
		cmp.Compare(a.Enforcement, b.Enforcement))
}

// A ruleID identifies a rule of an AuthorizationPolicy.
type ruleID struct {
	policyID
	Index int `json:"index"`
}

func (a ruleID) compare(b ruleID) int {
	return cmp.Or(a.policyID.compare(b.policyID), cmp.Compare(a.Index, b.Index))
}

type policyRule struct {
	ruleID
	// Conditions has one line for each from, to and when entry, without the
	// values that package redact hides.
	Conditions []string `json:"conditions"`
	// TCPOnly is true if the rule applies only to TCP ports, for which istiod
	// removes the HTTP conditions.
	TCPOnly bool `json:"tcp_only,omitempty"`
	// Matches is the number of decisions that the rule has made since it last
	// changed or moved. It is nil if they are not counted by rule.
	Matches *uint64 `json:"matches,omitempty"`

	versions []metrics.RuleVersion // the forms that the rule has on different ports
}

// servePolicies serves /policies.
func (s *Server) servePolicies(w http.ResponseWriter, _ *http.Request) {
	response, err := s.policyRules.get(s.dataSources.XDSClient())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	type counter struct {
		policy policyID
		rule   metrics.RuleVersion
	}
	counts := map[counter]uint64{}
	s.dataSources.MetricsRegistry().Decisions.EachRule(func(l metrics.DecisionLabels, n uint64) {
		counts[counter{policyID{l.Policy, l.Action, l.Enforcement()}, l.Rule}] += n
	})
	response.Rules = slices.Clone(response.Rules)
	for i := range response.Rules {
		rule := &response.Rules[i]
		for _, version := range rule.versions {
			if n, ok := counts[counter{rule.policyID, version}]; ok {
				rule.Matches = cmp.Or(rule.Matches, new(uint64))
				*rule.Matches += n
			}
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
	merged := policiesResponse{Policies: []policyID{}, Rules: []policyRule{}, Targets: map[string]policyTargets{}}
	// During an update, the replicas can have different rules at one index.
	type content struct {
		id         ruleID
		conditions string
	}
	index := map[content]int{}
	for _, replica := range all {
		merged.Policies = appendUnique(merged.Policies, replica.Policies)
		merged.Omitted = max(merged.Omitted, replica.Omitted)
		maps.Copy(merged.Targets, replica.Targets)
		for _, rule := range replica.Rules {
			key := content{rule.ruleID, strings.Join(rule.Conditions, "\n")}
			if i, known := index[key]; !known {
				index[key] = len(merged.Rules)
				merged.Rules = append(merged.Rules, rule)
			} else if sum := merged.Rules[i].Matches; sum != nil && rule.Matches != nil {
				*sum += *rule.Matches
			}
		}
	}
	slices.SortStableFunc(merged.Rules, func(a, b policyRule) int { return a.compare(b.ruleID) })
	writeJSONValue(w, merged)
}
