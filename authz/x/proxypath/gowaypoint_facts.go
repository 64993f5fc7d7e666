package proxypath

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/proxysetting"
)

// gowaypoint is stricter than Envoy. So a waypoint's implementation is a fact like a port,
// and so is whether the client is a gateway, whose x-forwarded-for gowaypoint trusts.

// The values of [ClientRole].
const (
	gatewayRole     = "gateway"
	applicationRole = "application"
)

// ShowProxyStep says how the user can supply [WaypointProxy].
const ShowProxyStep = "the waypoint's Gateway, with the annotation sidecar.istio.io/proxyImage if it runs gowaypoint"

// withClientRole returns q with the field FromGateway, and whether the input shows its value.
// That is not needed unless q is forwarded.
func (e *Evaluator) withClientRole(o Options, q query.Query) (_ query.Query, isKnown bool) {
	if !q.IsForwarded() {
		return q, true
	}
	o.ClientIdentity = q.ClientIdentity
	clients := classifyClient(e.Manifests, istio.Object{}, &o)
	q.FromGateway = slices.ContainsFunc(clients, func(c client) bool { return c.isGateway })
	if q.FromGateway || len(workloadsOf(e.Manifests, podOf(q.ClientIdentity))) > 0 {
		return q, true
	}
	// A user who states the remote address of an unknown client takes it to be trusted.
	q.FromGateway = q.RemoteIP.IsValid() && !q.RemoteIPIsClaimed
	return q, q.FromGateway
}

// mayRunGowaypoint reports whether gowaypoint decides at w under p, or would if the missing
// implementation of w were gowaypoint.
func mayRunGowaypoint(w *query.Waypoint, p query.Prediction) bool {
	if p == query.EnvoyUnlessShown {
		p = query.GowaypointUnlessShown
	}
	return w != nil && w.RunsGowaypoint(p)
}

// addGowaypointFacts adds the facts that q lacks at the waypoint w, whose policies have the
// given constraints.
func (facts *MissingFacts) addGowaypointFacts(
	w *query.Waypoint, tested []dnf.Constraint, q *query.Query, knowsRole bool,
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
		choose(WaypointProxy, w.StepToShow, string(query.Envoy), string(query.Gowaypoint))
	}
	isRemoteIP := func(c dnf.Constraint) bool { return c.Attribute.Kind == dnf.RemoteIP }
	if !knowsRole && slices.ContainsFunc(tested, isRemoteIP) && w.TrustedGateways == nil {
		choose(ClientRole, "", gatewayRole, applicationRole)
	}
}

// passesEnvoy reports whether a waypoint in a has policies, and is known to run Envoy.
func (a *AuthzResultsByPath) passesEnvoy() bool {
	return slices.ContainsFunc(slices.Concat(a.Results...), func(r ProxyResult) bool {
		return r.runtime != nil && r.runtime.Implementation == query.Envoy && len(r.Rules.AuthzFilterChain) > 0
	})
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
