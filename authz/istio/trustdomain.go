package istio

import (
	"slices"
	"strings"
)

// defaultTrustDomain is the trust domain that, in a policy, refers to the
// mesh's own trust domain regardless of its actual name.
const defaultTrustDomain = "cluster.local"

func (t *ruleTranslator) expandAliases(principals []string) []string {
	if t.target.isZtunnel() {
		return principals // [Target.convertForZtunnel] has expanded them, if the release does.
	}
	return ExpandAliases(principals, t.target.TrustDomains)
}

// ExpandAliases replaces each principal in one of the mesh's trust domains with
// one principal for each of those domains. A principal is left unchanged if its
// trust domain is "*" or belongs to another mesh, or if it does not have the
// form trustdomain/ns/namespace/sa/account. domains holds the mesh's trust domain
// and its aliases.
func ExpandAliases(principals, domains []string) []string {
	var out []string
	for _, p := range principals {
		td, rest, _ := strings.Cut(p, "/")
		if strings.Count(p, "/") != 4 || td == "*" ||
			(td != defaultTrustDomain && !matchesAnyTrustDomain(td, domains)) {
			out = append(out, p)
			continue
		}
		var own []string
		for _, alias := range domains {
			name := alias + "/" + rest
			if matchesSuffixPattern(alias, td) { // "*-domain" already covers this alias
				name = p
			}
			if !slices.Contains(own, name) {
				own = append(own, name)
			}
		}
		out = append(out, own...)
	}
	return out
}

// expandTrustDomains returns the list domains with trust domain aliases
// expanded. An entry that is the mesh's trust domain or one of its aliases is
// replaced with the trust domain and all aliases. own lists those. Duplicates are
// removed.
func expandTrustDomains(domains, own []string) []string {
	var out []string
	add := func(d string) {
		if !slices.Contains(out, d) {
			out = append(out, d)
		}
	}
	for _, d := range domains {
		if !slices.Contains(own, d) {
			add(d)
			continue
		}
		for _, alias := range own {
			add(alias)
		}
	}
	return out
}

// matchesAnyTrustDomain reports whether td matches one of the trust domains in
// list. Either side may have a wildcard at one end.
func matchesAnyTrustDomain(td string, list []string) bool {
	return slices.ContainsFunc(list, func(s string) bool {
		return td == s || s == "*" || matchesPrefixPattern(td, s) || matchesPrefixPattern(s, td) ||
			matchesSuffixPattern(td, s) || matchesSuffixPattern(s, td)
	})
}

// matchesPrefixPattern reports whether pattern has the form "x*" and s starts
// with x.
func matchesPrefixPattern(s, pattern string) bool {
	x, ok := strings.CutSuffix(pattern, "*")
	return ok && strings.HasPrefix(s, x)
}

// matchesSuffixPattern reports whether pattern has the form "*x" and s ends
// with x.
func matchesSuffixPattern(s, pattern string) bool {
	x, ok := strings.CutPrefix(pattern, "*")
	return ok && strings.HasSuffix(s, x)
}
