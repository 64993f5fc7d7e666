package authzcmd

import (
	"cmp"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/decompile"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// factFlags holds the flags that supply the facts of a request.
var factFlags = proxypath.Means{
	Fields: map[proxypath.Fact]string{
		proxypath.Host:               "pass --host HOST",
		proxypath.ClientAddress:      "pass --source-ip ADDRESS",
		proxypath.DestinationAddress: "pass --destination-ip ADDRESS",
		proxypath.Port:               "pass --port PORT",
		proxypath.ClientRole:         "pass --source NAMESPACE/ACCOUNT",
	},
	CanReadCluster: true,
}

// evaluateWithDoubts is like evaluateAsGiven, but the decision is DEPENDS if a missing fact
// or a guessed waypoint decides it.
func (ch *checker) evaluateWithDoubts(c *cobra.Command) (*checkResult, []proxyChainResult, error) {
	_, asGiven, err := ch.evaluateAsGiven(c)
	if err != nil {
		return nil, nil, err
	}
	resolution, err := ch.resolve(asGiven)
	if err != nil {
		return nil, nil, err
	}
	out, all, err := ch.withQuery(resolution.Query).evaluateAsGiven(c)
	if err != nil {
		return nil, nil, err
	}
	// The warning about another spelling also has advice.
	isAboutGowaypoint := func(warning string) bool { return strings.HasPrefix(warning, "gowaypoint ") }
	if warning := resolution.GowaypointWarning(); warning != "" && !slices.ContainsFunc(out.Warnings, isAboutGowaypoint) {
		out.Warnings = append(out.Warnings, warning)
	}
	doubt := resolution.Doubt
	if doubt == nil || (doubt.Guess != nil && out.Decision == undeterminedDecisionLabel) {
		return out, all, nil
	}
	var cases []conditionalDecision
	for _, p := range doubt.Possibilities {
		result, err := ch.evaluatePossibility(c, &p)
		if err != nil {
			return nil, nil, err
		}
		cases = append(cases, result.asCase(p.Condition))
	}
	out.markUncertain("", "")
	out.Reason = doubt.Reason()
	out.PossibleDecisions = cases
	out.dependsOnRelease = slices.Contains(doubt.Facts, proxypath.Release)
	out.DryRunAllowResult = nil
	out.DryRunDenyResult = nil
	out.Notes = doubt.Remedies(factFlags) // The others describe only one of the possibilities.
	return out, all, nil
}

// evaluatePossibility returns the result for p. If p has another waypoint, that is the
// waypoint's denial, because the pods may not know that waypoint.
func (ch *checker) evaluatePossibility(c *cobra.Command, p *proxypath.Possibility) (*checkResult, error) {
	trial := ch.withQuery(p.Query)
	if p.Release != istio.Newest {
		trial.manifests = ch.manifests.WithRelease(p.Release, false)
		trial.proxy.Version = p.Release
		out, _, err := trial.evaluateWithDoubts(c)
		return out, err
	}

	trial.proxy.Waypoint = cmp.Or(p.Waypoint, ch.proxy.Waypoint)
	out, paths, err := trial.evaluateAsGiven(c)
	for _, path := range paths {
		first := path.proxyDecisions[0]
		isWaypoint := first.proxy != nil && first.proxy.Enforcer == istio.ByWaypoint
		if p.Waypoint != "" && isWaypoint && first.Decision == "DENY" {
			return first.checkResult, nil
		}
	}
	return out, err
}

// withQuery returns a copy of ch for the request q.
func (ch *checker) withQuery(q query.Query) *checker {
	trial := *ch
	trial.request.Query = q
	trial.request.Claims = ch.request.Claims // They come from the token, at each proxy.
	return &trial
}

// resolve tries what the user's request leaves open. all is its result as given.
func (ch *checker) resolve(all []proxyChainResult) (proxypath.Resolution, error) {
	first := &all[0].proxyDecisions[0].request
	if first.authzContext.dumpChain != nil {
		return ch.resolveAtDump(first, all[0].finalDecision().HTTPStatus == http.StatusUnauthorized)
	}
	judge := proxypath.Evaluator{Manifests: ch.manifests, Normalization: first.authzContext.normalization}
	judge.Authenticate = func(p *proxypath.Proxy, seen *query.Query) (string, error) {
		d := &proxyDecision{checkResult: &checkResult{}, request: *ch}
		d.request.authzContext = &proxyAuthzConfig{manifests: ch.manifests, target: &p.Target}
		return d.authenticateRequest(seen)
	}
	return judge.Resolve(ch.pathOptions(), *ch.requestToEvaluate(), ch.clientAddresses())
}

// resolveAtDump is like resolve for a filter chain. atChain has evaluated the request there.
func (ch *checker) resolveAtDump(atChain *checker, isTokenRejected bool) (proxypath.Resolution, error) {
	ac := atChain.authzContext
	var policies []istio.Policy
	for _, p := range decompile.RecoverPolicies(rbacFilters(ac.dumpChain)) {
		policies = append(policies, p.Policy)
	}
	judge := proxypath.Evaluator{Manifests: ch.manifests}
	runtime := ac.manifests.ChainRuntime(ac.dumpChain)
	// The query has the chain's port, and the token's claims.
	return judge.ResolveAt(runtime, policies, atChain.request.Query, func(q query.Query) (string, error) {
		q.ArriveAt(runtime)
		request, err := q.ToAuthzRequest(ac.normalization)
		if err != nil || isTokenRejected {
			return "rejected", nil //nolint:nilerr // A rejection is a result.
		}
		v := ac.authzChain.Decide(request).IfProviderAllows()
		return fmt.Sprint(v.Allowed, v.Allowed && v.Custom != nil), nil
	})
}

// clientAddresses returns the addresses of the cluster's pods that --source names.
func (ch *checker) clientAddresses() []netip.Addr {
	if ch.clientWorkload == "" {
		return ch.manifests.AddressesOf(ch.request.ClientIdentity)
	}
	namespace := manifest.ClientNamespace(ch.request.ClientIdentity)
	return ch.manifests.PodAddresses[namespace+"/"+ch.clientName]
}
