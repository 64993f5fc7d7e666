package lint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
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
				if missing := slices.DeleteFunc(istio.ExpandAliases([]string{value}, domains), isListed); len(missing) > 0 {
					l.reportFinding(p, findingid.ForeignDomainAtZtunnel, field,
						fmt.Sprintf("at ztunnel, %q also matches %s only since %s", value, quoteList(missing), since),
						"name your release with --istio, or list each principal in all of the mesh's trust domains")
				}
			}
		})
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

// closuresOfUnlistedPods returns the pitfalls for the DENY rules of p that close pods which
// are not in the input, although their Namespace shows them to be in ambient mode.
func (l *linter) closuresOfUnlistedPods(p *lintedPolicy, e *istio.Enforcement) []istio.Pitfall {
	hasPods := slices.ContainsFunc(e.By, func(by istio.EnforcedBy) bool { return by.Enforcer != istio.ByGateway })
	if !p.isDeny() || hasPods || len(e.Unknown) == 0 || !l.isForAmbientNamespace(&p.Policy.Policy) {
		return nil
	}
	anyPod := istio.Workload{
		Namespace: p.Namespace,
		Name:      "*",
		Labels:    p.Spec.GetSelector().GetMatchLabels(),
		Mode:      istio.Ambient,
	}
	mesh := istio.Mesh{Version: l.manifests.Mesh.Version, Workloads: []istio.Workload{anyPod}}
	return slices.DeleteFunc(mesh.WhoEnforces(&p.Policy.Policy).Traps, func(t istio.Pitfall) bool {
		return t.ID != findingid.DenyL7AtZtunnel
	})
}

// closesPods reports whether one of pitfalls says that ztunnel widens the DENY rule at the
// given field, such as rules[0].
func closesPods(pitfalls []istio.Pitfall, rule string) bool {
	return slices.ContainsFunc(pitfalls, func(t istio.Pitfall) bool {
		return t.ID == findingid.DenyL7AtZtunnel && strings.HasPrefix(t.Field, rule+".")
	})
}
