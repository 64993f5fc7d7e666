package policydiff

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

// An evaluator evaluates requests against one of the two policy sets that are
// being compared: the one before the change or the one after it.
type evaluator struct {
	proxypath.Evaluator
	pathOptions proxypath.Options
	// plans holds all paths of each kind of client to each port.
	plans            []*proxypath.Chains
	guessesWaypoint  bool           // in one of plans
	enforcedPolicies []istio.Policy // enforced by some proxy on a path
	jwtRules         []jwtsim.JWTRuleSettings
	rules            []*mesh.Rule
	unknowns         map[string]*manifest.Unknown // by key
	findsBypasses    bool
	rejectsPlaintext bool // some pods reject a client without an identity
	// strictPorts lists the ports that require mutual TLS, on pods that are behind
	// a waypoint and not in the input.
	strictPorts []uint16
	fingerprint fingerprint
	model       *proxypath.Model
	err         error // evaluation error; aborts the comparison
}

// evaluatorFor returns an evaluator that can only authorize requests.
func evaluatorFor(s PolicyRevision) *evaluator {
	ev := &evaluator{
		Evaluator:   proxypath.Evaluator{Manifests: s.Manifests, Normalization: s.PathOptions},
		pathOptions: s.Options,
	}
	ev.pathOptions.Anonymous = true
	return ev
}

func newRevisionEvaluator(s PolicyRevision, o *Options) (*evaluator, error) {
	ev := evaluatorFor(s)
	ev.unknowns = map[string]*manifest.Unknown{}
	ev.findsBypasses = o.FindBypasses && !s.Absent
	clients := []string{""}
	for _, group := range o.Clients.groups {
		clients = append(clients, group[:min(len(group), 1)]...)
	}
	ports := o.Ports
	if ports == nil {
		ports = append([]uint16{0}, o.ExtraPorts...)
	}
	checksTokens := s.Manifests.HasAllAuthentications || len(s.Manifests.Authentications) > 0
	parts := []fingerprint{{proxies: fmt.Sprintf("%v %t", ev.Normalization, checksTokens)}}
	policies := map[int]bool{}
	fingerprints := map[*proxypath.Chains]fingerprint{} // Several kinds of client may share a plan.
	options := s.Options
	for _, options.ClientIdentity = range clients {
		for _, options.Port = range ports {
			plan, err := ev.PossibleProxyPaths(options)
			if err != nil {
				return nil, err
			}
			ev.plans = append(ev.plans, plan.For(nil))
			ev.guessesWaypoint = ev.guessesWaypoint || plan.GuessesWaypoint
			if _, known := fingerprints[plan]; !known {
				fingerprints[plan] = ev.addPlan(ev.plans[len(ev.plans)-1], policies)
			}
			parts = append(parts, fingerprints[plan])
		}
	}
	options = ev.pathOptions
	for _, options.Port = range ports {
		plan, err := ev.PossibleProxyPaths(options)
		if err != nil {
			return nil, err
		}
		if plan.RejectsPlaintext() {
			ev.rejectsPlaintext = true
			parts = append(parts, ev.addPlan(plan.For(nil), policies))
			ev.addStrictPort(plan)
		}
	}
	ev.fingerprint = joinFingerprints(parts)
	for _, i := range slices.Sorted(maps.Keys(policies)) {
		ev.enforcedPolicies = append(ev.enforcedPolicies, s.Manifests.Policies[i].Policy)
	}
	return ev, nil
}

// defaultPlan returns the paths of an unknown client to the first port.
func (ev *evaluator) defaultPlan() *proxypath.Chains { return ev.plans[0] }

func (ev *evaluator) destination() istio.Object { return ev.defaultPlan().Destination }

// compileRules returns an error if the policies of some proxy are invalid.
func (ev *evaluator) compileRules() error {
	for _, p := range ev.listProxiesOnAllPaths() {
		if _, err := ev.CompiledRulesForProxy(p); err != nil {
			return err
		}
	}
	return nil
}

// seesAccountChanges reports whether a new identity could change a decision.
func (ev *evaluator) seesAccountChanges(o *Options) bool {
	return len(o.AccountChanges) > 0 && len(ev.enforcedPolicies) > 0
}

func (ev *evaluator) hasWaypoint() bool {
	return slices.ContainsFunc(ev.listProxiesOnAllPaths(), func(p *proxypath.Proxy) bool {
		return p.Enforcer == istio.ByWaypoint
	})
}

