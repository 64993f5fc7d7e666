package lint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file has the checks for policies that ztunnel enforces, other than the pitfalls that
// package istio finds for the workloads in the input.

// checkZtunnelTrustDomain reports the principals in p that rely on the aliases of the trust
// domain, if the mesh may run a release that does not expand those for ztunnel.
func (l *linter) checkZtunnelTrustDomain(p *lintedPolicy, e *istio.Enforcement) {
	releases := l.manifests.Mesh.Releases()
	domains := l.manifests.TrustDomains()
	hasOnlyDefault := slices.Equal(domains, []string{manifest.DefaultTrustDomain})
	if hasOnlyDefault || allMatch(releases, istio.Version.ExpandsAliasesAtZtunnel) || !l.reachesZtunnel(p, e) {
		return
	}
	mayExpand := slices.ContainsFunc(releases, istio.Version.ExpandsAliasesAtZtunnel)
	const since = "Istio 1.30.9, 1.31.5 and 1.32.1"

	for _, t := range l.constraints(p) {
		if canonicalFieldName(&t) != "principals" {
			continue
		}
		forEachValue(t, func(value, field string, isNegated bool) {
			list := t.Values
			if isNegated {
				list = t.NotValues
			}
			rest, isInDefault := strings.CutPrefix(value, manifest.DefaultTrustDomain+"/")
			isForeign := isInDefault && !slices.Contains(domains, manifest.DefaultTrustDomain)
			switch {
			case isForeign && l.isZtunnelOnly(&p.Policy.Policy, e):
				message := fmt.Sprintf("%q matches no client: the mesh's trust domain is %s, "+
					"and ztunnel treats cluster.local as an alias for it only since %s", value, domains[0], since)
				if mayExpand {
					message = fmt.Sprintf("%q works only since %s: the mesh's trust domain is %s, "+
						"and ztunnel did not treat cluster.local as an alias for it before; name your release with --istio", value, since, domains[0])
				}
				v := lintedPolicyValue{p, value, field, false, nil}
				v.suggest(l, findingid.ForeignDomainAtZtunnel, message, domains[0]+"/"+rest)
			case mayExpand && !l.hasFinding(p, findingid.ForeignDomainAtZtunnel):
				isListed := func(principal string) bool { return slices.Contains(list, principal) }
				missing := slices.DeleteFunc(istio.ExpandAliases([]string{value}, domains), isListed)
				if len(missing) > 0 {
					l.reportFinding(p, findingid.ForeignDomainAtZtunnel, field,
						fmt.Sprintf("at ztunnel, %q also matches %s only since %s", value, quoteList(missing), since),
						"name your release with --istio, or list each principal in all of the mesh's trust domains")
				}
			}
		})
	}
}

// checkMeshWideMTLS reports the PeerAuthentications that ztunnel ignores in a release that the
// mesh may run.
func (l *linter) checkMeshWideMTLS() {
	if allMatch(l.manifests.Mesh.Releases(), istio.Version.AppliesEmptySelectorAtZtunnel) {
		return
	}
	for _, o := range l.manifests.MeshWideMTLSWithSelector() {
		l.reportObject(o, findingid.EmptySelector,
			"The effect of an empty selector ({}) depends on the Istio release. Before 1.30.10, 1.31.6 and 1.32.2, "+
				"ztunnel ignores this PeerAuthentication in other namespaces, so their pods may accept plaintext.",
			"Remove the selector to apply the PeerAuthentication to the whole mesh.")
	}
}

// isInOtherDomain reports whether the principal wide names a trust domain, and narrow does not
// start with that. Only an alias can then make wide match all that narrow does.
func isInOtherDomain(wide, narrow string) bool {
	domain, _, hasPath := strings.Cut(wide, "/")
	return hasPath && !strings.HasPrefix(domain, "*") && !strings.HasPrefix(narrow, domain+"/")
}

// reachesZtunnel reports whether the input shows that ztunnel is among the proxies that enforce p.
func (l *linter) reachesZtunnel(p *lintedPolicy, e *istio.Enforcement) bool {
	isZtunnel := func(by istio.EnforcedBy) bool { return by.Enforcer == istio.ByZtunnel }
	return slices.ContainsFunc(e.By, isZtunnel) || l.isZtunnelOnly(&p.Policy.Policy, e)
}

