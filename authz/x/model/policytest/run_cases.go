package policytest

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/notation"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A Result holds the outcomes and coverage of a test run.
type Result struct {
	// SkippedInput lists the skipped input that the outcomes depend on. The
	// caller sets it.
	SkippedInput []manifest.Skipped
	// CoverageFailure is not empty if the coverage is too low. The caller sets it.
	CoverageFailure string
	Outcomes        []CaseOutcome
	Coverage        PolicyRuleCoverage
}

// A CaseOutcome is the result of one test case.
type CaseOutcome struct {
	Case Case
	// Err is non-nil if the request could not be evaluated, in which case the
	// test case has failed.
	Err error
	// ActualDecision is the actual decision, and DecidedBy describes the policy
	// that made it.
	ActualDecision Decision
	DecidedBy      string
	// FailureReasons explains a failure by the rules that matched or should
	// have matched. It is empty if the case passed.
	FailureReasons []string
	// Warning is set if the waypoint runs Envoy, and gowaypoint would decide otherwise.
	Warning string
	Passed  bool
}

// FailedCount returns the number of cases that failed.
func (r *Result) FailedCount() int {
	n := 0
	for _, o := range r.Outcomes {
		if !o.Passed {
			n++
		}
	}
	return n
}

// A policyTestRunner holds the state of one call to [MeshUnderTest.Run], for the cases
// of one Istio release.
type policyTestRunner struct {
	*MeshUnderTest
	evaluator                proxypath.Evaluator
	coverage                 *coverageTracker // shared by all releases
	coverageRecordersByProxy map[*proxypath.ProxyRules][]ruleCoverageRecorder
}

// explainIndefinite returns the error for the request q, whose result is not
// definite with the given options.
func (r *policyTestRunner) explainIndefinite(
	result *proxypath.AuthzResultsByPath, options proxypath.Options, q query.Query,
) error {
	cause := "cannot determine which proxies enforce the policies: " + result.DescribeOutcomes()
	if unknowns := result.DecidingUnknowns(); unknowns != nil {
		cause = fmt.Sprintf("the decision depends on %s: %s", unknowns[0], unknowns[0].Reason)
	} else if result.VariesOnlyByPod {
		cause = "the decision differs between pods: " + result.DescribeOutcomes()
	}
	step := result.NextStep(r.Manifests, options, func(o proxypath.Options) (*proxypath.AuthzResultsByPath, error) {
		q.Port = o.Port
		return r.evaluator.Evaluate(o, &q)
	})
	// A case has its own port, and the command has no such flag.
	return errors.New(cause + "; " + strings.ReplaceAll(step, "--port", "the case's port:"))
}

