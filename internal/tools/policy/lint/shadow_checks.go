package lint

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

const (
	// maxComparedRuleAlternatives limits the size of a group of policies in which
	// each rule is compared with all others together.
	maxComparedRuleAlternatives = 300
	// maxComparedRules limits the number of those rules, which take about a
	// quarter of a millisecond each.
	maxComparedRules = 10_000
	// maxAbandonedProofs ends those comparisons, because a proof that the solver
	// abandons can take a large part of a second.
	maxAbandonedProofs = 20
)

// reportRedundantPolicyRules reports policy rules that can never affect a
// decision, because other rules already match all of their traffic.
func (l *linter) reportRedundantPolicyRules() {
	var undecided []policyRule
	isRedundant := map[policyRule]bool{}
	for _, p := range l.policies {
		for i := range p.Spec.GetRules() {
			rule := policyRule{p, i}
			if l.isContradictory(rule) {
				continue
			}
			cover, report := l.findEvidentDenial(rule), l.reportDeniedAllow
			if cover == nil {
				cover = l.findEvidentCover(rule)
				report = l.reportShadowedRule
			}
			if cover == nil || !l.prover().rulesCover(cover, rule, p.reach) {
				undecided = append(undecided, rule)
				continue
			}
			report(rule, cover)
			isRedundant[rule] = true
		}
	}
	l.reportLessEvidentRedundancy(undecided, isRedundant)
}

// reportLessEvidentRedundancy adds a note for each of rules that the solver proves
// redundant, and one for each namespace in which a limit ends that search.
func (l *linter) reportLessEvidentRedundancy(rules []policyRule, isRedundant map[policyRule]bool) {
	// A reported rule covers no other, so it is safe to remove all of them. Going
	// backward reports the later of two equivalent rules.
	for i, rule := range slices.Backward(rules) {
		abandoned := l.countAbandonedProofs()
		if i >= maxComparedRules || abandoned >= maxAbandonedProofs {
			rule.policy.exceedsSearchLimit = true
			continue
		}
		isRedundant[rule] = l.checkCoveredByOthers(rule, isRedundant) || l.checkDeniedByOthers(rule)
		if l.countAbandonedProofs() > abandoned {
			rule.policy.exceedsSearchLimit = true
		}
	}
	if l.severityByRule[findingid.PerhapsShadowed] == "" {
		return
	}
	isReported := map[string]bool{} // by namespace
	for _, p := range l.policies {
		if p.exceedsSearchLimit && !isReported[p.Namespace] {
			isReported[p.Namespace] = l.reportFinding(p, findingid.OverlapLimit, "spec.rules",
				"the rules of this policy, and perhaps of others in its namespace, were compared only in pairs, because the input is too large or complex",
				"to find more redundant rules, lint fewer policies at a time")
		}
	}
}

// isContradictory reports whether an alternative of rule evidently contradicts
// itself, which matches-nothing reports.
func (l *linter) isContradictory(rule policyRule) bool {
	return slices.ContainsFunc(rule.alternatives(), func(r dnf.ExpandedRule) bool {
		return l.prover().findEvidentContradiction(&r) != nil
	})
}

// findEvidentCover returns, for each alternative of rule, a rule with the same
// action that evidently covers it. It returns nil if an alternative has none. Of
// two equivalent rules, only the earlier one covers the other.
func (l *linter) findEvidentCover(rule policyRule) []policyRule {
	c := l.prover()
	p := rule.policy
	return l.coverEachAlternative(rule, p.groupKey, func(own *dnf.ExpandedRule, other shadowCandidate) bool {
		o := other.containingPolicy
		order := cmp.Or(cmp.Compare(o.positionInInput, p.positionInInput), cmp.Compare(other.RuleIndex, rule.index))
		if order == 0 || !c.ruleLooksCovered(own, other.ExpandedRule) {
			return false
		}
		isLaterEquivalent := order > 0 && o.targetsWithin(p) && c.ruleLooksCovered(other.ExpandedRule, own)
		return !isLaterEquivalent
	})
}

// findEvidentDenial is like findEvidentCover, but returns the DENY rules that cover
// an ALLOW rule.
func (l *linter) findEvidentDenial(rule policyRule) []policyRule {
	if !rule.policy.isAllow() {
		return nil
	}
	c := l.prover()
	return l.coverEachAlternative(rule, enforcedDenyKey, func(own *dnf.ExpandedRule, other shadowCandidate) bool {
		return c.ruleLooksCovered(own, other.ExpandedRule)
	})
}

