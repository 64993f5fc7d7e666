package istioname

import "strings"

// Scheme starts an identity in a certificate. An AuthorizationPolicy omits it.
const Scheme = "spiffe://"

// TrimScheme returns identity as an AuthorizationPolicy writes it.
func TrimScheme(identity string) string { return strings.TrimPrefix(identity, Scheme) }

// MatchesAny reports whether identity, a URI that starts with "spiffe://", matches one
// of patterns. They have the syntax of an AuthorizationPolicy's principals, so each may
// begin or end with "*". They may also have that scheme. MatchesAny does not allocate.
func MatchesAny(patterns []string, identity string) bool {
	name, ok := strings.CutPrefix(identity, Scheme)
	if !ok || name == "" {
		return false
	}
	for _, pattern := range patterns {
		pattern = TrimScheme(pattern)
		prefix, isPrefix := strings.CutSuffix(pattern, "*")
		suffix, isSuffix := strings.CutPrefix(pattern, "*")
		switch {
		case pattern == name, isPrefix && strings.HasPrefix(name, prefix), isSuffix && strings.HasSuffix(name, suffix):
			return true
		}
	}
	return false
}

// A Principal is the identity of a workload.
type Principal struct {
	TrustDomain    string
	Namespace      string
	ServiceAccount string
}

// ParsePrincipal parses TRUST-DOMAIN/ns/NAMESPACE/sa/ACCOUNT, with or without the
// prefix "spiffe://". It reports whether s has exactly that form. Otherwise it
// still returns the parts that it finds, because a CA other than istiod may issue
// longer or shorter paths.
func ParsePrincipal(s string) (Principal, bool) {
	s = TrimScheme(s)
	domain, rest, found := strings.Cut(s, "/ns/")
	if !found {
		return Principal{}, false
	}
	p := Principal{TrustDomain: domain}
	p.Namespace, _, _ = strings.Cut(rest, "/")
	_, p.ServiceAccount, _ = strings.Cut(rest, "/sa/")
	complete := p.TrustDomain != "" && p.Namespace != "" && p.ServiceAccount != ""
	return p, complete && strings.Count(s, "/") == 4
}

// String returns p as an AuthorizationPolicy writes it, without "spiffe://".
func (p Principal) String() string { return p.TrustDomain + p.Path() }

// URI returns p as a certificate has it, with "spiffe://".
func (p Principal) URI() string { return Scheme + p.String() }

// Path returns the part of p that is the same for every alias of its trust
// domain: /ns/NAMESPACE/sa/ACCOUNT.
func (p Principal) Path() string { return "/ns/" + p.Namespace + "/sa/" + p.ServiceAccount }
