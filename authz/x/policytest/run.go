package policytest

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// Result is what came out of a run.
type Result struct {
	// Unread is the skipped input that the outcomes depend on. The caller sets it.
	Unread   []manifest.Skip
	Outcomes []Outcome
	Coverage Coverage
}

// Outcome is what came out of one case.
type Outcome struct {
	Case Case
	// Err says why it could not be decided. Then the case has failed.
	Err error
	// Got is the verdict, By who decided.
	Got Verdict
	By  string
	// Why are the reasons of a failure, the nearest first; empty when the case passed.
	Why    []string
	Passed bool
}

// Failed counts the cases that failed.
func (r *Result) Failed() int {
	n := 0
	for _, o := range r.Outcomes {
		if !o.Passed {
			n++
		}
	}
	return n
}

// runner is one run of Against.Run.
type runner struct {
	*Against
	judge proxypath.Judge
	cover cover
	asks  map[*proxypath.Rules][]asked
}

func (r *runner) run(c Case) (Outcome, error) {
	o := Outcome{Case: c}
	options := proxypath.Options{Choice: r.Choice, Pods: r.Pods}
	if c.For != "" {
		options.For = c.For
	}
	answer, err := r.judge.Ask(options, &c.Query)
	if wrong := (manifest.Errors)(nil); errors.As(err, &wrong) {
		return o, err // a mistake in the policies
	}
	if err != nil {
		o.Err = err
		return o, nil //nolint:nilerr // an outcome of the case, not of the run
	}
	o.Case.For, o.Case.Query.Port, o.Case.Query.TCP = manifest.ObjectName(answer.Object), answer.Port, answer.TCP
	if err := r.covered(answer); err != nil {
		return o, err
	}
	decision, said := answer.Decision()
	if decision == proxypath.Depends {
		o.Err = fmt.Errorf("cannot determine which proxies enforce the policies: %s. Add the Namespace, the Service "+
			"and its pods to the input, or use --pods ambient or --pods sidecar", answer.Why())
		if answer.ByPod {
			o.Err = fmt.Errorf("the decision differs between pods: %s", answer.Why())
		}
		return o, nil
	}
	o.Got = map[proxypath.Decision]Verdict{proxypath.Allow: Allowed, proxypath.Deny: Denied, proxypath.Ask: Asked}[decision]
	if said == nil {
		o.By, o.Passed = "none: no policy applies", o.Got == c.Expect.Verdict && (c.Expect.By == "" || c.Expect.By == "none")
		return o, nil
	}
	if said.Refused != "" {
		o.By = "none: " + said.Refused
		o.Passed = c.Expect.Verdict == Denied && (c.Expect.By == "" || c.Expect.By == "none")
		return o, nil
	}
	decided := said.Verdict.Decision
	if o.Got == Asked {
		decided = *said.Verdict.Custom
	}
	o.By = by(decided, said.Verdict)
	if said.Enforcer != istio.ByWaypoint {
		o.By += ", at " + said.String()
	}
	o.Passed = o.Got == c.Expect.Verdict && matchesBy(c.Expect.By, decided)
	if !o.Passed {
		o.Why = r.reasons(said.Rules.Chain.Explain(said.Request), c.Expect)
	}
	return o, nil
}

// covered marks what the request hits, at each proxy that it reaches.
func (r *runner) covered(a *proxypath.Answer) error {
	for _, said := range a.Said {
		for i := range said {
			s := &said[i]
			asks, known := r.asks[s.Rules]
			if !known {
				var err error
				if asks, err = r.cover.asksOf(r.Set.PlacesFor(&s.Target.Target), s.Target.Target); err != nil {
					return err
				}
				r.asks[s.Rules] = asks
			}
			if i == 0 { // those behind see the waypoint as the client, so that most of their rules cannot be hit
				for _, a := range asks {
					*a.applied = true
				}
			}
			if s.Refused != "" {
				break
			}
			for _, a := range asks {
				a.ask(s.Request, &s.Verdict)
			}
			if !s.Verdict.Allowed {
				break
			}
		}
	}
	return nil
}

