package policydiff

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A backend sees the identity of the gateway that forwards a request. This file finds the
// new paths that reach a backend with another identity than an old path does.

// pathsBehindGateways returns what the old paths in group look like to the backend of p. It
// returns nil if they all have the identity of p, or if that is unknown.
func (e *resourceEdits) pathsBehindGateways(p *routedPath, group []routedPath) (all []accessPath) {
	own := gatewayIdentity(e.after.Manifests, p.entry)
	backend := e.oldName(p.backend)
	if !p.atGateway || own == "" || e.before.Manifests.Service(backend) == nil {
		return nil
	}
	for i := range group {
		old := &group[i]
		identity := own // Compare covers a gateway whose own identity changes
		if old.entry != e.oldName(p.entry) {
			identity = gatewayIdentity(e.before.Manifests, old.entry)
		}
		if identity != "" && old.mayLeadToSamePort(p) {
			all = append(all, old.behindGateway(e.before.Manifests, identity))
		}
	}
	if !slices.ContainsFunc(all, func(old accessPath) bool { return old.client != own }) {
		return nil
	}
	return all
}

// detourByIdentity compares p, as its backend sees it, with old.
func (e *resourceEdits) detourByIdentity(p *routedPath, old []accessPath) possibleDetour {
	set := e.after.Manifests
	return possibleDetour{
		accessPath: p.behindGateway(set, gatewayIdentity(set, p.entry)),
		description: fmt.Sprintf("%s reaches %s with the identity of %s, and may deliver",
			p.rule.Route, manifest.ObjectName(p.backend), manifest.ObjectName(p.entry)),
		content: e.contentOf(p),
		old:     old,
	}
}

// behindGateway returns the part of p that leads from its gateway to its backend.
func (p *routedPath) behindGateway(set *manifest.Set, identity string) accessPath {
	rest := accessPath{
		entry:        p.backend,
		port:         portLeadingTo(set, p.backend, p.targetPort),
		host:         anyHost,
		client:       identity,
		includesPods: true,
	}
	if !p.rule.ChangesRequest() { // otherwise its match does not describe what arrives
		rest.rule = p.rule
	}
	return rest
}

// gatewayIdentity returns the identity of a Gateway or of a gateway's pods, or "" if set
// does not show it.
func gatewayIdentity(set *manifest.Set, entry istio.Object) string {
	if g := set.GatewayByName(entry.Namespace, entry.Name); g != nil && entry.Kind == "Gateway" {
		return set.Principal(g.Namespace, manifest.GatewayAccount(g))
	}
	for _, w := range set.Workloads(entry.Namespace) {
		if workloadObject(w) == entry {
			return set.Principal(w.Namespace, w.ServiceAccount)
		}
	}
	return ""
}
