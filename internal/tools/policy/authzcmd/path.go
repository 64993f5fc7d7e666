package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A proxyDecision is the result of evaluating a request at one proxy.
type proxyDecision struct {
	*checkResult
	request checker
	// proxy is nil for a filter chain from a config_dump, and when no proxy
	// enforces any policy.
	proxy *proxypath.Proxy
}

// A proxyChainResult is the result of evaluating a request along one sequence
// of proxies. It includes every proxy on the path, even those after a denial,
// which the request would not reach.
type proxyChainResult struct {
	appliesWhenText string
	// somePods is true if this is one of several paths that all exist, each for
	// different pods.
	somePods bool
	// routing says where the request goes, if a route diverts it.
	routing        string
	proxyDecisions []*proxyDecision
	// final is the index in proxies of the proxy that makes the decision.
	final int
}

func (r *proxyChainResult) finalDecision() *proxyDecision {
	return r.proxyDecisions[r.final]
}

// evaluateProxyPaths evaluates the request on each sequence of proxies that it
// may pass through. It returns the overall result and the decision of each
// proxy in each sequence.
func (ch *checker) evaluateProxyPaths(c *cobra.Command) (*checkResult, []proxyChainResult, error) {
	if _, err := parsePodMode(ch.proxy.dataplane); err != nil {
		return nil, nil, err
	}
	options := ch.pathOptions()
	evaluation, all, err := ch.evaluateWith(c, options)
	if err != nil {
		return nil, nil, err
	}
	decision, _ := evaluation.PolicyDecision()
	out := mergeDecisions(all, decision == proxypath.DependsOnProxyPath)
	ch.addPathNotes(out, evaluation.Chains)
	out.addUnknowns(evaluation.DecidingUnknowns())
	if out.Decision == undeterminedDecisionLabel {
		out.Notes = append(out.Notes, evaluation.NextStep(ch.manifests, options, ch.retry(c)))
	}
	return out, all, nil
}

// pathOptions returns the options for finding the proxies on the request's path.
func (ch *checker) pathOptions() proxypath.Options {
	pods, _ := parsePodMode(ch.proxy.dataplane) //nolint:errcheck // evaluateProxyPaths reports the error.
	options := proxypath.Options{
		TargetOptions:  ch.proxy.TargetOptions,
		Port:           ch.request.Port,
		UsualProtocol:  !ch.proxy.hasHTTPOnlyFlag,
		ClientIdentity: ch.request.ClientIdentity,
		ClientWorkload: ch.clientWorkload,
		DefaultPodMode: pods,
		Anonymous:      !ch.fromGateway,
		OmitPortNote:   ch.isBrief && !ch.input.verbose,
	}
	options.TCP = options.TCP || ch.request.Query.IsTCPConnection
	return options
}

// requestToEvaluate returns the request as the client sends it.
func (ch *checker) requestToEvaluate() *query.Query {
	request := ch.request.Query
	if ch.request.token != "" {
		request.Claims = map[string]any{} // marks the token until a proxy removes it
	}
	return &request
}

// retry returns a function that evaluates the request with other options.
func (ch *checker) retry(c *cobra.Command) func(proxypath.Options) (*proxypath.AuthzResultsByPath, error) {
	return func(o proxypath.Options) (*proxypath.AuthzResultsByPath, error) {
		trial := *ch
		trial.request.Port = o.Port
		result, _, err := trial.evaluateWith(c, o)
		return result, err
	}
}

// addPathNotes adds to out what the user should know about the paths of plan.
func (ch *checker) addPathNotes(out *checkResult, plan *proxypath.Chains) {
	to := plan.Destination
	if out.Decision == "ALLOW" && to.Kind != "Workload" && to.Name != "*" &&
		!ch.manifests.Defines(to) && !ch.manifests.IsTargeted(to) {
		out.Warnings = append(out.Warnings, manifest.ObjectName(to)+" is not in the input and no policy targets it, so other policies may apply to it")
	}
	switch {
	case ch.request.ClientIdentity == "" && plan.RejectsPlaintext():
		out.Notes = append(out.Notes,
			"without --source, the client has no identity and can only send plaintext; to check a client in the mesh, pass --source NAMESPACE/ACCOUNT")
	case ch.request.ClientIdentity != "" && plan.IgnoresIdentity:
		out.Notes = append(out.Notes, "the gateway's listener does not use mutual TLS, so its policies do not see the client's identity")
	}
	for _, w := range plan.Paths {
		if w.Routing != "" && !strings.HasSuffix(out.Reason, w.Routing) {
			out.Notes = appendUnique(out.Notes, []string{w.Routing})
		}
	}
}