// by says who decided, in the form that Case.by has where a policy did.
func by(d authz.Decision, v authz.Verdict) string {
	switch {
	case !d.Source.IsZero():
		return fmt.Sprintf("%s/%s[%d]", d.Source.Namespace, d.Source.Name, d.Source.Rule)
	case d.Policy != "":
		return d.Policy
	case !d.Allowed:
		return "none: no ALLOW policy matches"
	case v.Stage < 0:
		return "none: no policy applies"
	}
	return "none: no DENY policy matches, and there is no ALLOW policy"
}

func matchesBy(want string, d authz.Decision) bool {
	policy, rule, _ := splitBy(want)
	switch want {
	case "":
		return true
	case "none":
		return d.Policy == ""
	}
	return policy == d.Source.Namespace+"/"+d.Source.Name && (rule < 0 || rule == d.Source.Rule)
}

// reasons explain a failure: why what decided matched, or why what was expected to match did not.
func (r *runner) reasons(x authz.ChainExplanation, want Expectation) []string {
	var out []string
	policy, rule, _ := splitBy(want.By)
	for _, s := range x.Stages {
		for _, e := range []*authz.Explanation{s.Enforced, s.Shadow} {
			if e == nil || e == s.Shadow && s.Provider == "" {
				continue
			}
			for i, p := range e.Policies {
				expected := want.By != "" && p.Source.Namespace+"/"+p.Source.Name == policy && (rule < 0 || rule == p.Source.Rule)
				// Without a name, the nearest ALLOW rule is what was most likely meant to match.
				nearest := want.By == "" && want.Verdict == Allowed && e.Decision.Action == authz.Allow && i == e.Nearest
				decided := p.Matched && s.Reached && p.Policy == e.Decision.Policy && want.Verdict != Allowed == (p.Action == authz.Allow)
				if p.Matched && (decided || s.Reached && p.Action == authz.Deny) {
					out = append(out, fmt.Sprintf("%s matches: %s", ruleName(p), r.evidence(p.Reasons)))
				} else if !p.Matched && (expected || nearest) {
					out = append(out, fmt.Sprintf("%s does not match: %s", ruleName(p), r.wanted(p.Reasons)))
				}
			}
		}
	}
	if len(out) == 0 && want.By != "" && want.By != "none" && !slices.ContainsFunc(x.Stages, func(s authz.StageExplanation) bool { return has(s, policy) }) {
		out = append(out, want.By+" does not apply to this target")
	}
	return out
}

func has(s authz.StageExplanation, policy string) bool {
	for _, e := range []*authz.Explanation{s.Enforced, s.Shadow} {
		if e != nil && slices.ContainsFunc(e.Policies, func(p authz.PolicyExplanation) bool { return p.Source.Namespace+"/"+p.Source.Name == policy }) {
			return true
		}
	}
	return false
}

func ruleName(p authz.PolicyExplanation) string {
	if p.Source.IsZero() {
		return p.Policy
	}
	return fmt.Sprintf("%s/%s[%d]", p.Source.Namespace, p.Source.Name, p.Source.Rule)
}

func (r *runner) evidence(reasons []authz.Reason) string {
	if len(reasons) == 0 {
		return "the rule matches every request"
	}
	var parts []string
	for _, x := range reasons {
		x = policyWords(x)
		parts = append(parts, x.Attribute+" "+x.Got)
	}
	return strings.Join(parts, ", ")
}

func (r *runner) wanted(reasons []authz.Reason) string {
	var parts []string
	for _, x := range reasons {
		if x.AnyOf == nil {
			parts = append(parts, policyWords(x).String())
			continue
		}
		var any []string
		for _, alternative := range x.AnyOf {
			any = append(any, r.wanted(alternative))
		}
		parts = append(parts, "one of ("+strings.Join(any, ") or (")+")")
	}
	return strings.Join(parts, "; ")
}
