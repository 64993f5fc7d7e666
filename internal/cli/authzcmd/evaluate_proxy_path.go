package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A proxyDecision is the result of evaluating a request at one proxy.
type proxyDecision struct {
	*checkResult
	requestAsSeenByProxy checkCmdState // the request as this proxy sees it
	// proxy is nil for a filter chain from a config_dump, and when no proxy
	// enforces any policy.
	proxy *proxypath.Proxy
}

// A proxyPathDecision is the result of evaluating a request along one sequence
// of proxies. It includes every proxy on the path, even those after a denial,
// which the request would not reach.
type proxyPathDecision struct {
	condition string
	// variesByPod is true if this is one of several paths that all exist, each
	// for different pods.
	variesByPod    bool
	proxyDecisions []*proxyDecision
	// decidingProxyIndex is the index in proxies of the proxy that makes the
	// decision.
	decidingProxyIndex int
}

func (o *proxyPathDecision) decidingProxy() *proxyDecision {
	return o.proxyDecisions[o.decidingProxyIndex]
}

// evaluateProxyPaths evaluates the request on each sequence of proxies that it
// may pass through. It returns the overall result and the decision of each
// proxy in each sequence.
func (q *checkCmdState) evaluateProxyPaths(c *cobra.Command) (*checkResult, []proxyPathDecision, error) {
	pods, err := q.podDataplaneMode()
	if err != nil {
		return nil, nil, err
	}
	options := proxypath.Options{
		TargetOptions: q.TargetOptions, Port: q.Port, Client: q.ClientIdentity, DefaultPodMode: pods,
	}
	options.TCP = options.TCP || q.Query.TCP
	judge := proxypath.Evaluator{Manifests: q.manifests}
	plan, err := judge.Plan(options)
	if err != nil {
		return nil, nil, err
	}
	if judge.PathOptions, err = normalizationOptions(q.manifests, q.pathNormalization); err != nil {
		return nil, nil, err
	}
	proxies := map[*proxypath.Proxy]*proxyDecision{}
	for i, w := range plan.Paths {
		for j := range w.Proxies {
			if proxies[&w.Proxies[j]], err = q.newProxyDecision(plan, &w.Proxies[j], i+j == 0); err != nil {
				return nil, nil, err
			}
		}
	}
	judge.Authenticate = func(p *proxypath.Proxy, queryAtProxy *query.Query) (string, error) {
		return proxies[p].authenticateRequest(queryAtProxy)
	}
	evaluation, err := judge.Evaluate(options, &q.Query)
	if err != nil {
		return nil, nil, err
	}
	var all []proxyPathDecision
	for i, evaluated := range evaluation.ProxyResults {
		o := proxyPathDecision{condition: plan.Paths[i].ConditionDescription, variesByPod: plan.PathVariesByPod}
		decider := proxypath.DecidingProxy(evaluated)
		for j := range evaluated {
			a := proxies[evaluated[j].Proxy]
			a.recordDecision(c, &evaluated[j])
			if o.proxyDecisions = append(o.proxyDecisions, a); &evaluated[j] == decider {
				o.decidingProxyIndex = j
			}
		}
		if len(evaluated) == 0 {
			a, err := q.evaluateWithoutEnforcingProxy(plan)
			if err != nil {
				return nil, nil, err
			}
			o.proxyDecisions = []*proxyDecision{a}
		}
		all = append(all, o)
	}
	decision, _ := evaluation.Decision()
	return mergeDecisions(all, decision == proxypath.DependsOnProxyPath), all, nil
}

// gatewayRewriteNotes returns a note for each gateway route to the given
// destination that rewrites the request's path or host. Each note states the
// authorization decision for the rewritten request.
//
// It returns no notes if the user specified the client. Either that client is
// not such a gateway, or the request that the user described has already been
// rewritten.
func (q *checkCmdState) gatewayRewriteNotes(c *cobra.Command, destination istio.Object) ([]string, error) {
	if q.ClientIdentity != "" || q.Query.TCP {
		return nil, nil
	}
	var out []string
	for _, r := range q.manifests.RewriteRoutesTo(destination) {
		host, path, changed := r.Rewrite(&q.Query)
		if !changed || len(r.Gateways) == 0 {
			continue
		}
		rewrittenRun := *q
		rewrittenRun.Host, rewrittenRun.Path = host, path
		gatewayResult, _, err := rewrittenRun.evaluateProxyPaths(c)
		if err != nil {
			return nil, err
		}
		out = append(out, fmt.Sprintf("this decision is for requests from inside the mesh. For requests through "+
			"gateway %s, %s (%s) rewrites the request to path %s and host %s, and the decision is %s",
			strings.Join(r.Gateways, " or "), r.Name, r.SourceLocation, path, cmp.Or(host, "none"),
			gatewayResult.Decision))
	}
	return out, nil
}