// isZtunnelOnly reports whether ztunnel is the only kind of proxy that enforces
// the policy p. If the policy's pods are not in the manifests, the result is
// based on the data plane mode of the policy's Namespace.
func (l *linter) isZtunnelOnly(p *istio.Policy, e *istio.Enforcement) bool {
	if len(e.By) > 0 {
		return !slices.ContainsFunc(e.By, func(by istio.EnforcedBy) bool { return by.Enforcer != istio.ByZtunnel })
	}
	return len(l.manifests.Workloads(p.Namespace)) == 0 && l.isForAmbientNamespace(p)
}

// isForAmbientNamespace reports whether p selects pods other than gateways, in a Namespace
// that is in ambient mode.
func (l *linter) isForAmbientNamespace(p *istio.Policy) bool {
	labels := p.Spec.GetSelector().GetMatchLabels()
	return len(manifest.TargetRefs(p)) == 0 && p.Namespace != l.manifests.RootNamespace() &&
		l.manifests.DataplaneMode(p.Namespace) == istio.Ambient &&
		!l.manifests.IsGateway(p.Namespace, labels) && !l.manifests.SelectsGateway(p.Namespace, labels)
}

// pitfallsOfUnlistedPods returns the pitfalls of p for pods that are not in the input, although
// their Namespace shows them to be in ambient mode. Those are the DENY rules that close such
// pods, and the rules whose effect depends on a patch release that is not known.
func (l *linter) pitfallsOfUnlistedPods(p *lintedPolicy, e *istio.Enforcement) []istio.Pitfall {
	known := &l.manifests.Mesh
	dependsOnRelease := len(known.Releases()) > 1 &&
		len(known.Version.ChangesAtZtunnel(&p.Policy.Policy, l.manifests.TrustDomains())) > 0
	if !p.isDeny() && !dependsOnRelease {
		return nil
	}
	namespace, ok := l.namespaceOfUnlistedPods(p, e)
	if !ok {
		return nil
	}
	anyPod := istio.Workload{
		Namespace: namespace,
		Name:      "*",
		Labels:    p.Spec.GetSelector().GetMatchLabels(),
		Mode:      istio.Ambient,
	}
	mesh := istio.Mesh{
		RootNamespace: l.manifests.RootNamespace(),
		Version:       known.Version,
		AnyPatch:      known.AnyPatch,
		Workloads:     []istio.Workload{anyPod},
	}
	return slices.DeleteFunc(mesh.WhoEnforces(&p.Policy.Policy).Traps, func(t istio.Pitfall) bool {
		switch t.ID {
		case findingid.DenyL7AtZtunnel:
			return false
		case findingid.L7AtZtunnel, findingid.TrustDomainsAtZtunnel:
			return !dependsOnRelease
		}
		return true
	})
}

// namespaceOfUnlistedPods returns a Namespace in ambient mode that may have pods for p, if the
// input lacks those.
func (l *linter) namespaceOfUnlistedPods(p *lintedPolicy, e *istio.Enforcement) (string, bool) {
	if p.Namespace != l.manifests.RootNamespace() {
		hasPods := slices.ContainsFunc(e.By, func(by istio.EnforcedBy) bool { return by.Enforcer != istio.ByGateway })
		return p.Namespace, !hasPods && len(e.Unknown) > 0 && l.isForAmbientNamespace(&p.Policy.Policy)
	}

	// A selector in the root namespace is usually meant for a gateway there.
	isMeshWide := len(p.targetRefs) == 0 && len(p.Spec.GetSelector().GetMatchLabels()) == 0
	if !isMeshWide || l.reachesZtunnel(p, e) {
		return "", false
	}
	for _, namespace := range l.manifests.Namespaces() {
		if l.manifests.DataplaneMode(namespace) == istio.Ambient && len(l.manifests.Workloads(namespace)) == 0 {
			return namespace, true
		}
	}
	return "", false
}

// closesPods reports whether one of pitfalls says that ztunnel widens the DENY rule at the
// given field, such as rules[0].
func closesPods(pitfalls []istio.Pitfall, rule string) bool {
	return slices.ContainsFunc(pitfalls, func(t istio.Pitfall) bool {
		return t.ID == findingid.DenyL7AtZtunnel && strings.HasPrefix(t.Field, rule+".")
	})
}
