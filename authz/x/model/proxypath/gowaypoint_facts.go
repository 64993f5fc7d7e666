package proxypath

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// gowaypoint is stricter than Envoy. So a waypoint's implementation is a fact like a port,
// and so is whether the client is a gateway, whose x-forwarded-for gowaypoint trusts.

// The values of [ClientRole].
const (
	gatewayRole     = "gateway"
	applicationRole = "application"
)

// withClientRole returns q with the field FromGateway, and whether the input shows its value.
// That is not needed unless q is forwarded.
func (e *Evaluator) withClientRole(o Options, q query.Query) (_ query.Query, isKnown bool) {
	if !q.IsForwarded() || q.NotGateway {
		return q, true
	}
	role := e.roleOf(o, q.ClientIdentity)
	q.FromGateway = role == gatewayRole
	if role != "" {
		return q, true
	}
	// A user who states the remote address of an unknown client takes it to be trusted.
	q.FromGateway = q.RemoteIP.IsValid() && !q.RemoteIPIsClaimed
	return q, q.FromGateway
}

// roleOf returns the [ClientRole] of the client with the given identity, or "" if the input
// does not show it.
func (e *Evaluator) roleOf(o Options, identity string) string {
	key := clientRoleCacheKey{identity, o.ClientWorkload}
	if role, known := e.clientRoles[key]; known {
		return role
	}

	role := ""
	o.ClientIdentity = identity
	isGateway := func(c client) bool { return c.isGateway }
	if slices.ContainsFunc(classifyClient(e.Manifests, istio.Object{}, &o), isGateway) {
		role = gatewayRole
	} else if len(workloadsOf(e.Manifests, podOf(identity))) > 0 {
		role = applicationRole
	}
	if e.clientRoles == nil || len(e.clientRoles) >= maxCacheEntries {
		e.clientRoles = map[clientRoleCacheKey]string{}
	}
	e.clientRoles[key] = role
	return role
}

type clientRoleCacheKey struct{ identity, workload string }

// mayRunGowaypoint reports whether gowaypoint decides at w under p, or would if the missing
// implementation of w were gowaypoint.
func mayRunGowaypoint(w *query.Waypoint, p query.Prediction) bool {
	if p == query.EnvoyUnlessShown {
		p = query.GowaypointUnlessShown
	}
	return w != nil && w.RunsGowaypoint(p)
}

// addGowaypointFacts adds the facts that q lacks at the waypoint w, whose policies have the
// given tests. showProxy is the usual remedy if the proxy of w is not known.
func (facts *MissingFacts) addGowaypointFacts(
	w *query.Waypoint, tested *factTests, q *query.Query, knowsRole bool, showProxy string,
) {
	if !mayRunGowaypoint(w, q.Prediction) {
		return
	}
	choose := func(f Fact, step string, values ...string) {
		if !slices.ContainsFunc(*facts, func(other MissingFact) bool { return other.Fact == f }) {
			*facts = append(*facts, MissingFact{Fact: f, Values: values, isChoice: true, step: step})
		}
	}
	if !w.RunsGowaypoint(q.Prediction) {
		choose(WaypointProxy, cmp.Or(w.StepToShow, showProxy), string(query.Envoy), string(query.Gowaypoint))
	}
	if !knowsRole && tested.testsRemoteIP && w.TrustedGateways == nil {
		choose(ClientRole, stepToShowRole(q.ClientIdentity), gatewayRole, applicationRole)
	}
}

// maxClientAddresses is the number of addresses that are cheaper to try than to narrow down.
const maxClientAddresses = 4

