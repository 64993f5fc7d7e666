package witness

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A spiffeIdentity is a SPIFFE ID in Istio's format.
type spiffeIdentity struct{ trustDomain, namespace, serviceAccount string }

func (i spiffeIdentity) String() string {
	return i.trustDomain + "/ns/" + i.namespace + "/sa/" + i.serviceAccount
}

// maxCandidatesPerSPIFFEIDPart limits the client identities that are generated
// for test requests. The generator combines at most this many trust domains,
// namespaces and service accounts with one another. Other values still get
// tested, because every rule is also tried with the identities that it names.
const maxCandidatesPerSPIFFEIDPart = 6

// identityCandidates returns the client identities to try: the principals in
// the given constraints, near misses of them, and every combination of the
// trust domains, namespaces and service accounts that the constraints contain.
func identityCandidates(constraints []dnf.Constraint, trustDomain string) []candidate {
	var domains, namespaces, accounts, exact, named []string
	add := func(list *[]string, s string) {
		if s != "" && !strings.Contains(s, "/") && len(*list) < maxCandidatesPerSPIFFEIDPart &&
			!slices.Contains(*list, s) {
			*list = append(*list, s)
		}
	}
	for _, c := range flattenToFieldValuePairs(constraints) {
		switch c.name {
		case "principals", "source.principal":
			for _, p := range matchingPrincipals(c.value, trustDomain) {
				exact = append(exact, p)
				if id, ok := parseIdentity(p); ok {
					add(&domains, id.trustDomain)
					add(&namespaces, id.namespace)
					add(&accounts, id.serviceAccount)
				}
			}
		case "namespaces", "source.namespace":
			for _, n := range exampleStringsForPattern(c.value) {
				add(&namespaces, n)
				if n != "" && !strings.Contains(n, "/") {
					named = append(named, spiffeIdentity{trustDomain, n, otherAccount}.String())
				}
			}
		case "serviceAccounts", "source.serviceAccount":
			ns, sa, ok := strings.Cut(c.value, "/")
			if !ok {
				ns, sa = "", ns
			}
			add(&namespaces, ns)
			add(&accounts, sa)
			if ok {
				named = append(named, spiffeIdentity{trustDomain, ns, sa}.String())
			}
		case "trustDomains", "source.trustDomain":
			for _, d := range exampleStringsForPattern(strings.ReplaceAll(c.value, "*", "x")) {
				add(&domains, d)
			}
		}
	}
	add(&domains, trustDomain)
	namespaces = append(namespaces, nonMatchingName)
	accounts = append(accounts, otherAccount)
	out := stringCandidates(exact...)
	for _, d := range domains {
		for _, n := range namespaces {
			for _, a := range accounts {
				out = append(out, stringCandidates(spiffeIdentity{d, n, a}.String())...)
			}
		}
	}
	out = append(out, stringCandidates(named...)...)
	for _, p := range exact {
		if id, ok := parseIdentity(p); ok {
			id.trustDomain = nonMatchingValue + ".example"
			out = append(out, stringCandidates(id.String())...)
		}
		out = append(out, stringCandidates(nearMissStrings(p)...)...)
	}
	for _, n := range namespaces {
		out = append(out, stringCandidates(spiffeIdentity{trustDomain, n + "x", otherAccount}.String(),
			spiffeIdentity{trustDomain, "x" + n, otherAccount}.String())...)
	}
	out = append(out,
		stringCandidates(spiffeIdentity{
			nonMatchingValue + ".example", nonMatchingName, otherAccount,
		}.String())...)
	return append(out, candidate{attributeAbsent: true}) // no identity
}

// qualifyAccounts returns t with namespace added to each service account that has none.
func qualifyAccounts(t dnf.Constraint, namespace string) dnf.Constraint {
	if t.Name != "serviceAccounts" && t.Name != "source.serviceAccount" {
		return t
	}
	for _, list := range []*[]string{&t.Values, &t.NotValues} {
		*list = slices.Clone(*list)
		for i, v := range *list {
			if !strings.Contains(v, "/") {
				(*list)[i] = namespace + "/" + v
			}
		}
	}
	return t
}

