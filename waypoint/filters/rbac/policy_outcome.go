package rbac

import (
	"runtime"
	"strconv"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

// A precomputedOutcomes holds a precomputed [PolicyOutcome] for every decision
// that a policy set can make, so that making a decision does not allocate. It
// is read-only after construction.
type policyDecisionTable struct {
	policySet            *authz.PolicySet
	precomputedDecisions map[policyDecisionKey]*ReportableDecision
}

// An outcomeKey identifies a decision in an precomputedOutcomes. Its policy is
// empty if no policy matched.
type policyDecisionKey struct {
	matchedPolicyName string
	action            authz.Action
	allowed           bool
}

// A PolicyOutcome is one possible decision of a policy, together with the data
// needed to report it in the decision metric and in the log.
type ReportableDecision struct {
	telemetry.Verdict
	dryRun bool
	// policyNameValue is the policy's name in the RBAC configuration, for use
	// in metadata. It is nil for a CUSTOM policy.
	policyNameValue *structpb.Value
	counter         *metrics.Counter
}

// newOutcomeTable precomputes a [PolicyOutcome] for every decision that the
// policy set can make. It returns nil if the set is nil. Each outcome gets a
// time series in the given decision metric. The series are released when the
// table is garbage collected.
func newPolicyDecisionTable(set *authz.PolicySet, dryRun bool, counts *metrics.Decisions) *policyDecisionTable {
	if set == nil {
		return nil
	}
	vs := &policyDecisionTable{policySet: set, precomputedDecisions: map[policyDecisionKey]*ReportableDecision{}}
	// All rules of a policy share one name string, because large sets have
	// thousands of rules.
	names := map[authz.Source]string{}
	var all []*ReportableDecision
	var labels []metrics.DecisionLabels
	for d := range set.Decisions() {
		k := policyDecisionKey{d.Policy, d.Action, d.Allowed}
		if vs.precomputedDecisions[k] != nil {
			continue // a matcher tree may repeat a name
		}
		v := &ReportableDecision{
			Verdict: describeDecision(d, names), dryRun: dryRun, policyNameValue: structpb.NewStringValue(d.Policy),
		}
		vs.precomputedDecisions[k] = v
		all = append(all, v)
		labels = append(labels, metrics.DecisionLabels{
			Policy: v.Policy, Action: v.Action, Allowed: v.Allowed, DryRun: dryRun,
		})
	}
	counters, release := counts.Use(labels)
	for i, v := range all {
		v.counter = counters[i]
	}
	runtime.AddCleanup(vs, func(release func()) { release() }, release)
	return vs
}

func describeDecision(d authz.Decision, names map[authz.Source]string) telemetry.Verdict {
	v := telemetry.Verdict{Policy: d.Policy, Action: d.Action.String(), Allowed: d.Allowed}
	switch s := d.Source; {
	case d.Policy == "":
		v.Policy = telemetry.NoPolicy
	case !s.IsZero():
		v.Rule = strconv.Itoa(s.Rule)
		s.Rule = 0
		if names[s] == "" {
			names[s] = s.Namespace + "/" + s.Name
		}
		v.Policy = names[s]
	}
	return v
}

// lookup returns the outcome for d, which must be a decision of the table's
// policy set.
func (vs *policyDecisionTable) lookup(d *authz.Decision) *ReportableDecision {
	return vs.precomputedDecisions[policyDecisionKey{d.Policy, d.Action, d.Allowed}]
}

// decideAndCount evaluates the policy set for q and counts the result in the
// decision metric. It returns the decision and its outcome.
func (vs *policyDecisionTable) evaluateAndUpdateMetric(q *requestAttributes) (authz.Decision, *ReportableDecision) {
	d := authorizeCheckingSNITrailingDot(vs.policySet, &q.authzRequest)
	v := vs.lookup(&d)
	v.counter.Inc()
	return d, v
}

// shouldReplaceEarlierOutcome reports whether the outcome v should overwrite
// the outcome that an earlier RBAC filter has stored in the request's
// telemetry. A denial always does. Otherwise, a policy that allowed the request
// takes precedence over an outcome in which no policy matched. Outcomes of LOG
// rules are never stored, because they decide nothing.
func (v *ReportableDecision) overridesEarlierFilterDecision(current *telemetry.Authz, action authz.Action) bool {
	return !v.Allowed || action != authz.Log && (current.Verdict == nil || v.Policy != telemetry.NoPolicy)
}