// narrowClientAddresses reduces many values of a [ClientAddress] that only restricts q to
// two. Otherwise, a rule for each partner's block would make each line of a log cost one
// trial for each rule.
//
// The forwarded address is then the best value, because it adds no restriction. An unknown
// address is the worst. If they agree, so do all values.
func (facts MissingFacts) narrowClientAddresses(q query.Query, decide Decider) error {
	i := slices.IndexFunc(facts, func(f MissingFact) bool { return f.onlyRestricts && !f.areReal })
	isAboutRequest := func(f MissingFact) bool { return !f.isChoice && !f.onlyRestricts }
	if i < 0 || len(facts[i].Values) <= maxClientAddresses || slices.ContainsFunc(facts, isAboutRequest) {
		return nil
	}

	// These are the choices with which the address matters.
	if q.Prediction == query.EnvoyUnlessShown {
		q.Prediction = query.GowaypointUnlessShown
	}
	forwarded := cmp.Or(q.RemoteIP, q.ForwardedFor())
	decideFrom := func(address netip.Addr) (string, error) {
		q.SourceIP = address
		return decide(q)
	}
	best, errBest := decideFrom(forwarded)
	worst, errWorst := decideFrom(netip.Addr{})
	if err := cmp.Or(errBest, errWorst); err != nil {
		return err
	}

	values := facts[i].Values
	facts[i].Values = []string{forwarded.String()}
	for k := 0; best != worst && k < len(values); k++ {
		outcome, err := decideFrom(netip.MustParseAddr(values[k]))
		if err != nil || outcome != best {
			facts[i].Values = append(facts[i].Values, values[k])
			return err
		}
	}
	return nil
}

// PassesEnvoy reports whether a waypoint in a has policies, and is known to run Envoy.
func (a *AuthzResultsByPath) PassesEnvoy() bool {
	for r := range a.allResults() {
		if r.runtime != nil && r.runtime.Implementation == query.Envoy && len(r.Rules.AuthzFilterChain) > 0 {
			return true
		}
	}
	return false
}

// TestsInternalAddress reports whether a waypoint in a has rules with
// [ProxyRules].TestsInternalAddress. Envoy can then deny what gowaypoint allows.
func (a *AuthzResultsByPath) TestsInternalAddress() bool {
	for r := range a.allResults() {
		if r.Rules.TestsInternalAddress {
			return true
		}
	}
	return false
}

// maxExplainedClauses bounds the work of explaining one denial.
const maxExplainedClauses = 1000

// ExplainDenial returns the reason why the policies of r deny its request.
func (r *ProxyResult) ExplainDenial() string {
	why := r.Rules.AuthzFilterChain[r.Verdict.Stage].Enforced.Why(r.Request, maxExplainedClauses)
	why.Decision.Reading = r.Verdict.Reading // only the whole chain knows the remedies
	return reasontext.ExplainWithValues(why)
}

// GowaypointWarning returns a sentence about r.OnGowaypoint, or "" if that is nil.
func (r *Resolution) GowaypointWarning() string {
	other := r.OnGowaypoint
	if other == nil {
		return ""
	}
	if r.Result != nil && r.outcome == string(Deny) && r.Result.TestsInternalAddress() {
		return "gowaypoint may allow this request, because it tests the client's address"
	}
	if other.Doubt != nil {
		return "gowaypoint may deny this request, but Envoy does not: " + other.Doubt.Reason()
	}
	if other.Result != nil {
		for _, at := range slices.Concat(other.Result.Results...) {
			if at.runtime != nil && at.RejectReason == "" && !at.Verdict.Allowed {
				return "gowaypoint denies this request, but Envoy does not: " + at.ExplainDenial()
			}
		}
	}
	return "gowaypoint decides this request differently than Envoy"
}

// runtimeOf returns what decides at the waypoint p besides its policies, and notes the
// settings that have no effect there.
func (f *pathFinder) runtimeOf(p *Proxy) *query.Waypoint {
	w := f.manifests.WaypointRuntimeFor(p.GatewayOrWorkload, p.Target.Objects...)
	isForAnyService := f.foundPaths.Destination.Kind == "Gateway"
	w.ServesPod = len(w.Called) == 0 && !isForAnyService
	name := p.GatewayOrWorkload.Namespace + "/" + p.GatewayOrWorkload.Name
	for _, mistake := range w.Mistakes {
		f.addNote("at waypoint %s, %s", name, mistake)
	}
	if len(w.Called) == 0 && isForAnyService && len(w.KeepEscapedSlashes) > 0 {
		f.addNote("%s of waypoint %s applies only if the destination is a Service", proxysetting.KeepEscapedSlashes, name)
	}
	return &w
}
