package rbac

import (
	"runtime"
	"strconv"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

// verdicts are what a set may decide, each with what is told of it, so that a decision itself makes nothing. They are read only.
type outcomeTable struct {
	set   *authz.PolicySet
	byKey map[outcomeKey]*PolicyOutcome
}

// verdictKey finds the verdict of a decision. The decision of no match has no policy.
type outcomeKey struct {
	policy  string
	action  authz.Action
	allowed bool
}

// Verdict is what a policy may decide, with what is told of it: a series of the metric of decisions, and lines in the log.
type PolicyOutcome struct {
	telemetry.Verdict
	dryRun          bool
	policyNameValue *structpb.Value // of the policy in the configuration, for metadata
	counter         *metrics.Counter
}

// newVerdicts makes the verdicts of a set, and their series in the metrics, which are there as long as the result is.
func newOutcomeTable(set *authz.PolicySet, dryRun bool, counts *metrics.Decisions) *outcomeTable {
	if set == nil {
		return nil
	}
	vs := &outcomeTable{set: set, byKey: map[outcomeKey]*PolicyOutcome{}}
	names := map[authz.Source]string{} // one for all rules of a policy: large sets have thousands
	var all []*PolicyOutcome
	var labels []metrics.DecisionLabels
	for d := range set.Decisions() {
		k := outcomeKey{d.Policy, d.Action, d.Allowed}
		if vs.byKey[k] != nil {
			continue // a tree may have a name several times
		}
		v := &PolicyOutcome{
			Verdict: describeDecision(d, names), dryRun: dryRun, policyNameValue: structpb.NewStringValue(d.Policy),
		}
		vs.byKey[k] = v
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

// of finds the verdict of a decision of the set.
func (vs *outcomeTable) lookup(d *authz.Decision) *PolicyOutcome {
	return vs.byKey[outcomeKey{d.Policy, d.Action, d.Allowed}]
}

// decide asks the set, and counts.
func (vs *outcomeTable) decideAndCount(q *authzQuery) (authz.Decision, *PolicyOutcome) {
	d := decideWithSNIVariants(vs.set, &q.request)
	v := vs.lookup(&d)
	v.counter.Inc()
	return d, v
}

// settles tells whether a verdict stands for all of a request's: a denial always; otherwise the policy that let it pass rather than
// none that kept it from passing. Those that only log decide nothing.
func (v *PolicyOutcome) shouldReplace(current *telemetry.Authz, action authz.Action) bool {
	return !v.Allowed || action != authz.Log && (current.Verdict == nil || v.Policy != telemetry.NoPolicy)
}