// flattenToFieldValuePairs flattens the policy fields in constraints into pairs
// of a field name and a value, such as ("namespaces", "shop"). The required
// values of all fields are listed first, followed by the excluded values from
// fields such as notNamespaces.
func flattenToFieldValuePairs(constraints []dnf.Constraint) []struct{ name, value string } {
	var out []struct{ name, value string }
	for _, t := range constraints {
		for _, v := range t.Values {
			out = append(out, struct{ name, value string }{t.Name, v})
		}
	}
	for _, t := range constraints {
		for _, v := range t.NotValues {
			out = append(out, struct{ name, value string }{t.Name, v})
		}
	}
	return out
}

// matchingPrincipals returns complete identities that match the principal
// pattern c.
func matchingPrincipals(c, trustDomain string) []string {
	switch {
	case c == "*":
		return []string{spiffeIdentity{trustDomain, nonMatchingName, otherAccount}.String()}
	case strings.HasPrefix(c, "*"):
		rest := strings.TrimPrefix(c[1:], "/")
		for _, head := range []string{
			"", trustDomain + "/", trustDomain + "/ns/" + nonMatchingName + "/",
			trustDomain + "/ns/" + nonMatchingName + "/sa/",
		} {
			if _, ok := parseIdentity(head + rest); ok {
				return []string{head + rest}
			}
		}
		return []string{trustDomain + c[1:]}
	case strings.HasSuffix(c, "*"):
		head := c[:len(c)-1]
		for _, tail := range []string{
			"", "x", "/sa/" + otherAccount, "sa/" + otherAccount, otherAccount,
			"/ns/" + nonMatchingName + "/sa/" + otherAccount,
			"ns/" + nonMatchingName + "/sa/" + otherAccount,
			nonMatchingName + "/sa/" + otherAccount,
		} {
			if _, ok := parseIdentity(head + tail); ok {
				return []string{head + tail}
			}
		}
		return []string{head + "x"}
	}
	return []string{c}
}

func parseIdentity(s string) (spiffeIdentity, bool) {
	p, ok := istioname.ParsePrincipal(s)
	if !ok || p.String() != s { // a policy's principal has no "spiffe://"
		return spiffeIdentity{}, false
	}
	return spiffeIdentity{p.TrustDomain, p.Namespace, p.ServiceAccount}, true
}

// tokenCandidates returns the JWTs to use in test requests, each given by its
// issuer and subject. It includes the issuers and subjects that the policy
// fields in constraints mention, mixed with each other and with unrelated
// values. It also includes the case of no token.
func tokenCandidates(constraints []dnf.Constraint, known []string) []candidate {
	issuers, subjects := slices.Clone(known), []string(nil)
	var out []candidate
	add := func(list *[]string, more ...string) {
		for _, s := range more {
			if len(*list) < maxCandidatesPerSPIFFEIDPart && !slices.Contains(*list, s) {
				*list = append(*list, s)
			}
		}
	}
	token := func(issuer, subject string) {
		out = append(out, candidate{jwtPrincipal: jwtPrincipal{issuer, subject}})
	}
	for _, c := range flattenToFieldValuePairs(constraints) {
		switch {
		case strings.HasPrefix(c.name, "request.auth.claims[iss"):
			add(&issuers, exampleStringsForPattern(c.value)...)
		case strings.HasPrefix(c.name, "request.auth.claims[sub"):
			add(&subjects, exampleStringsForPattern(c.value)...)
		default:
			i := strings.LastIndexByte(c.value, '/')
			issuer, subject := c.value, "*"
			if i >= 0 {
				issuer = c.value[:i]
				subject = c.value[i+1:]
			} else if c.value != "*" && strings.HasPrefix(c.value, "*") {
				issuer = "*"
				subject = c.value
			}
			for _, iss := range exampleStringsForPattern(issuer) {
				for _, sub := range exampleStringsForPattern(subject) {
					token(iss, sub)
				}
				add(&issuers, iss)
			}
			add(&subjects, exampleStringsForPattern(subject)...)
		}
	}
	add(&issuers, "https://"+nonMatchingValue+".example")
	add(&subjects, otherAccount)
	for _, iss := range issuers {
		for _, sub := range subjects {
			token(iss, sub)
		}
	}
	return append(out, candidate{attributeAbsent: true})
}