// newProxyDecision compiles the policies of the proxy p and returns a
// proxyDecision in which the request has not been evaluated yet. The last
// argument is true for the first proxy that is evaluated. In that case it
// compiles every policy in the manifests, so that all invalid policies are
// reported.
func (q *checkCmdState) newProxyDecision(plan *proxypath.Plan, p *proxypath.Proxy, first bool) (*proxyDecision, error) {
	a := &proxyDecision{requestAsSeenByProxy: *q, proxy: p}
	s := &proxyAuthzContext{
		manifests: q.manifests, target: &p.Target, isTCP: p.Target.TCP || p.Enforcer == istio.ByZtunnel,
		destinationPort: p.Port,
	}
	policies := q.manifests.PoliciesFor(&p.Target.Target)
	if first {
		s.notes, s.requestedServicePort = slices.Clone(plan.AssumptionNotes), plan.Port
		policies = q.manifests.IstioPolicies()
	}
	if err := q.compilePolicies(s, policies); err != nil {
		return nil, err
	}
	a.requestAsSeenByProxy.authzContext, a.requestAsSeenByProxy.Query = s, p.RequestAsSeenByProxy(q.Query)
	if a.requestAsSeenByProxy.Path != q.Path || a.requestAsSeenByProxy.Host != q.Host {
		s.notes = append(s.notes, fmt.Sprintf("a route rewrites the request, so %s sees path %s and host %s", p,
			a.requestAsSeenByProxy.Path, cmp.Or(a.requestAsSeenByProxy.Host, "none")))
	}
	a.checkResult = a.requestAsSeenByProxy.newResult()
	return a, nil
}

// authenticateRequest validates the JWT that the user passed and stores its
// claims in queryAtProxy. It returns the reason if the proxy would reject the
// token.
func (a *proxyDecision) authenticateRequest(queryAtProxy *query.Query) (rejection string, err error) {
	rejected, err := a.requestAsSeenByProxy.simulateJWTFilter(a.checkResult)
	if queryAtProxy.Claims = a.requestAsSeenByProxy.Claims; rejected {
		return a.Reason, err
	}
	return "", err
}

// recordDecision fills in the receiver's check result from the outcome of
// evaluating the request at one proxy.
func (a *proxyDecision) recordDecision(c *cobra.Command, evaluated *proxypath.ProxyResult) {
	p := evaluated.Proxy
	request, err := a.requestAsSeenByProxy.ToAuthzRequest(a.requestAsSeenByProxy.authzContext.pathNormalizationOptions)
	if err == nil {
		a.Request = a.requestAsSeenByProxy.describeRequest(request)
	}
	switch {
	case p.RejectionReason != "":
		a.setRejected(0, p.RejectionReason)
	case errors.Is(err, query.ErrInvalidPath):
		a.setRejected(400, nulInPathReason)
	case evaluated.RejectReason != "":
		a.setRejected(cmp.Or(a.HTTPStatus, 400), evaluated.RejectReason)
	default:
		a.requestAsSeenByProxy.authzContext.authzChain = evaluated.Rules.Chain
		a.requestAsSeenByProxy.describeDecision(c, a.checkResult, evaluated.Request)
	}
	if p.Enforcer != istio.ByWaypoint {
		proxyName := p.String()
		if p.PrecedingWaypointIdentity != "" {
			proxyName += ", which sees the waypoint " + p.PrecedingWaypointIdentity + " as the client"
		}
		a.Reason = "at " + proxyName + ": " + a.Reason
		if p.Enforcer == istio.ByZtunnel && a.Decision == "DENY" && p.RejectionReason == "" {
			a.describeZtunnelDenial(p)
		}
		a.DecidingProxy = &proxyInfo{
			Kind: p.Enforcer.String(), Name: p.GatewayOrWorkload.String(),
			ClientIdentity: a.requestAsSeenByProxy.ClientIdentity,
		}
	}
}

// describeZtunnelDenial sets the log message and the HTTP status that result
// when the ztunnel p denies a connection.
func (a *proxyDecision) describeZtunnelDenial(p *proxypath.Proxy) {
	a.ResponseCodeDetails = "connection closed due to policy rejection: allow policies exist, but none allowed"
	if a.DecidingPolicy != nil {
		a.ResponseCodeDetails = "connection closed due to policy rejection: explicitly denied by: " +
			a.DecidingPolicy.Namespace +
			"/" + a.DecidingPolicy.Name
	}
	if p.PrecedingWaypointIdentity != "" && !p.Target.TCP {
		a.HTTPStatus = 503 // the waypoint cannot connect upstream
	}
}