// evaluateWith evaluates the request on the paths that options describe.
func (ch *checker) evaluateWith(
	c *cobra.Command, options proxypath.Options,
) (*proxypath.AuthzResultsByPath, []proxyChainResult, error) {
	judge := proxypath.Evaluator{Manifests: ch.manifests}
	plan, err := judge.PossibleProxyPaths(options)
	if err != nil {
		return nil, nil, err
	}
	if judge.Normalization, err = normalizationOptions(ch.manifests, ch.proxy.pathNormalization); err != nil {
		return nil, nil, err
	}
	plan = plan.For(&ch.request.Query)
	proxies := map[*proxypath.Proxy]*proxyDecision{}
	for i, w := range plan.Paths {
		for j := range w.Proxies {
			if proxies[&w.Proxies[j]], err = ch.newProxyDecision(plan, &w.Proxies[j], i+j == 0); err != nil {
				return nil, nil, err
			}
		}
	}
	judge.Authenticate = func(p *proxypath.Proxy, queryAtProxy *query.Query) (string, error) {
		return proxies[p].authenticateRequest(queryAtProxy)
	}
	evaluation, err := judge.Evaluate(options, ch.requestToEvaluate())
	if err != nil {
		return nil, nil, err
	}
	var all []proxyChainResult
	for i, evaluated := range evaluation.Results {
		r := proxyChainResult{
			appliesWhenText: plan.Paths[i].AppliesWhenText,
			somePods:        plan.VariesOnlyByPod,
			routing:         plan.Paths[i].Routing,
		}
		decider := proxypath.DecidingResult(evaluated)
		for j := range evaluated {
			d := proxies[evaluated[j].Proxy]
			d.populateFromProxyResult(c, &evaluated[j])
			r.proxyDecisions = append(r.proxyDecisions, d)
			if &evaluated[j] == decider {
				r.final = j
			}
		}
		if len(evaluated) == 0 {
			a, err := ch.decideWithoutPolicies(plan)
			if err != nil {
				return nil, nil, err
			}
			r.proxyDecisions = []*proxyDecision{a}
		}
		// The destination may have policies that a diverted request does not reach.
		d := r.finalDecision()
		if r.routing != "" && d.Decision == "ALLOW" && len(d.request.authzContext.authzChain) == 0 {
			d.Reason = "no policy sees the request: " + r.routing
		}
		all = append(all, r)
	}
	return evaluation, all, nil
}

// describeURLRewritesAtGateways returns notes for the user about gateway routes
// to destination that would rewrite the request's path or host. Each note gives
// the authorization decision for the rewritten request.
//
// There are no notes if the user specified a client. If that client is such a
// gateway, the rewrite has already been applied to the request. For any other
// client, the rewrite is irrelevant.
func (ch *checker) describeURLRewritesAtGateways(c *cobra.Command, destination istio.Object) ([]string, error) {
	if ch.request.ClientIdentity != "" || ch.request.Query.IsTCPConnection {
		return nil, nil
	}
	var out []string
	for _, v := range ch.manifests.GatewayHosts(destination) {
		rule := v.Select(&ch.request.Query)
		if rule == nil || !v.Serves(ch.request.Host) || !slices.ContainsFunc(rule.Backends, func(b mesh.Backend) bool {
			to, _ := ch.manifests.ServiceForHost(b.Host, rule.Route.Namespace)
			return to == destination
		}) {
			continue
		}
		rewrittenRun := *ch
		rewrittenRun.request.Query = rule.Apply(ch.request.Query)
		rewrittenRun.fromGateway = true
		host, path := rewrittenRun.request.Host, rewrittenRun.request.Path
		if host == ch.request.Host && path == ch.request.Path {
			continue
		}
		gatewayResult, _, err := rewrittenRun.evaluateProxyPaths(c)
		if err != nil {
			return nil, err
		}
		out = appendUnique(out,
			[]string{fmt.Sprintf("this decision is for requests from inside the mesh. "+
				"For requests through gateway %s, %s (%s) rewrites the request to path %s and host %s, and the decision is %s",
				v.Gateway, rule.Route, rule.Route.Location, path, cmp.Or(host, "none"),
				gatewayResult.Decision)})
	}
	return out, nil
}