// coverEachAlternative returns, for each alternative of rule, the first candidate
// for which covers returns true. It returns nil if an alternative has none. See
// shadowCandidates for kind.
func (l *linter) coverEachAlternative(
	rule policyRule, kind string, covers func(own *dnf.ExpandedRule, other shadowCandidate) bool,
) []policyRule {
	var cover []policyRule
	for _, own := range rule.alternatives() {
		candidates := l.shadowCandidates(rule.policy, kind, &own)
		i := slices.IndexFunc(candidates, func(other shadowCandidate) bool { return covers(&own, other) })
		if i < 0 {
			return nil
		}
		cover = append(cover, policyRule{candidates[i].containingPolicy, candidates[i].RuleIndex})
	}
	return cover
}

// reportShadowedRule reports that the rules in cover make rule redundant.
func (l *linter) reportShadowedRule(rule policyRule, cover []policyRule) {
	p := rule.policy
	isInOtherPolicy := func(other policyRule) bool { return other.policy != p }
	allowsWholeMesh := func(other policyRule) bool {
		return isInOtherPolicy(other) && l.findMeshAllowAll(other.policy) >= 0
	}
	if slices.ContainsFunc(cover, allowsWholeMesh) {
		return // mesh-wide-allow-all reports the cause once
	}
	by := cover[0].nameFrom(p)
	text := fmt.Sprintf("rules[%d] is redundant: every request that it matches is also matched by %s", rule.index, by)
	if l.isDeployedSeparately(p, cover) {
		l.reportWithSeverity(Info, p, findingid.ShadowedRule, rule.fieldPath(),
			twoPolicyFindingPrefix+text, sameClusterHint)
		return
	}
	reported := l.reportFinding(p, findingid.ShadowedRule, rule.fieldPath(), text,
		"narrow "+by+" if it matches more than intended; otherwise remove this rule")
	// Offer removal only if the covering rule is in the same policy. Otherwise,
	// deleting the other policy later would lock clients out.
	if !slices.ContainsFunc(cover, isInOtherPolicy) {
		l.proposeEdit(reported, p, rule.fieldPath())
	}
}

// reportDeniedAllow reports that the DENY rules in cover leave the ALLOW rule
// without effect.
func (l *linter) reportDeniedAllow(rule policyRule, cover []policyRule) {
	l.reportDeniedAllowAs(l.severityByRule[findingid.DenyCoversAllow], rule, cover)
}

func (l *linter) reportDeniedAllowAs(severity Severity, rule policyRule, cover []policyRule) {
	p := rule.policy
	text := fmt.Sprintf("DENY takes precedence over ALLOW, and %s denies every request that rules[%d] allows",
		cover[len(cover)-1].nameFrom(p), rule.index)
	hint := "to allow these requests, narrow the DENY rule, for example with notPrincipals or notPaths; otherwise " + p.removeRuleHint()
	if l.isDeployedSeparately(p, cover) {
		severity = Info
		text = twoPolicyFindingPrefix + text
		hint = sameClusterHint
	}
	l.reportWithSeverity(severity, p, findingid.DenyCoversAllow, rule.fieldPath(), text, hint)
}

// removeRuleHint returns the advice to remove a rule of p that decides nothing. An
// ALLOW policy denies requests even without rules, so it has to stay.
func (p *lintedPolicy) removeRuleHint() string {
	if p.isAllow() {
		return "remove this rule, but keep the policy, because a target without an ALLOW policy is open"
	}
	return "remove this rule"
}

// checkCoveredByOthers adds a note, and returns true, if the rules with the same
// action together cover rule. It does not rely on rules that are already redundant.
func (l *linter) checkCoveredByOthers(rule policyRule, isRedundant map[policyRule]bool) bool {
	if l.severityByRule[findingid.PerhapsShadowed] == "" {
		return false
	}
	p := rule.policy
	others := slices.DeleteFunc(l.rulesForSameTargets(p, p.groupKey), func(other policyRule) bool {
		return other == rule || isRedundant[other]
	})
	if !l.prover().rulesMakeRedundant(others, rule) {
		return false
	}
	text := "the rule is redundant: other rules together match every request that it matches"
	hint := "remove the rule, unless it should stay in effect when the other rules change"
	nearby := slices.DeleteFunc(slices.Clone(others), func(other policyRule) bool {
		return l.isDeployedSeparately(p, []policyRule{other})
	})
	if len(nearby) < len(others) && !l.prover().rulesMakeRedundant(nearby, rule) {
		text = "If the policies of the other directories are applied: " + text
		hint = "check whether the policies are applied to the same cluster"
	}
	return l.reportFinding(p, findingid.PerhapsShadowed, rule.fieldPath(), text, hint)
}

