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
type verdicts struct {
	set *authz.PolicySet
	by  map[verdictKey]*Verdict
}

// verdictKey finds the verdict of a decision. The decision of no match has no policy.
type verdictKey struct {
	policy  string
	action  authz.Action
	allowed bool
}

// Verdict is what a policy may decide, with what is told of it: a series of the metric of decisions, and lines in the log.
type Verdict struct {
	telemetry.Verdict
	dryRun bool
	name   *structpb.Value // of the policy in the configuration, for metadata
	count  *metrics.Counter
}

// newVerdicts makes the verdicts of a set, and their series in the metrics, which are there as long as the result is.
func newVerdicts(set *authz.PolicySet, dryRun bool, counts *metrics.Decisions) *verdicts {
	if set == nil {
		return nil
	}
	vs := &verdicts{set: set, by: map[verdictKey]*Verdict{}}
	names := map[authz.Source]string{} // one for all rules of a policy: large sets have thousands
	var all []*Verdict
	var labels []metrics.DecisionLabels
	for d := range set.Decisions() {
		k := verdictKey{d.Policy, d.Action, d.Allowed}
		if vs.by[k] != nil {
			continue // a tree may have a name several times
		}
		v := &Verdict{Verdict: newVerdict(d, names), dryRun: dryRun, name: structpb.NewStringValue(d.Policy)}
		vs.by[k] = v
		all = append(all, v)
		labels = append(labels, metrics.DecisionLabels{Policy: v.Policy, Action: v.Action, Allowed: v.Allowed, DryRun: dryRun})
	}
	counters, release := counts.Use(labels)
	for i, v := range all {
		v.count = counters[i]
	}
	runtime.AddCleanup(vs, func(release func()) { release() }, release)
	return vs
}

func newVerdict(d authz.Decision, names map[authz.Source]string) telemetry.Verdict {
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
func (vs *verdicts) of(d *authz.Decision) *Verdict {
	return vs.by[verdictKey{d.Policy, d.Action, d.Allowed}]
}

// decide asks the set, and counts.
func (vs *verdicts) decide(q *query) (authz.Decision, *Verdict) {
	d := decideByName(vs.set, &q.request)
	v := vs.of(&d)
	v.count.Inc()
	return d, v
}

// settles tells whether a verdict stands for all of a request's: a denial always; otherwise the policy that let it pass rather than
// none that kept it from passing. Those that only log decide nothing.
func (v *Verdict) settles(so *telemetry.Authz, action authz.Action) bool {
	return !v.Allowed || action != authz.Log && (so.Verdict == nil || v.Policy != telemetry.NoPolicy)
}
