package exchange

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// This file applies the settings of package proxysetting.

// SetTrustedGateways sets the identities whose x-forwarded-for header is trusted. If
// there are none, the header of any client names the client's address. It is safe to call
// while requests are running, because the aliases of a trust domain can change.
func (px *Proxy) SetTrustedGateways(ids compiled.IdentityPatterns) { px.gateways.Store(&ids) }

// isFromGateway reports whether the peer is a gateway: one that the user has listed or,
// without a list, one of Istio's.
func (e *exchange) isFromGateway() bool {
	px, identity := e.fwd.proxy, e.fwd.rec.PeerPrincipal
	if listed := px.trustedGateways(); listed != nil {
		return listed.Matches(identity)
	}
	// The tunnel's workload was found by its address alone. That address may have passed to
	// another pod, or be that of a node or an east-west gateway. istiod may also have sent
	// the workload since the tunnel opened.
	workload := e.x.Conn.ClientWorkload
	if workload != nil && workload.Identity == identity {
		return workload.IsGateway
	}
	if px.LookupClient == nil {
		return false
	}
	workload = px.LookupClient(e.x.Conn.RemoteAddr.Addr().Unmap(), identity)
	return workload != nil && workload.IsGateway
}

// removeUntrustedHeaders removes the named headers from the request of a peer that the list
// omits. It keeps them for the policies, because Envoy's would deny the request for them.
func (e *exchange) removeUntrustedHeaders(names header.IDSet) {
	fields := &e.fwd.req.Fields
	if !fields.HasAny(names) {
		return
	}
	if e.x.UntrustedHeaders == nil {
		e.x.UntrustedHeaders = new(header.Fields)
	}
	for _, f := range fields.All() {
		if names.Has(f.WellKnownID) {
			e.x.UntrustedHeaders.AppendByID(f.WellKnownID, f.Value)
		}
	}
	fields.DelFunc(func(f *header.Field) bool { return names.Has(f.WellKnownID) })
}

// keepsEscapedSlashes reports whether the user has listed the Service that chain serves.
func (px *Proxy) keepsEscapedSlashes(chain *compiled.Chain) bool {
	service, ok := ServiceOfChain(px.Clusters, chain.Name)
	return ok && slices.Contains(px.KeepEscapedSlashes, service)
}

// ServiceOfChain returns the Service of the named filter chain, as an entry of
// [proxysetting.KeepEscapedSlashes]. It returns false if the chain serves no Service.
//
// A host does not show the namespace of a ServiceEntry, and a ServiceEntry can imitate the
// host of a Service. The cluster with the chain's name has the real names.
func ServiceOfChain(clusters *cluster.Manager, chain string) (proxysetting.Service, bool) {
	c := clusters.Get(chain)
	if c == nil {
		return proxysetting.Service{}, false
	}
	s := c.Service()
	if s == nil {
		return proxysetting.Service{}, false
	}
	return proxysetting.Service{Namespace: s.Namespace, Name: s.Name}, true
}