func (r *policyTestRunner) runCase(c Case) (CaseOutcome, error) {
	options := proxypath.Options{TargetOptions: r.TargetOptions, DefaultPodMode: r.DefaultPodMode}
	options.Anonymous = c.Anonymous
	options.AssumeEnforced = true // a case states what the policies should decide
	options.FollowsAllHints = true
	if c.TargetName != "" {
		options.TargetName = c.TargetName
	}
	target, _ := manifest.ParseObjectInNamespace(options.TargetName, options.Namespace) // Evaluate reports errors
	client, err := r.Manifests.ResolveClient(c.Query.ClientIdentity,
		options.Namespace, target.Namespace)
	if err != nil {
		return CaseOutcome{Case: c, Err: fmt.Errorf("invalid source %q: %w", c.Query.ClientIdentity, err)}, nil
	}
	c.Query.ClientIdentity = client.Identity
	o := CaseOutcome{Case: c}
	if o.Err = c.Query.UsePortOf(options.TargetName); o.Err != nil {
		return o, nil //nolint:nilerr // fails the case, not the run
	}
	resolution, err := r.evaluator.Resolve(options, c.Query, nil)
	if wrong := (manifest.Errors)(nil); errors.As(err, &wrong) {
		return o, err // the policies are invalid
	}
	if err != nil {
		o.Err = err
		return o, nil //nolint:nilerr // fails the case, not the run
	}
	result := resolution.Result
	o.Warning = resolution.GowaypointWarning()
	o.Case.TargetName = manifest.ObjectName(result.Destination)
	o.Case.Query.Port = result.DestinationPort
	o.Case.Query.IsTCPConnection = result.IsPlainTCP
	if err := r.recordCoverage(result); err != nil {
		return o, err
	}
	decision, proxyResult := result.OverallDecision()
	if doubt := resolution.Doubt; doubt != nil && (doubt.Guess == nil || decision != proxypath.DependsOnProxyPath) {
		o.Err = ExplainDoubt(doubt)
		return o, nil
	}
	if decision == proxypath.DependsOnProxyPath {
		options.ClientIdentity = c.Query.ClientIdentity
		options.Port = c.Query.Port
		o.Err = r.explainIndefinite(result, options, resolution.Query)
		return o, nil
	}
	o.ActualDecision = map[proxypath.AuthzDecision]Decision{
		proxypath.Allow: Allowed, proxypath.Deny: Denied, proxypath.DelegateToProvider: Delegated,
	}[decision]
	if proxyResult == nil {
		o.DecidedBy = "none: no policy applies"
		o.Passed = o.ActualDecision == c.Expect.Decision && (c.Expect.DecidedBy == "" || c.Expect.DecidedBy == "none")
		return o, nil
	}
	if proxyResult.RejectReason != "" {
		o.DecidedBy = "none: " + proxyResult.RejectReason
		o.Passed = c.Expect.Decision == Denied && (c.Expect.DecidedBy == "" || c.Expect.DecidedBy == "none")
		return o, nil
	}
	decided := proxyResult.Verdict.Decision
	if o.ActualDecision == Delegated {
		decided = *proxyResult.Verdict.Custom
	}
	o.DecidedBy = nameOfDecidingRule(decided, proxyResult.Verdict)
	if proxyResult.Enforcer != istio.ByWaypoint {
		o.DecidedBy += ", at " + proxyResult.String()
	}
	o.Passed = o.ActualDecision == c.Expect.Decision && matchesExpectedPolicy(c.Expect.DecidedBy, decided)
	if !o.Passed {
		explanation := proxyResult.Rules.AuthzFilterChain.Explain(proxyResult.Request)
		o.FailureReasons = r.explainFailure(explanation.IfProviderAllows(), c.Expect)
		if decided.Reading != nil {
			o.FailureReasons = slices.Insert(o.FailureReasons, 0, decided.Reading.String())
		}
	}
	return o, nil
}

// Judge returns the outcome of c for a verdict that the caller has obtained.
func (c *Case) Judge(v authz.Verdict) CaseOutcome {
	o := CaseOutcome{Case: *c, ActualDecision: Denied, DecidedBy: nameOfDecidingRule(v.Decision, v)}
	if v.Allowed {
		o.ActualDecision = Allowed
	}
	o.Passed = o.ActualDecision == c.Expect.Decision && matchesExpectedPolicy(c.Expect.DecidedBy, v.Decision)
	return o
}

// recordCoverage updates the policy test coverage with one evaluated test
// request. For each proxy that the request reached, it marks the matching parts
// of that proxy's policy rules as covered.
func (r *policyTestRunner) recordCoverage(a *proxypath.AuthzResultsByPath) error {
	for _, proxyResult := range a.Results {
		for i := range proxyResult {
			s := &proxyResult[i]
			probes, known := r.coverageRecordersByProxy[s.Rules]
			if !known {
				var err error
				target := s.Target.Target
				target.HasInternalPeer = s.Rules.TestsInternalAddress
				probes, err = r.coverage.branchRecorders(r.Manifests.PolicyIndexesFor(&target), target)
				if err != nil {
					return err
				}
				r.coverageRecordersByProxy[s.Rules] = probes
			}
			// Later proxies see the waypoint as the client, so most of their
			// rules cannot be hit.
			if i == 0 {
				for _, cr := range probes {
					*cr.policyCoveredFlag = true
				}
			}
			if s.RejectReason != "" {
				break
			}
			for _, a := range probes {
				a.recordHit(s.Request, &s.Verdict)
			}
			if !s.Verdict.Allowed {
				break
			}
		}
	}
	return nil
}