// newProxyDecision prepares to evaluate the request at the proxy p. It compiles
// the proxy's policies and returns a proxyDecision without a result.
//
// Set first for the first proxy only. That call compiles every policy in the
// manifests, not just those for p, so that all invalid policies are reported.
func (ch *checker) newProxyDecision(plan *proxypath.Chains, p *proxypath.Proxy, first bool) (*proxyDecision, error) {
	d := &proxyDecision{request: *ch, proxy: p}
	ac := &proxyAuthzConfig{
		manifests:       ch.manifests,
		target:          &p.Target,
		isTCP:           p.Target.TCP || p.Enforcer == istio.ByZtunnel,
		destinationPort: p.Port,
	}
	policies := ch.manifests.PoliciesFor(&p.Target.Target)
	if first {
		ac.notes = slices.Clone(plan.AssumptionNotes)
		ac.servicePort = plan.DestinationPort
		policies = ch.manifests.IstioPolicies()
	}
	if err := ch.proxy.compilePolicies(ac, policies); err != nil {
		return nil, err
	}
	d.request.authzContext = ac
	d.request.request.Query = p.ToRequestAsReceived(ch.request.Query)
	if d.request.request.Path != ch.request.Path || d.request.request.Host != ch.request.Host {
		ac.isRewritten = true
		ac.notes = append(ac.notes, fmt.Sprintf("a route rewrites the request, so %s sees path %s and host %s", p,
			d.request.request.Path, cmp.Or(d.request.request.Host, "none")))
	}
	d.checkResult = d.request.newUndecidedResult()
	return d, nil
}

// authenticateRequest simulates this proxy's JWT filter for the token given on
// the command line. It stores the token's claims in queryAtProxy, the request
// as this proxy sees it. If the proxy would reject the token, it returns the
// reason.
func (d *proxyDecision) authenticateRequest(queryAtProxy *query.Query) (rejection string, err error) {
	if queryAtProxy.Claims == nil {
		d.request.request.token = ""
	}
	d.request.request.Query = *queryAtProxy
	d.request.request.Claims = nil
	d.request.verifiedClaims = nil
	rejected, err := d.request.simulateJWTFilter(d.checkResult)
	queryAtProxy.Claims = d.request.verifiedClaims
	if rejected {
		return d.Reason, err
	}
	return "", err
}

// populateFromProxyResult converts evaluated, the result of checking the
// request at one proxy, to the output of "authz check" and stores it in the
// receiver. The output describes the request and whether the proxy allows,
// denies or rejects it.
func (d *proxyDecision) populateFromProxyResult(c *cobra.Command, evaluated *proxypath.ProxyResult) {
	p := evaluated.Proxy
	request, err := d.request.request.ToAuthzRequest(
		d.request.authzContext.normalization)
	if err == nil {
		d.Request = d.request.describeRequest(request)
	}
	switch {
	case p.RejectionReason != "":
		d.setRejected(0, p.RejectionReason)
	case errors.Is(err, query.ErrInvalidPath):
		d.setRejected(400, nulInPathReason)
	case evaluated.RejectReason != "":
		d.setRejected(cmp.Or(d.HTTPStatus, 400), evaluated.RejectReason)
	default:
		d.request.authzContext.authzChain = evaluated.Rules.AuthzFilterChain
		d.request.describeDecision(c, d.checkResult, evaluated.Request)
		if evaluated.Rules.TestsInternalAddress {
			d.Notes = append(slices.Clip(d.Notes), internalAddressNote)
		}
	}
	if p.Enforcer != istio.ByWaypoint {
		proxyName := p.String()
		if p.WaypointIdentity != "" {
			proxyName += ", which sees the waypoint " + p.WaypointIdentity + " as the client"
		}
		d.Reason = "at " + proxyName + ": " + d.Reason
		if p.Enforcer == istio.ByZtunnel && d.Decision == "DENY" && p.RejectionReason == "" {
			d.describeZtunnelDenial(p)
		}
		d.DecidingProxy = &proxySummary{
			Kind:           p.Enforcer.String(),
			Name:           p.GatewayOrWorkload.String(),
			ClientIdentity: d.request.request.ClientIdentity,
		}
	}
}

const internalAddressNote = "before Istio 1.30.8 and 1.31.4, an Envoy waypoint compares ipBlocks and source.ip with an internal address, which is in no range"

