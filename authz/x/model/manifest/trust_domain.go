package manifest

import (
	"cmp"
	"slices"
	"strings"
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

// ForeignPrincipal returns a value in the policies for which [Set.IsForeign] is true, or "".
func (s *Set) ForeignPrincipal() string {
	if !s.AssumesTrustDomain() {
		return ""
	}
	for i := range s.Policies {
		named := s.Policies[i].Principals()
		if k := slices.IndexFunc(named, s.IsForeign); k >= 0 {
			return named[k]
		}
	}
	return ""
}

// IsForeign reports whether principal, which may have a wildcard, names another trust domain
// than the assumed one. Only the user can say whether that is the mesh's own, a federated
// one or a mistake.
func (s *Set) IsForeign(principal string) bool {
	domain, path, _ := strings.Cut(principal, "/")
	namesDomain := domain != "" && (path == "*" || strings.HasPrefix(path, "ns/"))
	if !namesDomain || !s.AssumesTrustDomain() {
		return false
	}
	prefix, suffix, isPattern := strings.Cut(domain, "*")
	return !slices.ContainsFunc(s.TrustDomains(), func(own string) bool {
		return own == domain || (isPattern && strings.HasPrefix(own, prefix) && strings.HasSuffix(own, suffix))
	})
}

// Principals returns the principals that the rules of p name, with DOMAIN/* for each
// trust domain.
func (p *Policy) Principals() (named []string) {
	var domains []string
	for _, rule := range p.Spec.GetRules() {
		for _, from := range rule.GetFrom() {
			source := from.GetSource()
			named = append(named, slices.Concat(source.GetPrincipals(), source.GetNotPrincipals())...)
			domains = append(domains, slices.Concat(source.GetTrustDomains(), source.GetNotTrustDomains())...)
		}
		for _, condition := range rule.GetWhen() {
			switch condition.GetKey() {
			case "source.principal":
				named = append(named, slices.Concat(condition.GetValues(), condition.GetNotValues())...)
			case "source.trustDomain":
				domains = append(domains, slices.Concat(condition.GetValues(), condition.GetNotValues())...)
			}
		}
	}
	for _, domain := range domains {
		named = append(named, domain+"/*")
	}
	return named
}

// SetTrustDomain has the effect of [Options].TrustDomains on a set that is not in use yet.
func (s *Set) SetTrustDomain(domain string) { s.givenTrustDomains = []string{domain} }
