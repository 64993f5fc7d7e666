package authzcmd

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// This file turns the decision of "waypoint authz check" into DEPENDS if input that was not
// evaluated could change it.

// applySkipped changes the decision in r to DEPENDS if a manifest file that
// could not be loaded might reverse it.
//
// A DENY decision is kept in two cases, because the file cannot reverse it:
//   - The file can only deny more requests.
//   - A DENY policy matched the request, and the file can only add policies.
func (r *checkResult) applySkipped(set *manifest.Set, target *manifest.Target) {
	denied := r.Decision == "DENY"
	explicit := denied && r.DecidingPolicy != nil && r.DecidingPolicy.Action == "DENY"
	for i := range set.SkippedInputs {
		skipped := &set.SkippedInputs[i]
		isFinal := (denied && skipped.OnlyRestricts()) || (explicit && skipped.CannotPatchLoadedPolicies())
		r.SkippedFiles = append(r.SkippedFiles, skippedFile{
			Skipped: *skipped,
			MayAffectResult: !isFinal &&
				set.MayAffectTarget(skipped, target.Object, target.Gateway),
		})
	}
	if r.SkippedFiles.anyRelevant() {
		r.markUncertain("the skipped input changes nothing", "the decision depends on input that could not be read")
		r.Warnings = append(r.Warnings, describeAllSkipped(r.SkippedFiles.relevant(), false)...)
	}
}

// addUnknowns changes the decision in r to DEPENDS if there are any unknowns.
func (r *checkResult) addUnknowns(all []*manifest.Unknown) {
	var names []string
	for _, u := range all {
		names = append(names, u.Kind+" "+u.Namespace+"/"+u.Name)
		r.Unknowns = append(r.Unknowns, unknownObject{names[len(names)-1], u.File, u.Line, u.Reason})
	}
	if names != nil {
		r.markUncertain("the request is not affected", "the decision depends on "+strings.Join(names, " and "))
	}
}

// markUncertain changes a definite decision to DEPENDS for the given reason, and
// keeps it as the possibility for condition.
func (r *checkResult) markUncertain(condition, reason string) {
	if r.Decision == undeterminedDecisionLabel {
		return
	}
	r.PossibleDecisions = []conditionalDecision{r.asCase(condition)}
	r.Decision = undeterminedDecisionLabel
	r.Reason = reason
	r.HTTPStatus = 0
	r.ResponseCodeDetails = ""
	r.DecidingPolicy = nil
	r.ClosestAllowRule = nil
	r.CustomPolicy = nil
	r.DecidingProxy = nil
}

// asCase returns the decision in r as one that applies under condition.
func (r *checkResult) asCase(condition string) conditionalDecision {
	return conditionalDecision{
		AppliesWhen:      condition,
		Decision:         r.Decision,
		Reason:           r.Reason,
		DecidingPolicy:   r.DecidingPolicy,
		NearestAllow:     r.ClosestAllowRule,
		CustomPolicy:     r.CustomPolicy,
		ProxyThatDecided: r.DecidingProxy,
	}
}