// nameOfDecidingRule returns the policy rule that made the decision d, such as
// "shop/cart[0]" for the first rule of the policy cart in namespace shop.
// [Expectation.DecidedBy] uses the same format. If no rule matched, it returns
// an explanation such as "none: no ALLOW policy matches".
func nameOfDecidingRule(d authz.Decision, v authz.Verdict) string {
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

func matchesExpectedPolicy(want string, d authz.Decision) bool {
	policy, rule, _ := parseExpectedPolicy(want)
	switch want {
	case "":
		return true
	case "none":
		return d.Policy == ""
	}
	return policy == d.Source.Namespace+"/"+d.Source.Name && (rule < 0 || rule == d.Source.Rule)
}

// explainFailure explains why a case failed: why the deciding rule matched, or
// why the expected rule did not.
func (r *policyTestRunner) explainFailure(x authz.ChainExplanation, want Expectation) []string {
	var out []string
	policy, rule, _ := parseExpectedPolicy(want.DecidedBy)
	for _, s := range x.Stages {
		for _, e := range []*authz.Explanation{s.Enforced, s.Shadow} {
			if e == nil || (e == s.Shadow && s.Provider == "") {
				continue
			}
			for i, p := range e.Policies {
				expected := want.DecidedBy != "" && p.Source.Namespace+"/"+p.Source.Name == policy &&
					(rule < 0 || rule == p.Source.Rule)
				// If the case names no policy, the closest ALLOW rule is the
				// one that was most likely meant to match.
				nearest := want.DecidedBy == "" && want.Decision == Allowed &&
					e.Decision.Action == authz.Allow && i == e.Nearest
				decided := p.Matched && s.Reached && p.Policy == e.Decision.Policy &&
					want.Decision != Allowed == (p.Action == authz.Allow)
				if p.Matched && (decided || (s.Reached && p.Action == authz.Deny)) {
					out = append(out, fmt.Sprintf("%s matches: %s", ruleName(p), r.explainWhyRuleMatched(p.Reasons)))
				} else if !p.Matched && (expected || nearest) {
					out = append(out, fmt.Sprintf("%s does not match: %s", ruleName(p), r.describeMismatch(p.Reasons)))
				}
			}
		}
	}
	if len(out) == 0 && want.DecidedBy != "" && want.DecidedBy != "none" &&
		!slices.ContainsFunc(x.Stages, func(s authz.StageExplanation) bool {
			return explanationListsPolicy(s, policy)
		}) {
		out = append(out, want.DecidedBy+" does not apply to this target")
	}
	return out
}

func explanationListsPolicy(s authz.StageExplanation, policy string) bool {
	for _, e := range []*authz.Explanation{s.Enforced, s.Shadow} {
		if e != nil && slices.ContainsFunc(e.Policies, func(p authz.PolicyExplanation) bool {
			return p.Source.Namespace+"/"+p.Source.Name == policy
		}) {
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

func (r *policyTestRunner) explainWhyRuleMatched(reasons []authz.Reason) string {
	if len(reasons) == 0 {
		return "the rule matches every request"
	}
	var parts []string
	for _, x := range reasons {
		parts = append(parts, notation.AttributeName(x.Attribute)+" "+notation.FormatActualValue(x.Attribute, x.Got))
	}
	return strings.Join(parts, ", ")
}

func (r *policyTestRunner) describeMismatch(reasons []authz.Reason) string {
	var parts []string
	for _, x := range reasons {
		if x.Attribute == "any" {
			return notation.NoRules
		}
		parts = append(parts, x.String())
	}
	return strings.Join(parts, "; ")
}