func (ev *evaluator) addStrictPort(plan *proxypath.Chains) {
	if slices.ContainsFunc(plan.Paths, func(w proxypath.ProxySequence) bool {
		return len(w.Proxies) > 1 && w.Proxies[1].RejectionReason != "" &&
			w.Proxies[1].GatewayOrWorkload.Kind != "Workload"
	}) {
		ev.strictPorts = append(ev.strictPorts, plan.DestinationPort)
	}
}

// addPlan records what decides the requests of plan, and returns its fingerprint. It adds
// the indexes of the enforced policies to policies.
func (ev *evaluator) addPlan(plan *proxypath.Chains, policies map[int]bool) fingerprint {
	var rules, paths []fingerprint
	for _, r := range plan.Rules {
		rules = append(rules, fingerprint{proxies: r.Key()})
		if !slices.Contains(ev.rules, r) {
			ev.rules = append(ev.rules, r)
		}
	}
	for i := range plan.Paths {
		paths = append(paths, ev.addPath(plan, &plan.Paths[i], policies))
	}
	port := fingerprint{proxies: fmt.Sprintf("port %d %t %t", plan.DestinationPort, plan.MayRequireMTLS, plan.IsPlainTCP)}
	// The rules and paths recur for each case that the input leaves open, such as the
	// labels of a missing Namespace. If all cases are alike, settling them changes nothing.
	return joinFingerprints(slices.Concat([]fingerprint{port}, shortestPeriod(rules), shortestPeriod(paths)))
}

// addPath is like addPlan for one of its paths.
func (ev *evaluator) addPath(plan *proxypath.Chains, path *proxypath.ProxySequence, policies map[int]bool) fingerprint {
	var proxies, enforced strings.Builder
	proxies.WriteString("path")
	for _, r := range path.Rules {
		fmt.Fprintf(&proxies, " rule %d", slices.Index(plan.Rules, r))
	}
	if ev.findsBypasses && ev.bypassedWaypoint(plan.Destination, path) != nil {
		fmt.Fprintf(&proxies, " to %v %d", path.Backend, path.BackendPort)
	}
	for _, u := range path.Unknowns {
		ev.unknowns[u.Key()] = u.Unknown
		proxies.WriteString(u.Key())
	}
	for i := range path.Proxies {
		p := &path.Proxies[i]
		var names, undefined []string
		for _, i := range ev.Manifests.PolicyIndexesFor(&p.Target.Target) {
			if policy := &ev.Manifests.Policies[i]; p.Target.IsSelectedBy(policy.Namespace, policy.Spec) {
				names = append(names, nameOf(&policy.Policy).String())
				policies[i] = true
				if name := policy.Spec.GetProvider().GetName(); name != "" && !definesProvider(p, name) {
					undefined = append(undefined, name)
				}
			}
		}
		slices.Sort(names) // the input order is irrelevant
		slices.Sort(undefined)
		enforced.WriteString(strings.Join(names, " ") + ";")
		fmt.Fprintf(&proxies, ";%d %d %s %t %s %t %t %s", p.Enforcer, p.Port, p.WaypointIdentity, p.Target.TCP,
			strings.Join(p.Target.TrustDomains, ","), p.ReceivesPlaintext, p.RejectionReason != "", strings.Join(undefined, ","))
		for _, r := range jwtsim.JWTRulesForTarget(ev.Manifests, &p.Target) {
			proxies.WriteString(r.Key())
			same := func(o jwtsim.JWTRuleSettings) bool { return o.Key() == r.Key() }
			if !slices.ContainsFunc(ev.jwtRules, same) {
				ev.jwtRules = append(ev.jwtRules, r)
			}
		}
	}
	return fingerprint{proxies.String(), enforced.String()}
}

// definesProvider reports whether p can ask the named provider for authorization. If
// not, it denies the requests that match a CUSTOM policy for that provider.
func definesProvider(p *proxypath.Proxy, name string) bool {
	for _, provider := range p.Target.Providers {
		authorizes := provider.GetEnvoyExtAuthzHttp() != nil || provider.GetEnvoyExtAuthzGrpc() != nil
		if authorizes && provider.GetName() == name {
			return true
		}
	}
	return false
}

func (ev *evaluator) listProxiesOnAllPaths() []*proxypath.Proxy {
	var out []*proxypath.Proxy
	for _, plan := range ev.plans {
		for _, w := range plan.Paths {
			for k := range w.Proxies {
				out = append(out, &w.Proxies[k])
			}
		}
	}
	return out
}

// An Unknown is an object on a destination's paths that a comparison disregarded.
type Unknown struct {
	*manifest.Unknown
	// Changed is false if the object applies in the same way on both sides. It
	// can still alter the effect of another change.
	Changed bool
	// Removed is true if this version of the object applies only on the old side.
	Removed bool
}

