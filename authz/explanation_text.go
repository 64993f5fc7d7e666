package authz

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/notation"
)

// String formats the explanation as "waypoint authz explain" does: first the
// decision, then the rules of each action.
func (x ChainExplanation) String() string {
	var steps []string
	for _, s := range x.Stages {
		if s.Shadow != nil {
			shadow := notation.Outcome{Provider: s.Provider, DryRun: s.Provider == ""}
			// ALLOW rules add up, so a dry run cannot deny what an enforced one allows.
			shadow.Allowed = s.Shadow.Decision.Action == Allow && s.Enforced != nil &&
				s.Enforced.Decision.Action == Allow && s.Enforced.Decision.Allowed
			steps = append(steps, s.Shadow.format(shadow, s.Reached))
		}
		if s.Enforced != nil {
			steps = append(steps, s.Enforced.format(notation.Outcome{}, s.Reached))
		}
	}
	text := "DENY: "
	if x.Verdict.Allowed {
		text = "ALLOW: "
	}
	if r := x.Verdict.Reading; r != nil {
		text += r.String() + ": "
	}
	if v := &x.Verdict; v.awaitsProvider() {
		custom := PolicyExplanation{Policy: v.Policy, Source: v.Source}
		text += "CUSTOM policy " + custom.ruleName() + " matches, and its provider has not allowed the request"
	} else {
		text += x.decisionReason()
	}
	if x.Verdict.Allowed && x.Verdict.Custom != nil {
		text += "; an extension provider makes the final decision"
	}
	text += "\n"
	for i, step := range steps {
		text += fmt.Sprintf("%d. %s", i+1, step)
	}
	return text
}

func (x *ChainExplanation) decisionReason() string {
	if token := x.Verdict.Token; token != nil {
		return token.Reason
	}
	reason := "no ALLOW or DENY policy applies"
	hasMatch := false
	for _, s := range x.Stages {
		e := s.Enforced
		switch {
		case e == nil || !s.Reached || e.Decision.Action == Log:
		case e.hasMatch():
			hasMatch = true
			p := PolicyExplanation{Policy: e.Decision.Policy, Source: e.Decision.Source}
			if i := slices.IndexFunc(e.Policies, func(p PolicyExplanation) bool { return p.Matched }); i >= 0 {
				p = e.Policies[i]
			}
			reason = "policy " + p.ruleName() + " matches"
		case !hasMatch || !e.Decision.Allowed:
			reason = notation.NoMatch(e.Decision.Allowed, len(e.Policies)+e.Omitted)
		}
	}
	return reason
}

// hasMatch reports whether a rule made the decision. [CompileOrdered] accepts
// rules without a name.
func (x *Explanation) hasMatch() bool {
	return x.Decision.Policy != "" || x.Decision.Allowed == (x.Decision.Action == Allow)
}

// String formats the explanation as indented lines.
func (x Explanation) String() string {
	if len(x.Policies)+x.Omitted == 0 && x.Decision == (Decision{Allowed: true}) {
		return ChainExplanation{Verdict: Verdict{Decision: x.Decision}}.String()
	}
	return x.format(notation.Outcome{}, true)
}

// format returns a heading and the rules. o holds what x does not know about
// its place in a chain.
func (x *Explanation) format(o notation.Outcome, reached bool) string {
	o.Matched = x.hasMatch()
	o.Allowed = o.Allowed || x.Decision.Allowed
	o.Action = x.Decision.Action.String()
	if o.Provider != "" {
		o.Action = "CUSTOM"
	} else if x.Decision.Action == Log {
		o.Action = "AUDIT"
	}
	var b strings.Builder
	b.WriteString(o.Action)
	if o.DryRun {
		b.WriteString(" (dry run)")
	}
	fmt.Fprintf(&b, " policies: %s", o)
	if !reached {
		b.WriteString(notation.NotReached)
	}
	b.WriteByte('\n')
	for i, p := range x.Policies {
		closest := i == x.Nearest && len(x.Policies)+x.Omitted > 1
		fmt.Fprintf(&b, "   %s\n", notation.Rule(p.ruleName(), len(p.Reasons), p.Matched, closest))
		if !p.Source.IsZero() && len(p.Reasons) == 1 && p.Reasons[0].Attribute == "any" {
			fmt.Fprintf(&b, "       %s\n", notation.NoRules)
		} else {
			writeReasons(&b, p.Reasons, p.Matched, "       ")
		}
	}
	if x.Omitted > 0 {
		fmt.Fprintf(&b, "   … and %d more\n", x.Omitted)
	}
	for fact := range x.missing.All() {
		fmt.Fprintf(&b, "   %s\n", adviceFor(fact))
	}
	return b.String()
}

func (p *PolicyExplanation) ruleName() string {
	if p.Source.IsZero() {
		return cmp.Or(p.Policy, "(unnamed)")
	}
	name := fmt.Sprintf("%s/%s, rules[%d]", p.Source.Namespace, p.Source.Name, p.Source.Rule)
	if p.Position.File != "" {
		name += fmt.Sprintf(" (%s:%d)", p.Position.File, p.Position.Line)
	}
	return name
}

func writeReasons(b *strings.Builder, reasons []Reason, matched bool, indent string) {
	for _, r := range reasons {
		if r.AnyOf == nil {
			fmt.Fprintln(b, indent+r.condition(matched))
			continue
		}
		fmt.Fprintln(b, indent+notation.Alternatives)
		for _, alternative := range r.AnyOf {
			var inner strings.Builder
			writeReasons(&inner, alternative, matched, indent+"  ")
			b.WriteString(indent + "* " + strings.TrimPrefix(inner.String(), indent+"  "))
		}
	}
}

// String describes why the clause did not match, in the terms of
// AuthorizationPolicy, such as `method is "POST", expected "GET"`.
func (r Reason) String() string {
	if r.AnyOf == nil {
		return r.condition(false)
	}
	var all []string
	for _, alternative := range r.AnyOf {
		var parts []string
		for _, part := range alternative {
			parts = append(parts, part.String())
		}
		all = append(all, strings.Join(parts, ", "))
	}
	return "one of (" + strings.Join(all, ") or (") + ")"
}

func (r *Reason) condition(matched bool) string {
	if r.Attribute == "any" {
		return "the rule can never match"
	}
	return notation.Condition(notation.AttributeName(r.Attribute), notation.FormatActualValue(r.Attribute, r.Got),
		notation.FormatExpectedValue(r.Attribute, r.Wanted), matched)
}
