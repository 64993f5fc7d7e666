// Package reasontext explains a decision in one line, for logs and reports, in
// the wording of package notation.
//
// The API of this package may change in any release.
package reasontext

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/tie"
	"github.com/gowaypoint/gowaypoint/authz/x/notation"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// Explain returns a one-line explanation of a policy decision. It names the
// policy and rule, the attribute, the request's value and the value that the
// rule expects.
//
//	DENY policy shop/no-admin rules[0] matched: path is "/admin/x", which matches "/admin*"
//	no ALLOW policy matched (2 rules): closest is shop/read rules[1]: method is "POST", expected "GET"
//
// The result is meant for logs. It has no line breaks, long values are
// truncated, and it follows the rule of package redact. For a header, it only
// says whether the header is missing or different.
func Explain(w authz.Why) string { return explainer{}.explain(w) }

// ExplainWithValues is like [Explain], but redacts nothing. It is meant for
// offline commands, whose user already has the policies and the request.
func ExplainWithValues(w authz.Why) string { return explainer{showsSecrets: true}.explain(w) }

type explainer struct{ showsSecrets bool }

func (e explainer) explain(w authz.Why) string {
	if r := w.Decision.Reading; r != nil {
		return e.describeReading(*r) + ": " + e.explainPolicy(w)
	}
	return e.explainPolicy(w)
}

func (e explainer) describeReading(r authz.Reading) string {
	if e.showsSecrets {
		return r.String()
	}
	return Reading(r)
}

// Reading is like [authz.Reading.String], but follows the rule of package redact.
func Reading(r authz.Reading) string {
	r.Path = redact.MaskPath(r.Path)
	r.Host = redact.Host(r.Host)
	r.Sent = redact.MaskPath(r.Sent)
	return r.String()
}

func (e explainer) explainPolicy(w authz.Why) string {
	action := w.Decision.Action.String()
	p := &w.Policy
	switch {
	case p.Matched && p.Reasons != nil:
		return fmt.Sprintf("%s policy %s matched: %s", action, explainedRuleName(p), e.describeMatch(p.Reasons))
	case p.Matched && w.Spent == 0:
		return fmt.Sprintf("%s policy %s matched (the rule is too large to explain in the log)", action,
			explainedRuleName(p))
	case p.Matched:
		return fmt.Sprintf("%s policy %s matches every request", action, explainedRuleName(p))
	case w.Policies == 0:
		return fmt.Sprintf("no %s policy matched: no policy has a rule that can match", action)
	case p.Reasons == nil:
		return fmt.Sprintf("no %s policy matched (%s)", action, formatRuleCount(w.Policies))
	case neverMatches(p.Reasons) && !p.Source.IsZero() && p.Action == authz.Allow:
		// This is the rule that istiod generates for an ALLOW policy without
		// rules. It is usually correct, and the policy that should allow is missing.
		others := "applies"
		if w.Policies > 1 {
			others = "matches"
		}
		return fmt.Sprintf(`no ALLOW policy matched: %s/%s denies by default, and no other ALLOW policy %s; `+
			`if one should, check the policies with "waypoint authz lint"`,
			p.Source.Namespace, p.Source.Name, others)
	case neverMatches(p.Reasons):
		return fmt.Sprintf("no %s policy matched: %s can never match", action, explainedRuleName(p))
	case IsUnrelated(p):
		return fmt.Sprintf("no %s policy matched (%s): %s", action, formatRuleCount(w.Policies), NoRelatedRule)
	case w.Policies == 1:
		return fmt.Sprintf("no %s policy matched: closest rule is %s", action, e.describeClosest(p))
	case w.Looked < w.Policies:
		return fmt.Sprintf("no %s policy matched (%s): closest of the first %d is %s", action,
			formatRuleCount(w.Policies), w.Looked, e.describeClosest(p))
	}
	return fmt.Sprintf("no %s policy matched (%s): closest is %s", action, formatRuleCount(w.Policies),
		e.describeClosest(p))
}

// describeClosest names the closest rule and the rules that are tied with it,
// each with its failed conditions.
func (e explainer) describeClosest(p *authz.PolicyExplanation) string {
	text := explainedRuleName(p) + ": " + e.describeMismatch(p.Reasons)
	tied, omitted := Ties(p)
	for i := range tied {
		text += "; also close is " + explainedRuleName(&tied[i]) + ": " + e.describeMismatch(tied[i].Reasons)
	}
	if omitted > 0 {
		text += fmt.Sprintf("; other rules that are as close: %d", omitted)
	}
	return text
}

// Ties returns the rules that explain a denial just as well as closest, the
// rule that came closest to matching. It lists a few of them, and counts the
// others in omitted.
func Ties(closest *authz.PolicyExplanation) (tied []authz.PolicyExplanation, omitted int) {
	return tie.Of[authz.PolicyExplanation](closest)
}

// NoRelatedRule replaces a closest rule for which [IsUnrelated] is true. The
// intended policy often has a misspelled target, and never reaches the proxy.
const NoRelatedRule = `no rule is about this client or path; if one should be, check the policies with "waypoint authz lint"`