func listUnknowns(before, after *evaluator) []Unknown {
	all := maps.Clone(before.unknowns)
	maps.Copy(all, after.unknowns)
	var out []Unknown
	for _, key := range slices.Sorted(maps.Keys(all)) {
		out = append(out, Unknown{
			Unknown: all[key],
			Changed: before.unknowns[key] == nil || after.unknowns[key] == nil,
			Removed: after.unknowns[key] == nil,
		})
	}
	return out
}

// meshSettingsForTestRequests returns the settings for generating test
// requests: the Istio version, the trust domains, the root namespace and the
// protocol. It names no proxy, because the requests are generated as the client
// sends them, regardless of which proxies enforce the policies.
func (ev *evaluator) meshSettingsForTestRequests() istio.Target {
	t := ev.Manifests.NewTarget(ev.pathOptions.TargetOptions).Target
	t.TCP = ev.defaultPlan().IsPlainTCP
	return t
}

// cloneWithPoliciesReplaced returns a copy of the evaluator ev that takes the
// policies that edits name from other. If other does not contain such a policy,
// the copy evaluates requests without it.
func (ev *evaluator) cloneWithPoliciesReplaced(edits []*PolicyEdit, other []istio.Policy) *evaluator {
	edited := map[policyName]bool{}
	for _, e := range edits {
		edited[e.policy()] = true
	}
	out := *ev
	out.Evaluator = proxypath.Evaluator{
		Manifests:            ev.Manifests,
		Normalization:        ev.Normalization,
		AssumeVerifiedTokens: ev.AssumeVerifiedTokens,
		TransformPolicies: func(_ *proxypath.Proxy, policies []istio.Policy) []istio.Policy {
			isEdited := func(p istio.Policy) bool { return edited[nameOf(&p)] }
			isKept := func(p istio.Policy) bool { return !isEdited(p) }
			kept := slices.DeleteFunc(slices.Clone(policies), isEdited)
			return append(kept, slices.DeleteFunc(slices.Clone(other), isKept)...)
		},
	}
	return &out
}

func (ev *evaluator) authorizeRequest(q *query.Query) AuthzOutcome {
	result, err := ev.Evaluate(ev.pathOptions, q)
	if err != nil {
		ev.err = err
		return AuthzOutcome{}
	}
	decision, decider := result.PolicyDecision()
	if decision == proxypath.DependsOnProxyPath {
		outcomes := result.DescribeOutcomes() + describeProviders(result)
		return AuthzOutcome{Decision: DependsOnProxyPath, DecidedBy: outcomes}
	}
	return outcomeOf(decision, decider)
}

// describeProviders returns a remark that names the extension providers that decide on any
// of the paths, or "" if there are none. Without it, a replaced provider would change nothing.
func describeProviders(result *proxypath.AuthzResultsByPath) string {
	var names []string
	for _, r := range slices.Concat(result.Results...) {
		if r.Decision() == proxypath.DelegateToProvider {
			names = append(names, r.Verdict.Custom.Source.Provider)
		}
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	return " (delegated to provider " + strings.Join(slices.Compact(names), " and ") + ")"
}

// outcomeOf describes a definite decision. decider is nil if no proxy made it.
func outcomeOf(decision proxypath.AuthzDecision, decider *proxypath.ProxyResult) (out AuthzOutcome) {
	switch decision {
	case proxypath.Allow:
		out.Decision = Allowed
	case proxypath.Deny:
		out.Decision = Denied
	case proxypath.DelegateToProvider:
		out.Decision = DelegatedToProvider
	}
	out.reason, out.DecidingRule = reasonOf(decider)
	out.DecidedBy = out.reason
	if decider != nil && decider.RejectReason == "" && decider.Enforcer != istio.ByWaypoint {
		out.DecidedBy += " at " + decider.String()
	}
	return out
}

// reasonOf explains the result of one proxy, which may be nil.
func reasonOf(r *proxypath.ProxyResult) (reason string, rule authz.Source) {
	if r == nil {
		return "no policy applies", rule
	}
	switch v := r.Verdict; {
	case r.RejectReason != "":
		return r.RejectReason, rule
	case r.Decision() == proxypath.DelegateToProvider:
		return reasontext.RuleName(v.Custom.Policy, v.Custom.Source) + ", delegated to provider " + v.Custom.Source.Provider, v.Custom.Source
	case v.Policy != "":
		return reasontext.RuleName(v.Policy, v.Source), v.Source
	case !v.Allowed:
		return "no ALLOW policy matches", rule
	case v.Stage < 0:
		return "no policy applies", rule
	}
	return "no DENY policy matches, and there is no ALLOW policy", rule
}
