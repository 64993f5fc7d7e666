package proxypath

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// An Evaluator determines which proxies a request passes through, how each of
// them sees the request, and the decision of each. It caches paths and compiled
// rules, so it must not be used by several goroutines concurrently. Its fields
// must not be modified after the first method call.
type Evaluator struct {
	Manifests     *manifest.Set
	Normalization pathnorm.Options
	// TransformPolicies, if non-nil, is called with the policies of a proxy and
	// returns the policies to evaluate instead.
	TransformPolicies func(*Proxy, []istio.Policy) []istio.Policy
	// SkipAuthentication makes the evaluator ignore the requirements of
	// RequestAuthentications.
	SkipAuthentication bool
	// SkipSwitch makes [Evaluator.Resolve] leave out [Resolution.OnGowaypoint].
	SkipSwitch bool
	// AssumeVerifiedTokens makes a proxy without a RequestAuthentication verify any token.
	AssumeVerifiedTokens bool
	// Authenticate, if non-nil, replaces the built-in token handling. It is
	// called once for each proxy, in order, and sets the claims of seen to those
	// in the token that the proxy verifies. It returns a non-empty reason if the
	// request is rejected before policies are evaluated.
	Authenticate func(p *Proxy, seen *query.Query) (rejection string, err error)

	possiblePathsCache map[proxyChainCacheKey]*Chains
	chainKeys          map[clientDestinationCacheKey]string
	clientRoles        map[clientRoleCacheKey]string
	compiledRulesCache map[string]*ProxyRules
	rulesByProxy       map[*Proxy]*ProxyRules
	selectorsCache     map[string][]map[string]string
	patches            *patchReleases // made on demand
	hopSolver          hopSolver
	noTests            factTests // stays empty
}

type proxyChainCacheKey struct {
	target, waypoint, client  string
	port                      uint16
	tcp, skipTargetNameCheck  bool
	clientsHaveSidecars       bool
	anonymous, assumeEnforced bool
	followsAllHints           bool
	omitPortNote              bool
	disregard                 string
	defaultPodMode            istio.Mode
}

type clientDestinationCacheKey struct {
	destination istio.Object
	client      string
	podMode     istio.Mode
	sidecars    bool
}

// maxCacheEntries limits the size of each of an Evaluator's caches. Logs can
// name more Services and clients than fit in memory.
const maxCacheEntries = 10_000

// ProxyRules holds the compiled authorization policies and the JWT rules that a
// proxy enforces.
type ProxyRules struct {
	AuthzFilterChain authz.Chain
	JWTRules         []jwtsim.JWTRuleSettings
	// TestsInternalAddress is true for the rules of an Envoy waypoint that compares ipBlocks
	// with an internal address, as it does in older releases of Istio.
	TestsInternalAddress bool

	// onEnvoy, if not nil, holds such rules for this waypoint.
	onEnvoy *ProxyRules

	// These fields cache the results of [Evaluator.testsAt].
	tests  *factTests
	scoped *scopedTests
}

// An AuthzResultsByPath holds the authorization outcome of a request for each
// sequence of proxies that the request may pass through.
type AuthzResultsByPath struct {
	*Chains
	// Results holds the result of each proxy on each of the plan's paths,
	// indexed by path and then by proxy.
	Results [][]ProxyResult
}

// allResults yields the result of each proxy on each path.
func (a *AuthzResultsByPath) allResults() iter.Seq[*ProxyResult] {
	return func(yield func(*ProxyResult) bool) {
		for _, results := range a.Results {
			for i := range results {
				if !yield(&results[i]) {
					return
				}
			}
		}
	}
}

// A ProxyResult is the outcome of a request at one proxy. Proxies after a
// denial are evaluated too, although the request does not reach them.
type ProxyResult struct {
	*Proxy
	Rules *ProxyRules
	// Request is the request as the proxy sees it. It is nil if RejectReason is
	// set.
	Request *authz.Request
	// RejectReason explains why the request is rejected before any policy is
	// evaluated, for example because of its token. It is empty if policies
	// decide.
	RejectReason string
	Verdict      authz.Verdict
}

// An AuthzDecision is the overall outcome of a request.
type AuthzDecision string

// The possible decisions.
const (
	Allow AuthzDecision = "ALLOW"
	Deny  AuthzDecision = "DENY"
	// DelegateToProvider means that the request passes if an extension provider
	// (action CUSTOM) allows it.
	DelegateToProvider AuthzDecision = "ASK"
	// DependsOnProxyPath means that the outcome depends on facts that the input
	// does not show, on which pod receives the request, or on an [Unknown].
	DependsOnProxyPath AuthzDecision = "DEPENDS"
)

