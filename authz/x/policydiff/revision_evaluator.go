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

// A policyRevisionEvaluator evaluates requests against one of the two policy
// sets that are being compared: the one before the change or the one after it.
type policyRevisionEvaluator struct {
	proxypath.Evaluator
	clientAndDestination proxypath.ClientAndDestinationOptions
	possibleProxyChains  *proxypath.PossibleProxyChains
	enforcedPolicies     []istio.Policy // enforced by some proxy on the path
	acceptedJWTIssuers   []string       // JWT issuers that those proxies accept
	err                  error          // evaluation error; aborts the comparison
}

func newRevisionEvaluator(s PolicyRevision) (*policyRevisionEvaluator, error) {
	j := &policyRevisionEvaluator{
		Evaluator:            proxypath.Evaluator{Manifests: s.Manifests, URLPathNormalization: s.PathOptions},
		clientAndDestination: s.Options,
	}
	var err error
	if j.possibleProxyChains, err = j.PossibleProxyPaths(s.Options); err != nil {
		return nil, err
	}
	var indexes []int
	for _, p := range j.listProxiesOnAllPaths() {
		for _, i := range s.Manifests.PolicyIndexesFor(&p.Target.Target) {
			if policy := &s.Manifests.Policies[i]; p.Target.IsTargetedBy(policy.Namespace, policy.Spec) {
				indexes = append(indexes, i)
			}
		}
		for _, r := range jwtsim.JWTRulesForTarget(s.Manifests, &p.Target) {
			if !slices.Contains(j.acceptedJWTIssuers, r.Issuer) {
				j.acceptedJWTIssuers = append(j.acceptedJWTIssuers, r.Issuer)
			}
		}
	}
	slices.Sort(indexes)
	for _, i := range slices.Compact(indexes) {
		j.enforcedPolicies = append(j.enforcedPolicies, s.Manifests.Policies[i].Policy)
	}
	return j, nil
}

func (j *policyRevisionEvaluator) listProxiesOnAllPaths() []*proxypath.Proxy {
	var out []*proxypath.Proxy
	for i := range j.possibleProxyChains.Paths {
		for k := range j.possibleProxyChains.Paths[i].Proxies {
			out = append(out, &j.possibleProxyChains.Paths[i].Proxies[k])
		}
	}
	return out
}

// DestinationPolicyFingerprint returns a cache key for the result of [Compare]
// on before and after. When comparing many Services or workloads, call Compare
// only once per key.
//
// The result same is true if there is no need to call Compare at all, because
// the same proxies enforce the same, unchanged policies before and after. The
// callback isPolicyChanged receives a policy's "namespace/name" and must report
// whether that policy was edited.
func DestinationPolicyFingerprint(
	before, after PolicyRevision, isPolicyChanged func(policy string) bool,
) (key string, same bool, err error) {
	was, err := newRevisionEvaluator(before)
	if err != nil {
		return "", false, err
	}
	is, err := newRevisionEvaluator(after)
	if err != nil {
		return "", false, err
	}
	a, b := was.buildKeyFromProxiesAndPolicies(), is.buildKeyFromProxiesAndPolicies()
	same = a == b &&
		!slices.ContainsFunc(is.enforcedPolicies, func(p istio.Policy) bool {
			return isPolicyChanged(p.Namespace + "/" + p.Name)
		})
	return a + "\n" + b, same, nil
}

// buildKeyFromProxiesAndPolicies returns a string that identifies the proxies,
// policy names and route rewrites that apply to requests for j's destination.
// If two evaluators have the same fingerprint and none of those policies was
// edited, they decide every request in the same way.
func (j *policyRevisionEvaluator) buildKeyFromProxiesAndPolicies() string {
	return j.buildKeyFromProxyChains(j.possibleProxyChains) + j.buildKeyFromURLRewrites()
}

// buildKeyFromURLRewrites returns a summary of the routes that rewrite requests
// before they reach the destination. Two evaluators have equal keys if their
// routes perform the same rewrites.
func (j *policyRevisionEvaluator) buildKeyFromURLRewrites() string {
	var all []string
	for _, r := range j.Manifests.URLRewriteRoutesForService(j.possibleProxyChains.Destination) {
		all = append(all, r.EquivalenceKey())
	}
	slices.Sort(all)
	return strings.Join(all, "")
}

