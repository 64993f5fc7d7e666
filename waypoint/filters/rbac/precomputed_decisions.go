package rbac

import (
	"hash/maphash"
	"runtime"
	"strconv"
	"sync"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

// A policyDecisionTable holds a precomputed [DecisionTelemetry] for every
// decision that a policy set can make, so that making a decision does not
// allocate. It is read-only after construction.
type policyDecisionTable struct {
	policySet *authz.PolicySet
	decisions map[policyDecisionKey]*DecisionTelemetry
	// testedClaims returns the result of [findTestedClaims].
	testedClaims func() [][]string
}

// A policyDecisionKey is a map key for one possible RBAC decision. It consists
// of the matching policy, the action (such as ALLOW or DENY), and whether the
// request was allowed. The policy is empty if no policy matched.
type policyDecisionKey struct {
	matchedPolicyName string
	action            authz.Action
	isRequestAllowed  bool
}

// A DecisionTelemetry holds the precomputed data for reporting one kind of
// authorization decision, for example "denied by policy shop/admin-only". The
// data includes the policy's name for logs and the counter to increment. All
// requests with that decision share the value.
type DecisionTelemetry struct {
	telemetry.Verdict
	dryRun bool
	// policyNameValue is the policy's name in the RBAC configuration, for use
	// in metadata. It is nil for a CUSTOM policy.
	policyNameValue *structpb.Value
	counter         *metrics.Counter
	// dryRunDenial describes a dry run's denial without the values of a request.
	dryRunDenial *telemetry.DryRunDenial
}

// newPolicyDecisionTable returns a lookup table with a [DecisionTelemetry] for
// each decision that set can make, so that reporting a decision needs no
// further setup. It returns nil if set is nil. It creates one time series in
// counts for each decision. The time series are released when the table is
// garbage collected. config is what set was compiled from.
func newPolicyDecisionTable(
	set *authz.PolicySet, config *rbacv3.RBAC, dryRun bool, counts *metrics.Decisions,
) *policyDecisionTable {
	if set == nil {
		return nil
	}
	vs := &policyDecisionTable{policySet: set, decisions: map[policyDecisionKey]*DecisionTelemetry{}}
	vs.testedClaims = sync.OnceValue(func() [][]string { return findTestedClaims(set) })
	// All rules of a policy share one name string, because large sets have
	// thousands of rules.
	names := map[authz.Source]string{}
	var all []*DecisionTelemetry
	var labels []metrics.DecisionLabels
	for d := range set.Decisions() {
		k := policyDecisionKey{d.Policy, d.Action, d.Allowed}
		if vs.decisions[k] != nil {
			continue // a matcher tree may repeat a name
		}
		t := &DecisionTelemetry{
			Verdict:         describeDecision(d, names),
			dryRun:          dryRun,
			policyNameValue: structpb.NewStringValue(d.Policy),
		}
		vs.decisions[k] = t
		all = append(all, t)
		labels = append(labels, metrics.DecisionLabels{
			Policy:  t.Policy,
			Action:  t.Action,
			Allowed: t.Allowed,
			DryRun:  dryRun,
			Rule:    VersionOfRule(d.Source, config.GetPolicies()[d.Policy]),
		})
	}
	counters, release := counts.Use(labels)
	for i, v := range all {
		v.counter = counters[i]
	}
	runtime.AddCleanup(vs, func(release func()) { release() }, release)
	return vs
}

var ruleHashSeed = maphash.MakeSeed()

// VersionOfRule identifies the rule from source, for which istiod has generated
// policy. The result is valid only in this process.
func VersionOfRule(source authz.Source, policy *rbacv3.Policy) metrics.RuleVersion {
	encoded, _ := proto.MarshalOptions{Deterministic: true}.Marshal(policy) // it was decoded
	return metrics.RuleVersion{Index: source.Rule, Hash: maphash.Bytes(ruleHashSeed, encoded)}
}

func describeDecision(d authz.Decision, names map[authz.Source]string) telemetry.Verdict {
	v := telemetry.Verdict{Policy: d.Policy, Action: d.Action.String(), Allowed: d.Allowed}
	s := d.Source
	switch {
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

// lookup returns the precomputed counter and log data for the authorization
// decision d. The decision must have been made by t.policySet.
func (t *policyDecisionTable) lookup(d *authz.Decision) *DecisionTelemetry {
	return t.decisions[policyDecisionKey{d.Policy, d.Action, d.Allowed}]
}

// evaluateCounted evaluates the RBAC policies for the request or connection a,
// and increments the counter for the resulting decision. It returns the
// decision and the precomputed data for logging that decision.
func (t *policyDecisionTable) evaluateCounted(a *requestAttributes) (authz.Decision, *DecisionTelemetry) {
	d := a.decide(t.policySet)
	v := t.lookup(&d)
	v.counter.Inc()
	return d, v
}

// shouldReplaceRecordedDecision reports whether the RBAC decision t should be
// stored in a request's telemetry, which holds only one decision. current is
// the decision from an earlier RBAC filter, if any.
//
// A denial is always stored. An allow decision is stored if a policy matched,
// or if there is no earlier decision. A decision of rules with the action LOG
// is never stored, because such rules do not affect access.
func (t *DecisionTelemetry) shouldReplaceRecordedDecision(current *telemetry.Authz, action authz.Action) bool {
	return !t.Allowed || (action != authz.Log && (current.Verdict == nil || t.Policy != telemetry.NoPolicy))
}