// Evaluate evaluates q at every proxy on every path that it may take. The
// client and port in o are replaced by those of q, and o.TCP is set if q.TCP
// is.
//
// It returns an error if the policies are invalid or if the destination cannot
// be determined.
func (e *Evaluator) Evaluate(o Options, q *query.Query) (*AuthzResultsByPath, error) {
	o.ClientIdentity = q.ClientIdentity
	o.Port = q.Port
	o.TCP = o.TCP || q.IsTCPConnection
	plan, err := e.PossibleProxyPaths(o)
	if err != nil {
		return nil, err
	}
	plan = plan.For(q)
	out := &AuthzResultsByPath{Chains: plan}
	for i := range plan.Paths {
		w := &plan.Paths[i]
		results := make([]ProxyResult, len(w.Proxies))
		forwarded := *q
		for k := range w.Proxies {
			if results[k], err = e.evaluateAtProxy(&w.Proxies[k], &forwarded); err != nil {
				return nil, err
			}
		}
		if o.ClientMayBeWaypoint && e.startsAtClient(w, q) {
			results = results[1:]
		}
		out.Results = append(out.Results, results)
	}
	return out, nil
}

// startsAtClient reports whether the first proxy of w is a waypoint that is the client of q.
func (e *Evaluator) startsAtClient(w *ProxySequence, q *query.Query) bool {
	return len(w.Proxies) > 0 && w.Proxies[0].Enforcer == istio.ByWaypoint &&
		istioname.TrimScheme(q.ClientIdentity) == WaypointIdentity(e.Manifests, &w.Proxies[0])
}

// EvaluateAt evaluates q at p alone.
func (e *Evaluator) EvaluateAt(p *Proxy, q query.Query) (ProxyResult, error) {
	return e.evaluateAtProxy(p, &q)
}

// evaluateAtProxy evaluates q at p, and applies the changes that p's JWT filter
// makes to q.
func (e *Evaluator) evaluateAtProxy(p *Proxy, q *query.Query) (ProxyResult, error) {
	out := ProxyResult{Proxy: p}
	var err error
	if out.Rules, err = e.CompiledRulesForProxy(p); err != nil {
		return out, err
	}
	seen := p.ToRequestAsReceived(*q)
	// A caller that predicts no proxy compares the rules as they are meant.
	predictsEnvoy := q.Prediction != query.EnvoyEverywhere && !seen.AtGowaypoint
	if predictsEnvoy && out.Rules.onEnvoy != nil {
		out.Rules = out.Rules.onEnvoy
	}
	if e.Authenticate != nil || (!e.SkipAuthentication && !seen.IsTCPConnection) {
		// The filter gets copies, so that a log's requests, which skip it, stay on the stack.
		filtered := &filteredRequest{forwarded: *q, seen: seen}
		out.RejectReason, err = e.runJWTFilter(p, out.Rules, filtered)
		*q = filtered.forwarded
		seen = filtered.seen
	}
	out.RejectReason = cmp.Or(p.RejectionReason, out.RejectReason)
	if out.RejectReason != "" || err != nil {
		return out, err
	}

	request, err := seen.ToAuthzRequest(e.Normalization)
	if err != nil {
		out.RejectReason = err.Error()
		return out, nil //nolint:nilerr // a rejection is a result, not an error
	}
	out.Request = request
	out.Verdict = out.Rules.AuthzFilterChain.Decide(request).IfProviderAllows()
	seen.LimitRemedies(out.Verdict.Reading)
	return out, nil
}

// A filteredRequest is a request as a proxy's policies see it, and as the proxy forwards it.
type filteredRequest struct{ seen, forwarded query.Query }

// runJWTFilter applies the JWT filter of p to r, and returns its reason for a rejection or "".
func (e *Evaluator) runJWTFilter(p *Proxy, rules *ProxyRules, r *filteredRequest) (rejection string, err error) {
	if e.Authenticate != nil {
		rejection, err = e.Authenticate(p, &r.seen)
	} else {
		rejection = jwtsim.SimulateJWTFilter(&r.seen, rules.JWTRules, e.verifiesTokens(rules))
	}
	isRejected := rejection != "" || p.RejectionReason != ""
	if isRejected || err != nil || e.SkipAuthentication || r.seen.IsTCPConnection {
		return rejection, err
	}

	claims := r.seen.Claims
	jwtsim.Forward(&r.forwarded, rules.JWTRules, claims)
	jwtsim.Forward(&r.seen, rules.JWTRules, claims)
	if claims != nil {
		r.seen.Claims = jwtsim.SplitClaims(claims, rules.JWTRules)
	}
	return "", nil
}

// verifiesTokens reports whether the policies of a proxy with the given rules see tokens.
func (e *Evaluator) verifiesTokens(rules *ProxyRules) bool {
	return e.AssumeVerifiedTokens || jwtsim.VerifiesTokens(e.Manifests, rules.JWTRules)
}

