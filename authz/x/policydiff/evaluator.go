package policydiff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// judge decides for one side.
type sideEvaluator struct {
	proxypath.Evaluator
	options  proxypath.Options
	plan     *proxypath.Plan
	policies []istio.Policy // that some proxy on the way decides by
	issuers  []string       // of tokens that are known there
	err      error          // the first, which ends everything
}

func newSideEvaluator(s Side) (*sideEvaluator, error) {
	j := &sideEvaluator{Evaluator: proxypath.Evaluator{Set: s.Set, PathOptions: s.PathOptions}, options: s.Options}
	var err error
	if j.plan, err = j.Plan(s.Options); err != nil {
		return nil, err
	}
	var indexes []int
	for _, p := range j.proxies() {
		for _, i := range s.Set.PolicyIndexesFor(&p.Target.Target) {
			if policy := &s.Set.Policies[i]; p.Target.IsTargetedBy(policy.Namespace, policy.Spec) {
				indexes = append(indexes, i)
			}
		}
		for _, r := range jwtsim.RulesFor(s.Set, &p.Target) {
			if !slices.Contains(j.issuers, r.Issuer) {
				j.issuers = append(j.issuers, r.Issuer)
			}
		}
	}
	slices.Sort(indexes)
	for _, i := range slices.Compact(indexes) {
		j.policies = append(j.policies, s.Set.Policies[i].Policy)
	}
	return j, nil
}

func (j *sideEvaluator) proxies() []*proxypath.Proxy {
	var out []*proxypath.Proxy
	for i := range j.plan.Paths {
		for k := range j.plan.Paths[i].Proxies {
			out = append(out, &j.plan.Paths[i].Proxies[k])
		}
	}
	return out
}

// Key is the same for all targets of which the comparison has the same result. Same tells that nothing differs that could make a difference: neither who
// decides by what, nor any of the policies, of which changed tells by namespace/name.
func ComparisonKey(before, after Side, changed func(policy string) bool) (key string, same bool, err error) {
	was, err := newSideEvaluator(before)
	if err != nil {
		return "", false, err
	}
	is, err := newSideEvaluator(after)
	if err != nil {
		return "", false, err
	}
	a, b := was.key(), is.key()
	same = a == b &&
		!slices.ContainsFunc(is.policies, func(p istio.Policy) bool { return changed(p.Namespace + "/" + p.Name) })
	return a + "\n" + b, same, nil
}

// key is the same for targets and sides that decide alike if their policies are the same.
func (j *sideEvaluator) key() string { return j.planKey(j.plan) + j.routesKey() }

// routes is the same for sides whose routes make the same of requests.
func (j *sideEvaluator) routesKey() string {
	var all []string
	for _, r := range j.Set.Routes(j.plan.Destination) {
		all = append(all, r.Digest())
	}
	slices.Sort(all)
	return strings.Join(all, "")
}

func (j *sideEvaluator) planKey(plan *proxypath.Plan) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v %v %v %v %v", plan.MayRequireMTLS, j.PathOptions, plan.TCP, plan.Port, j.issuers)
	for _, w := range plan.Paths {
		fmt.Fprintf(&b, "\n%v", w.Condition != "")
		for i := range w.Proxies {
			p := &w.Proxies[i]
			fmt.Fprintf(&b, "; %v %v %v %v %v %v %v", p.Enforcer, p.Port, p.WaypointIdentity, p.Target.TCP,
				p.Target.TrustDomains, len(p.Routes), p.NoIdentity)
			fmt.Fprint(&b, p.Rejection != "")
			var names []string
			for _, i := range j.Set.PolicyIndexesFor(&p.Target.Target) {
				if policy := &j.Set.Policies[i]; p.Target.IsTargetedBy(policy.Namespace, policy.Spec) {
					names = append(names, policy.Namespace+"/"+policy.Name)
				}
			}
			slices.Sort(names) // their order in the input says nothing
			fmt.Fprint(&b, names)
			for _, r := range jwtsim.RulesFor(j.Set, &p.Target) {
				fmt.Fprintf(&b, " %s %v %v", r.Issuer, r.Required, r.Audiences)
			}
		}
	}
	return b.String()
}

// otherWay is the same for clients about which the same proxies decide; "" if these are as for one of which nothing is known.
func (j *sideEvaluator) clientPathKey(client string) string {
	o := j.options
	o.Client = client
	plan, err := j.Plan(o)
	if err != nil || plan == j.plan || j.planKey(plan) == j.planKey(j.plan) {
		return ""
	}
	if len(j.Set.Routes(plan.Destination)) > 0 {
		return client // each gateway has its own
	}
	return j.planKey(plan)
}

// target is what requests are made for: the client's side, whoever enforces the policies.
func (j *sideEvaluator) witnessTarget() istio.Target {
	t := istio.Target{
		Version: j.options.Version, TrustDomains: j.options.TrustDomains, RootNamespace: j.Set.RootNamespace(),
		TCP: j.plan.TCP,
	}
	if len(t.TrustDomains) == 0 {
		t.TrustDomains = j.Set.TrustDomains()
	}
	return t
}

// swap is the judge with the other side's form of a policy in place of its own.
func (j *sideEvaluator) withPolicyFrom(e *PolicyEdit, other *manifest.Set) *sideEvaluator {
	out := *j
	out.Evaluator = proxypath.Evaluator{Set: j.Set, PathOptions: j.PathOptions,
		TransformPolicies: func(_ *proxypath.Proxy, policies []istio.Policy) []istio.Policy {
			policies = slices.DeleteFunc(slices.Clone(policies), func(p istio.Policy) bool {
				return p.Namespace == e.Namespace && p.Name == e.Name
			})
			if p := other.Policy(e.Namespace, e.Name); p != nil {
				policies = append(policies, p.Policy)
			}
			return policies
		}}
	return &out
}

func (j *sideEvaluator) decide(q *query.Query) Decision {
	result, err := j.Evaluate(j.options, q)
	if err != nil {
		j.err = err
		return Decision{}
	}
	decision, decider := result.Decision()
	out := Decision{
		Result: map[proxypath.Decision]string{
			proxypath.Allow: Allowed, proxypath.Deny: Denied, proxypath.Delegate: Delegated, proxypath.Depends: Depends,
		}[decision],
	}
	if decision == proxypath.Depends {
		out.DecidedBy = result.DescribeOutcomes()
		return out
	}
	if decider == nil {
		out.DecidedBy = "no policy applies"
		return out
	}
	if decider.RejectReason != "" {
		out.DecidedBy = decider.RejectReason
		return out
	}
	switch v := decider.Verdict; {
	case decision == proxypath.Delegate:
		out.DecidedBy, out.Source = fmt.Sprintf("%s, delegated to provider %s",
			ruleName(v.Custom.Source, v.Custom.Policy), v.Custom.Source.Provider), v.Custom.Source
	case v.Policy != "":
		out.DecidedBy, out.Source = ruleName(v.Source, v.Policy), v.Source
	case !v.Allowed:
		out.DecidedBy = "no ALLOW policy matches"
	case v.Stage < 0:
		out.DecidedBy = "no policy applies"
	default:
		out.DecidedBy = "no DENY policy matches, and there is no ALLOW policy"
	}
	if decider.Enforcer != istio.ByWaypoint {
		out.DecidedBy += " at " + decider.String()
	}
	return out
}

func ruleName(s authz.Source, policy string) string {
	if s.IsZero() {
		return policy
	}
	return fmt.Sprintf("%s/%s rules[%d]", s.Namespace, s.Name, s.Rule)
}