// evaluateWithoutEnforcingProxy returns the decision for a request that passes
// no proxy with policies. It still compiles the policies, so that errors in the
// input are reported.
func (q *checkCmdState) evaluateWithoutEnforcingProxy(plan *proxypath.Plan) (*proxyDecision, error) {
	t := manifest.Target{
		Object: plan.Destination, Target: istio.Target{
			Version: q.Version, RootNamespace: q.manifests.RootNamespace(), Objects: []istio.Object{plan.Destination},
		},
	}
	s := &proxyAuthzContext{
		manifests: q.manifests, target: &t, destinationPort: plan.Port, requestedServicePort: plan.Port, isTCP: q.TCP,
		notes: plan.AssumptionNotes,
	}
	if err := q.compilePolicies(s, q.manifests.IstioPolicies()); err != nil {
		return nil, err
	}
	s.authzChain, s.hasNoEnforcingProxy = nil, true
	a := &proxyDecision{requestAsSeenByProxy: *q}
	a.requestAsSeenByProxy.authzContext, a.requestAsSeenByProxy.Port = s, plan.Port
	var err error
	a.checkResult, err = a.requestAsSeenByProxy.evaluateChain(nil)
	return a, err
}

// representativeProxyPath chooses which of several request paths with the same
// decision to show to the user. It returns the first path on which the deciding
// proxy has policies, or else the first path.
func representativeProxyPath(all []proxyPathDecision) *proxyPathDecision {
	for i := range all {
		if len(all[i].decidingProxy().requestAsSeenByProxy.authzContext.authzChain) > 0 {
			return &all[i]
		}
	}
	return &all[0]
}

// mergeDecisions combines the authorization results for all sequences of
// proxies that the request may pass through. If pathsDisagree is true, the
// combined decision is DEPENDS, which means that it cannot be determined from
// the manifests.
func mergeDecisions(all []proxyPathDecision, pathsDisagree bool) *checkResult {
	path := representativeProxyPath(all)
	first := path.decidingProxy()
	out := *first.checkResult
	// A dry-run denial matters at any proxy, not only at the one that decides.
	for _, a := range path.proxyDecisions {
		if out.Decision == "ALLOW" && !out.deniedByDryRun() && a.deniedByDryRun() {
			out.DryRunDenyResult, out.DryRunAllowResult = a.DryRunDenyResult, a.DryRunAllowResult
		}
	}
	if pathsDisagree {
		out = checkResult{Decision: undeterminedDecision, Target: first.Target, Request: first.Request}
		out.Reason = "the decision depends on which proxies enforce the policies, and the input does not show that"
		if path.variesByPod {
			out.Reason = "the decision differs between pods"
		}
	}
	out.Notes, out.Warnings = nil, nil
	for i := range all {
		o := &all[i]
		for _, a := range o.proxyDecisions {
			out.Notes, out.Warnings = appendUnique(out.Notes, a.Notes), appendUnique(out.Warnings, a.Warnings)
		}
		if len(all) > 1 {
			d := o.decidingProxy()
			out.PossibleDecisions = append(out.PossibleDecisions, conditionalDecision{
				Condition: o.condition, Decision: d.Decision, Reason: d.Reason, DecidingPolicy: d.DecidingPolicy,
				ClosestAllowRule: d.ClosestAllowRule, DecidingProxy: d.DecidingProxy,
			})
		}
	}
	switch {
	case all[0].variesByPod:
	case out.Decision == undeterminedDecision &&
		slices.ContainsFunc(all, func(o proxyPathDecision) bool { return proxypath.IsPortCondition(o.condition) }):
		out.Reason = "the decision depends on the port or on which PeerAuthentication applies"
		out.Notes = append(out.Notes,
			"specify the port with --port, and pass only the PeerAuthentications that are applied")
	case out.Decision == undeterminedDecision:
		out.Notes = append(out.Notes, "add the Service, its Namespace and its pods to the input, or set the data "+
			"plane mode with --pods ambient or --pods sidecar")
	case len(all) > 1:
		out.Notes = append(out.Notes, fmt.Sprintf("the input does not show which proxies enforce the policies, but "+
			"the decision is the same for all %d possible setups", len(all)))
	}
	return &out
}

func appendUnique(a, b []string) []string {
	for _, s := range b {
		if !slices.Contains(a, s) {
			a = append(a, s)
		}
	}
	return a
}