// PossibleProxyPaths returns the sequences of proxies that a request may pass
// through between the client and the destination that o describes. It is like
// [FindPossiblePaths], but caches its results for later calls.
func (e *Evaluator) PossibleProxyPaths(o Options) (*Chains, error) {
	client := o.ClientIdentity
	o.ClientIdentity = ""
	o.Anonymous = o.Anonymous && client == ""
	plan, err := e.findPathsWithCache(proxyChainCacheKey{target: o.TargetName}, o)
	if err != nil || client == "" {
		return plan, err
	}
	unknown := e.clientKind(plan.Destination, o)
	o.ClientIdentity = client
	kind := e.clientKind(plan.Destination, o)
	if kind == unknown {
		return plan, nil
	}
	return e.findPathsWithCache(proxyChainCacheKey{target: o.TargetName, client: kind}, o)
}

// clientKind returns a key that is equal for clients whose requests to destination pass
// the same proxies.
func (e *Evaluator) clientKind(destination istio.Object, o Options) string {
	key := clientDestinationCacheKey{destination, o.ClientIdentity, o.DefaultPodMode, o.ClientsHaveSidecars}
	kind, known := e.chainKeys[key]
	if !known {
		if e.chainKeys == nil || len(e.chainKeys) >= maxCacheEntries {
			e.chainKeys = map[clientDestinationCacheKey]string{}
		}
		kind = clientsKey(e.Manifests, classifyClient(e.Manifests, destination, &o))
		e.chainKeys[key] = kind
	}
	return kind
}

func (e *Evaluator) findPathsWithCache(key proxyChainCacheKey, o Options) (*Chains, error) {
	key.waypoint = o.Waypoint
	key.port = o.Port
	key.tcp = o.TCP
	key.skipTargetNameCheck = o.SkipNameCheck
	key.defaultPodMode = o.DefaultPodMode
	key.assumeEnforced = o.AssumeEnforced
	key.followsAllHints = o.FollowsAllHints
	key.omitPortNote = o.OmitPortNote
	key.disregard = strings.Join(o.Disregard, ",")
	key.clientsHaveSidecars = o.ClientsHaveSidecars
	key.anonymous = o.Anonymous
	if plan := e.possiblePathsCache[key]; plan != nil {
		return plan, nil
	}
	plan, err := FindPossiblePaths(e.Manifests, o)
	if err != nil {
		return nil, err
	}
	if e.possiblePathsCache == nil || len(e.possiblePathsCache) >= maxCacheEntries {
		e.possiblePathsCache = map[proxyChainCacheKey]*Chains{}
		e.rulesByProxy = nil
	}
	e.possiblePathsCache[key] = plan
	return plan, nil
}

// CompiledRulesForProxy returns the compiled rules that p enforces.
func (e *Evaluator) CompiledRulesForProxy(p *Proxy) (*ProxyRules, error) {
	if r := e.rulesByProxy[p]; r != nil {
		return r, nil
	}
	key := p.authzConfigFingerprint()
	out := e.compiledRulesCache[key]
	if out == nil {
		var err error
		if out, err = e.compileRules(p); err != nil {
			return nil, err
		}
		if e.compiledRulesCache == nil || len(e.compiledRulesCache) >= maxCacheEntries {
			e.compiledRulesCache = map[string]*ProxyRules{}
		}
		e.compiledRulesCache[key] = out
	}
	if e.rulesByProxy == nil || len(e.rulesByProxy) >= maxCacheEntries {
		e.rulesByProxy = map[*Proxy]*ProxyRules{}
	}
	e.rulesByProxy[p] = out
	return out, nil
}

// compileRules is like [Evaluator.CompiledRulesForProxy], but has no cache.
func (e *Evaluator) compileRules(p *Proxy) (*ProxyRules, error) {
	policies := e.policiesOf(p)
	jwtRules := jwtsim.JWTRulesForTarget(e.Manifests, &p.Target)
	compile := func(target istio.Target) (*ProxyRules, error) {
		rules, err := istio.Compile(policies, target)
		if err != nil {
			return nil, e.Manifests.LocateErrors(err)
		}
		out := &ProxyRules{JWTRules: jwtRules, TestsInternalAddress: target.HasInternalPeer}
		out.AuthzFilterChain, err = rules.Chain()
		return out, err
	}

	target := p.Target.Target
	out, err := compile(target)
	if err != nil {
		return nil, err
	}
	testsInternalAddress := func(policy istio.Policy) bool {
		return target.Version.TestsInternalAddress(&policy) && target.IsSelectedBy(policy.Namespace, policy.Spec)
	}
	if p.Enforcer == istio.ByWaypoint && slices.ContainsFunc(policies, testsInternalAddress) {
		target.HasInternalPeer = true
		out.onEnvoy, err = compile(target)
	}
	return out, err
}