// IsUnrelated reports whether closest and all other rules are for other paths,
// and none of them names the client.
func IsUnrelated(closest *authz.PolicyExplanation) bool { return tie.IsUnrelated(closest) }

// NoToken replaces the conditions on claims in the explanation for a request
// without a verified JWT.
const NoToken = notation.NoToken

// LacksToken reports whether r is a condition on a claim and the request has no
// verified JWT. For a choice, it reports whether each alternative consists of
// such conditions.
func LacksToken(r *authz.Reason) bool {
	for _, alternative := range r.AnyOf {
		for i := range alternative {
			if !LacksToken(&alternative[i]) {
				return false
			}
		}
	}
	return r.AnyOf != nil || r.Got == notation.AbsentToken
}

// AttributeName calls [notation.AttributeName].
func AttributeName(name string) string { return notation.AttributeName(name) }

// FormatExpectedValue calls [notation.FormatExpectedValue].
func FormatExpectedValue(name, text string) string { return notation.FormatExpectedValue(name, text) }

// FormatActualValue calls [notation.FormatActualValue].
func FormatActualValue(name, text string) string { return notation.FormatActualValue(name, text) }

func appendOnce(parts []string, s string) []string {
	if slices.Contains(parts, s) {
		return parts
	}
	return append(parts, s)
}

// neverMatches reports whether reasons explain a rule that no request can ever
// match. In Envoy RBAC, such a rule is written as "not any". Its explanation
// consists of a single reason with the attribute "any".
func neverMatches(reasons []authz.Reason) bool {
	return len(reasons) == 1 && reasons[0].Attribute == "any"
}

// RuleName returns the name of the rule s as users write it, such as "shop/read
// rules[0]". If s is zero because istiod did not generate the rule, it returns
// name unchanged.
func RuleName(name string, s authz.Source) string {
	if s.IsZero() {
		return name
	}
	return fmt.Sprintf("%s/%s rules[%d]", s.Namespace, s.Name, s.Rule)
}

func explainedRuleName(p *authz.PolicyExplanation) string {
	if p.Policy == "" { // see authz.CompileOrdered
		return "(unnamed)"
	}
	return RuleName(p.Policy, p.Source)
}

func formatRuleCount(n int) string {
	if n == 1 {
		return "1 rule"
	}
	return fmt.Sprintf("%d rules", n)
}

// describeMatch describes the conditions that made a rule match.
func (e explainer) describeMatch(reasons []authz.Reason) string {
	parts := make([]string, 0, len(reasons))
	for i := range reasons {
		r := &reasons[i]
		if LacksToken(r) {
			parts = appendOnce(parts, NoToken)
			continue
		}
		if e.hides(r) {
			parts = append(parts, describeWithoutValues(r, true))
			continue
		}
		name, got, wanted := e.gotAndWant(r)
		parts = append(parts, notation.Condition(name, got, wanted, true))
	}
	return joinReasons(parts)
}

// describeMismatch describes the conditions that prevented a rule from
// matching. If the rule has several OR branches, it describes the closest one.
func (e explainer) describeMismatch(reasons []authz.Reason) string {
	var parts []string
	for i := range reasons {
		r := &reasons[i]
		if LacksToken(r) {
			parts = appendOnce(parts, NoToken)
			continue
		}
		if r.AnyOf != nil {
			parts = append(parts,
				e.describeMismatch(r.AnyOf[0])+" (the rule's other from and to entries did not match either)")
			continue
		}
		if e.hides(r) {
			parts = append(parts, describeWithoutValues(r, false))
			continue
		}
		name, got, wanted := e.gotAndWant(r)
		parts = append(parts, notation.Condition(name, got, wanted, false))
	}
	return joinReasons(parts)
}

// maxListedReasons is the maximum number of reasons listed in an explanation.
const maxListedReasons = 4

func joinReasons(parts []string) string {
	if more := len(parts) - maxListedReasons; more > 0 {
		parts = append(parts[:maxListedReasons:maxListedReasons], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(parts, "; ")
}

func (e explainer) hides(r *authz.Reason) bool {
	return !e.showsSecrets && mayBeCredential(r.Attribute)
}

// gotAndWant returns the attribute name, actual value and expected value of r
// in policy terms.
func (e explainer) gotAndWant(r *authz.Reason) (name, got, wanted string) {
	got = r.Got
	wanted = r.Wanted
	if !e.showsSecrets {
		got = maskValues(r.Attribute, got)
		wanted = maskValues(r.Attribute, wanted)
	}
	return AttributeName(r.Attribute), truncateValue(FormatActualValue(r.Attribute, got)),
		truncateValue(FormatExpectedValue(r.Attribute, wanted))
}

// maxValueLen is the length in bytes at which a value is truncated. Paths and
// identities are usually shorter.
const maxValueLen = 160

func truncateValue(s string) string {
	if len(s) <= maxValueLen {
		return s
	}
	end := maxValueLen
	for end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end] + "…"
}
