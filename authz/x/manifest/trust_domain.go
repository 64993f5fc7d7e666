package manifest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/istioname"
)

// DefaultTrustDomain is the trust domain of a mesh that does not set one.
const DefaultTrustDomain = "cluster.local"

// TrustDomains returns the mesh's trust domain followed by its aliases. They come
// from [Options.TrustDomains] or the MeshConfig, and default to [DefaultTrustDomain].
func (s *Set) TrustDomains() []string {
	if len(s.givenTrustDomains) > 0 {
		return slices.Clone(s.givenTrustDomains)
	}
	own := cmp.Or(s.MeshConfig.GetTrustDomain(), DefaultTrustDomain)
	return append([]string{own}, s.MeshConfig.GetTrustDomainAliases()...)
}

// AssumesTrustDomain reports whether the trust domain is the default only because
// nothing states it. For example, a Helm command may set another one.
func (s *Set) AssumesTrustDomain() bool {
	domain := s.MeshConfig.GetTrustDomain()
	// A cluster's MeshConfig has the default values if it could not be read.
	isFallback := domain == DefaultTrustDomain && s.IsAnyUnreadable("ConfigMap")
	return len(s.givenTrustDomains) == 0 && (domain == "" || isFallback)
}

// ForeignPrincipal returns the result of [Set.ForeignPrincipalAmong] for the
// principals that the policies name.
func (s *Set) ForeignPrincipal() string {
	var named []string
	for i := range s.Policies {
		named = append(named, s.Policies[i].principals()...)
	}
	return s.ForeignPrincipalAmong(named)
}

// principals returns the principals that the rules of p name.
func (p *Policy) principals() (named []string) {
	for _, rule := range p.Spec.GetRules() {
		for _, from := range rule.GetFrom() {
			named = append(named, from.GetSource().GetPrincipals()...)
			named = append(named, from.GetSource().GetNotPrincipals()...)
		}
		for _, condition := range rule.GetWhen() {
			if condition.GetKey() == "source.principal" {
				named = append(named, condition.GetValues()...)
				named = append(named, condition.GetNotValues()...)
			}
		}
	}
	return named
}

// ConfirmedPrincipals returns the principals of the policies for pods that use only the
// default trust domain. ztunnel has no aliases, so they confirm that domain.
func (s *Set) ConfirmedPrincipals() map[string]bool {
	if s.ForeignPrincipal() != "" {
		return nil
	}
	confirmed := map[string]bool{}
	isElsewhere := func(principal string) bool { return !strings.HasPrefix(principal, DefaultTrustDomain+"/") }
	for i := range s.Policies {
		named := s.Policies[i].principals()
		if len(TargetRefs(&s.Policies[i].Policy)) > 0 || slices.ContainsFunc(named, isElsewhere) {
			continue
		}
		for _, principal := range named {
			confirmed[principal] = true
		}
	}
	return confirmed
}

// ForeignPrincipalAmong returns one of principals that contradicts the assumed trust
// domain, because principals name a local account only in another domain. It returns
// "" if there is none, or if the trust domain is stated.
//
// The result is a reason to ask for the domain, not to use that of the principal,
// which may be misspelled or belong to a federated mesh.
func (s *Set) ForeignPrincipalAmong(principals []string) string {
	if !s.AssumesTrustDomain() {
		return ""
	}
	domains := s.TrustDomains()
	var foreign []istioname.Principal
	inMesh := map[string]bool{} // the paths that are named in one of domains
	for _, text := range principals {
		id, _ := istioname.ParsePrincipal(text)
		switch {
		case id.Namespace == "" || id.TrustDomain == "" || strings.Contains(id.TrustDomain, "*"):
		case slices.Contains(domains, id.TrustDomain):
			inMesh[id.Path()] = true
		default:
			id.ServiceAccount = cmp.Or(id.ServiceAccount, "*")
			foreign = append(foreign, id)
		}
	}
	if foreign == nil {
		return ""
	}
	accounts, namespaces := s.localAccounts()
	for _, id := range foreign {
		isLocal := accounts[id.Path()] || (namespaces[id.Namespace] && strings.Contains(id.ServiceAccount, "waypoint"))
		// Without its workloads, a namespace may have any account. That counts only
		// if no principal supports the default.
		isUnlisted := id.ServiceAccount == "*" || len(s.Workloads(id.Namespace)) == 0
		mayBeLocal := namespaces[id.Namespace] && isUnlisted && len(inMesh) == 0
		if (isLocal && !inMesh[id.Path()]) || mayBeLocal {
			return id.String()
		}
	}
	return ""
}

// localAccounts returns the accounts of the input's workloads, gateways and waypoints,
// each as [istioname.Principal.Path], and the namespaces that the input mentions.
func (s *Set) localAccounts() (accounts, namespaces map[string]bool) {
	accounts = map[string]bool{}
	namespaces = map[string]bool{}
	add := func(namespace, account string) {
		accounts[istioname.Principal{Namespace: namespace, ServiceAccount: account}.Path()] = true
		namespaces[namespace] = true
	}
	addWaypoint := func(w *istio.Object) {
		if w != nil {
			add(w.Namespace, w.Name)
		}
	}
	for i := range s.Mesh.Workloads {
		w := &s.Mesh.Workloads[i]
		add(w.Namespace, w.ServiceAccount)
		addWaypoint(w.Waypoint)
	}
	for i := range s.Mesh.Gateways {
		add(s.Mesh.Gateways[i].Namespace, GatewayAccount(&s.Mesh.Gateways[i]))
	}
	for i := range s.Mesh.Services {
		namespaces[s.Mesh.Services[i].Namespace] = true
		addWaypoint(s.Mesh.Services[i].Waypoint)
	}
	for i := range s.Policies {
		namespaces[s.Policies[i].Namespace] = true
	}
	for name := range s.resources.namespaceLabels {
		namespaces[name] = true
	}
	return accounts, namespaces
}