func (j *policyRevisionEvaluator) buildKeyFromProxyChains(plan *proxypath.PossibleProxyChains) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v %v %v %v %v", plan.MayRequireMTLS, j.URLPathNormalization, plan.IsPlainTCP,
		plan.DestinationPort, j.acceptedJWTIssuers)
	for _, w := range plan.Paths {
		fmt.Fprintf(&b, "\n%v", w.AppliesWhenText != "")
		for i := range w.Proxies {
			p := &w.Proxies[i]
			fmt.Fprintf(&b, "; %v %v %v %v %v %v %v", p.Enforcer, p.Port, p.PrecedingWaypointIdentity, p.Target.TCP,
				p.Target.TrustDomains, len(p.PrecedingURLRewrites), p.ReceivesPlaintext)
			fmt.Fprint(&b, p.RejectionReason != "")
			var names []string
			for _, i := range j.Manifests.PolicyIndexesFor(&p.Target.Target) {
				if policy := &j.Manifests.Policies[i]; p.Target.IsTargetedBy(policy.Namespace, policy.Spec) {
					names = append(names, policy.Namespace+"/"+policy.Name)
				}
			}
			slices.Sort(names) // the input order is irrelevant
			fmt.Fprint(&b, names)
			for _, r := range jwtsim.JWTRulesForTarget(j.Manifests, &p.Target) {
				fmt.Fprintf(&b, " %s %v %v", r.Issuer, r.TokenRequired, r.Audiences)
			}
		}
	}
	return b.String()
}

// buildProxyChainKeyForClient returns a key that groups client identities by
// the proxies that their requests pass through. Clients with the same key are
// subject to the same policies. The key is "" for a client that uses the
// default proxies, which are those assumed when no client is specified.
func (j *policyRevisionEvaluator) buildProxyChainKeyForClient(client string) string {
	o := j.clientAndDestination
	o.ClientIdentity = client
	plan, err := j.PossibleProxyPaths(o)
	if err != nil || plan == j.possibleProxyChains ||
		j.buildKeyFromProxyChains(plan) == j.buildKeyFromProxyChains(j.possibleProxyChains) {
		return ""
	}
	if len(j.Manifests.URLRewriteRoutesForService(plan.Destination)) > 0 {
		return client // each gateway has different routes
	}
	return j.buildKeyFromProxyChains(plan)
}

// meshSettingsForTestRequests returns the settings for generating test
// requests: the Istio version, the trust domains, the root namespace and the
// protocol. It names no proxy, because the requests are generated as the client
// sends them, regardless of which proxies enforce the policies.
func (j *policyRevisionEvaluator) meshSettingsForTestRequests() istio.Target {
	t := istio.Target{
		Version: j.clientAndDestination.Version, TrustDomains: j.clientAndDestination.TrustDomains,
		RootNamespace: j.Manifests.RootNamespace(),
		TCP:           j.possibleProxyChains.IsPlainTCP,
	}
	if len(t.TrustDomains) == 0 {
		t.TrustDomains = j.Manifests.TrustDomains()
	}
	return t
}

// cloneWithPolicyReplaced returns a copy of the evaluator j that uses another
// version of one policy. The edit e names the policy, and the argument other
// holds the manifests with the version to use. If those manifests do not
// contain the policy, the copy evaluates requests without it.
func (j *policyRevisionEvaluator) cloneWithPolicyReplaced(e *PolicyEdit, other *manifest.Set) *policyRevisionEvaluator {
	out := *j
	out.Evaluator = proxypath.Evaluator{Manifests: j.Manifests, URLPathNormalization: j.URLPathNormalization,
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

func (j *policyRevisionEvaluator) authorizeRequest(q *query.Query) AuthzOutcome {
	result, err := j.Evaluate(j.clientAndDestination, q)
	if err != nil {
		j.err = err
		return AuthzOutcome{}
	}
	decision, decider := result.OverallDecision()
	out := AuthzOutcome{
		Decision: map[proxypath.AuthzDecision]string{
			proxypath.Allow: Allowed, proxypath.Deny: Denied, proxypath.DelegateToProvider: DelegatedToProvider,
			proxypath.DependsOnProxyPath: DependsOnProxyPath,
		}[decision],
	}
	if decision == proxypath.DependsOnProxyPath {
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
	case decision == proxypath.DelegateToProvider:
		out.DecidedBy, out.DecidingRule = fmt.Sprintf("%s, delegated to provider %s",
			ruleName(v.Custom.Source, v.Custom.Policy), v.Custom.Source.Provider), v.Custom.Source
	case v.Policy != "":
		out.DecidedBy, out.DecidingRule = ruleName(v.Source, v.Policy), v.Source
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