// checkDeniedByOthers adds a note, and returns true, if rule is an ALLOW rule that
// one DENY rule covers, although that is not evident.
func (l *linter) checkDeniedByOthers(rule policyRule) bool {
	if !rule.policy.isAllow() || l.severityByRule[findingid.DenyCoversAllow] == "" {
		return false
	}
	denials := l.rulesForSameTargets(rule.policy, enforcedDenyKey)
	// One question about all of them settles most rules.
	if !l.prover().rulesMakeRedundant(denials, rule) {
		return false
	}
	for i := range denials {
		if cover := denials[i : i+1]; l.prover().rulesMakeRedundant(cover, rule) {
			l.reportDeniedAllowAs(Info, rule, cover)
			return true
		}
	}
	return false
}

// rulesMakeRedundant reports whether rule matches some request, and others cover it.
func (c *prover) rulesMakeRedundant(others []policyRule, rule policyRule) bool {
	isCovered := len(others) > 0 && c.rulesCover(others, rule, rule.policy.reach)
	return isCovered && c.isPossible(c.matchesRule(rule, c.overHTTP()))
}

func (r policyRule) fieldPath() string { return fmt.Sprintf("spec.rules[%d]", r.index) }

// nameFrom returns the name of r for a finding about p.
func (r policyRule) nameFrom(p *lintedPolicy) string {
	name := fmt.Sprintf("rules[%d]", r.index)
	if r.policy == p {
		return name
	}
	return r.policy.name() + " " + name
}

// twoPolicyFindingPrefix starts the message of a finding about two policies
// that are not necessarily applied together, and sameClusterHint is its hint.
const (
	twoPolicyFindingPrefix = "If both policies are applied: "
	sameClusterHint        = "check whether both policies are applied to the same cluster"
)

// isDeployedSeparately reports whether p and one of rules are from different
// examples in a repository of sample manifests. They are then not necessarily
// applied to the same cluster.
func (l *linter) isDeployedSeparately(p *lintedPolicy, rules []policyRule) bool {
	return l.dirsAreDeployedSeparately && slices.ContainsFunc(rules, func(r policyRule) bool {
		return filepath.Dir(p.FieldLocation("").File) != filepath.Dir(r.policy.FieldLocation("").File)
	})
}

// shadowCandidates returns the rules that might match every request that the
// given rule of p matches. The results are only candidates, and are in input
// order. They belong to policies that apply to every proxy that p applies to.
//
// kind selects the policies to search, such as enforced DENY policies. It must
// be a result of actionKey.
func (l *linter) shadowCandidates(p *lintedPolicy, kind string, r *dnf.ExpandedRule) []shadowCandidate {
	var out []shadowCandidate
	for _, peers := range l.coveringPolicies(p, kind) {
		if peers.finder == nil {
			peers.finder = newBroaderRuleIndex(peers.policies)
		}
		for _, c := range peers.finder.rulesThatMayShadow(r) {
			if p.targetsWithin(c.containingPolicy) {
				out = append(out, c)
			}
		}
	}
	slices.SortStableFunc(out, func(a, b shadowCandidate) int {
		return cmp.Compare(a.containingPolicy.positionInInput, b.containingPolicy.positionInInput)
	})
	return slices.CompactFunc(out, func(a, b shadowCandidate) bool {
		return a.ExpandedRule == b.ExpandedRule
	})
}

// rulesForSameTargets returns the rules of the policies that apply to every proxy
// that p applies to, which may include p. See shadowCandidates for kind.
//
// If the rules have more than maxComparedRuleAlternatives combinations of "from"
// and "to" entries, it returns nil and sets p.exceedsSearchLimit.
func (l *linter) rulesForSameTargets(p *lintedPolicy, kind string) []policyRule {
	var rules []policyRule
	alternatives := 0
	seen := map[*lintedPolicy]bool{}
	for _, peers := range l.coveringPolicies(p, kind) {
		for _, o := range peers.policies {
			if seen[o] || !p.targetsWithin(o) {
				continue
			}
			seen[o] = true
			alternatives += len(o.expandedRules)
			if alternatives > maxComparedRuleAlternatives {
				// Return early, because this is called for each of possibly
				// thousands of policies.
				p.exceedsSearchLimit = true
				return nil
			}
			for i := range o.Spec.GetRules() {
				rules = append(rules, policyRule{o, i})
			}
		}
	}
	return rules
}