// describeZtunnelDenial updates the receiver for a connection that the ztunnel
// p denies. It sets ResponseCodeDetails to the message that ztunnel would log.
// For an HTTP request that arrives through a waypoint, it also sets HTTPStatus
// to 503, the status that the client would get.
func (d *proxyDecision) describeZtunnelDenial(p *proxypath.Proxy) {
	d.ResponseCodeDetails = "connection closed due to policy rejection: allow policies exist, but none allowed"
	if d.DecidingPolicy != nil {
		d.ResponseCodeDetails = "connection closed due to policy rejection: explicitly denied by: " +
			d.DecidingPolicy.Namespace +
			"/" + d.DecidingPolicy.Name
	}
	if p.WaypointIdentity != "" && !p.Target.TCP {
		d.HTTPStatus = 503 // the waypoint cannot connect upstream
	}
}

// decideWithoutPolicies returns the decision for a request that passes no proxy
// with policies. It still compiles the policies, so that errors in the input
// are reported.
func (ch *checker) decideWithoutPolicies(plan *proxypath.Chains) (*proxyDecision, error) {
	t := manifest.Target{
		Object: plan.Destination,
		Target: istio.Target{
			Version:       ch.proxy.Version,
			RootNamespace: ch.manifests.RootNamespace(),
			Objects:       []istio.Object{plan.Destination},
		},
	}
	ac := &proxyAuthzConfig{
		manifests:       ch.manifests,
		target:          &t,
		destinationPort: plan.DestinationPort,
		servicePort:     plan.DestinationPort,
		isTCP:           plan.IsPlainTCP,
		notes:           plan.AssumptionNotes,
	}
	if err := ch.proxy.compilePolicies(ac, ch.manifests.IstioPolicies()); err != nil {
		return nil, err
	}
	ac.authzChain = nil
	ac.noProxyEvaluatesRequest = true
	d := &proxyDecision{request: *ch}
	d.request.authzContext = ac
	d.request.request.Port = plan.DestinationPort
	var err error
	d.checkResult, err = d.request.evaluateChain(nil)
	return d, err
}

// displayedPath picks one result to show when a request could follow several
// routes through the proxies and all routes give the same decision. It prefers
// the first route on which the deciding proxy has any policies. If there is
// none, it returns the first route.
func displayedPath(all []proxyChainResult) *proxyChainResult {
	for i := range all {
		if len(all[i].finalDecision().request.authzContext.authzChain) > 0 {
			return &all[i]
		}
	}
	return &all[0]
}

// mergeDecisions combines the authorization results for all sequences of
// proxies that the request may pass through. If pathsDisagree is true, the
// combined decision is DEPENDS, which means that it cannot be determined from
// the manifests.
func mergeDecisions(all []proxyChainResult, pathsDisagree bool) *checkResult {
	path := displayedPath(all)
	first := path.finalDecision()
	out := *first.checkResult
	// A dry-run denial matters at any proxy, not only at the one that decides.
	for _, a := range path.proxyDecisions {
		if out.Decision == "ALLOW" && !out.deniedByDryRun() && a.deniedByDryRun() {
			out.DryRunDenyResult = a.DryRunDenyResult
			out.DryRunAllowResult = a.DryRunAllowResult
		}
	}
	if pathsDisagree {
		out = checkResult{Decision: undeterminedDecisionLabel, Target: first.Target, Request: first.Request}
		switch {
		case path.somePods:
			out.Reason = "the decision differs between pods"
		case slices.ContainsFunc(all, func(o proxyChainResult) bool {
			return proxypath.ConditionVariesByPort(o.appliesWhenText)
		}):
			out.Reason = "the decision depends on the port or on which PeerAuthentication applies"
		default:
			out.Reason = "the decision depends on which proxies enforce the policies, and the input does not show that"
		}
	}
	out.Notes = nil
	out.Warnings = nil
	for i := range all {
		r := &all[i]
		for _, a := range r.proxyDecisions {
			out.Notes = appendUnique(out.Notes, a.Notes)
			out.Warnings = appendUnique(out.Warnings, a.Warnings)
		}
		if len(all) > 1 {
			out.PossibleDecisions = append(out.PossibleDecisions, r.finalDecision().asCase(r.appliesWhenText))
		}
	}
	if len(all) > 1 && !pathsDisagree && !path.somePods {
		out.Notes = append(out.Notes,
			fmt.Sprintf("the input does not show which proxies enforce the policies, but the decision is the same for all %d possible setups", len(all)))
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