// policiesOf returns the policies that e compiles for p.
func (e *Evaluator) policiesOf(p *Proxy) []istio.Policy {
	policies := e.Manifests.PoliciesFor(&p.Target.Target)
	if e.TransformPolicies != nil {
		return e.TransformPolicies(p, policies)
	}
	return policies
}

// authzConfigFingerprint returns a key that is equal for proxies that enforce
// the same rules and can see the same request attributes.
func (p *Proxy) authzConfigFingerprint() string {
	t := &p.Target
	key := fmt.Sprint(p.Enforcer, " ", t.Object, t.Gateway, t.TCP, p.Port != 0, p.WaypointIdentity != "",
		p.ReceivesPlaintext)
	if w := t.Workload; w != nil {
		key += fmt.Sprint(" ", w.Namespace, w.Mode, w.Labels) // fmt prints maps in key order
	}
	return key
}

// DecidingResult returns the result of the proxy that determines a request's
// outcome, given the results of all proxies that the request passes through. It
// returns the first of these that exists:
//
//   - a proxy that denies or rejects the request
//   - a proxy that delegates the request to an extension provider
//   - a proxy with a matching policy
//   - a proxy with any policy
//   - the first proxy
//
// It returns nil if results is empty.
func DecidingResult(results []ProxyResult) *ProxyResult {
	for _, qualifies := range []func(*ProxyResult) bool{
		func(r *ProxyResult) bool { return !r.isAllowed() },
		func(s *ProxyResult) bool { return s.Verdict.Custom != nil },
		func(s *ProxyResult) bool { return s.Verdict.Policy != "" },
		func(s *ProxyResult) bool { return len(s.Rules.AuthzFilterChain) > 0 },
		func(*ProxyResult) bool { return true },
	} {
		for i := range results {
			if qualifies(&results[i]) {
				return &results[i]
			}
		}
	}
	return nil
}

func (r *ProxyResult) isAllowed() bool { return r.RejectReason == "" && r.Verdict.Allowed }

// IsDenialByZtunnel reports whether r is the result of a ztunnel that denies the connection.
func IsDenialByZtunnel(r ProxyResult) bool {
	return r.Enforcer == istio.ByZtunnel && r.Decision() == Deny
}

// Decision returns the decision of this proxy alone.
func (r *ProxyResult) Decision() AuthzDecision {
	switch {
	case !r.isAllowed():
		return Deny
	case r.Verdict.Custom != nil:
		return DelegateToProvider
	}
	return Allow
}

// OverallDecision returns the overall authorization decision for the request,
// and the result of the proxy that made it.
//
// If the manifests leave open which proxies the request passes through, every
// possible route was evaluated. If the routes disagree, Decision returns
// [DependsOnProxyPath] and nil. If they agree, the proxy is chosen from the
// first route that has any policy. The proxy is nil if nothing is enforced on
// any route.
//
// The decision is also DependsOnProxyPath if there are
// [AuthzResultsByPath.DecidingUnknowns].
func (a *AuthzResultsByPath) OverallDecision() (AuthzDecision, *ProxyResult) {
	if len(a.DecidingUnknowns()) > 0 {
		return DependsOnProxyPath, nil
	}
	return a.PolicyDecision()
}

// DecidingUnknowns returns the unknown objects that the request reaches before
// a proxy denies it.
func (a *AuthzResultsByPath) DecidingUnknowns() []*manifest.Unknown {
	var out []*manifest.Unknown
	for i, results := range a.Results {
		for _, u := range a.Paths[i].Unknowns {
			denied := slices.ContainsFunc(results[:min(u.After, len(results))],
				func(r ProxyResult) bool { return !r.isAllowed() })
			// A further policy cannot undo a matching DENY rule.
			denied = denied || (u.Kind == "AuthorizationPolicy" && slices.ContainsFunc(results,
				func(r ProxyResult) bool { return !r.isAllowed() && r.Verdict.Policy != "" }))
			if !denied && !slices.ContainsFunc(out, func(o *manifest.Unknown) bool { return o.Object == u.Object }) {
				out = append(out, u.Unknown)
			}
		}
	}
	return out
}

// PolicyDecision is like [AuthzResultsByPath.OverallDecision], but assumes that
// unknown objects have no effect.
func (a *AuthzResultsByPath) PolicyDecision() (AuthzDecision, *ProxyResult) {
	out, by := AuthzDecision(""), (*ProxyResult)(nil)
	for _, results := range a.Results {
		one, d := Allow, DecidingResult(results)
		if d != nil {
			one = d.Decision()
		}
		if out != "" && out != one {
			return DependsOnProxyPath, nil
		}
		out = one
		if by == nil || (len(by.Rules.AuthzFilterChain) == 0 && d != nil) {
			by = d
		}
	}
	return out, by
}
