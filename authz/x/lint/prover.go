package lint

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// prover decides what can be proved of the patterns of a mesh. "No" always means "not proved".
type prover struct {
	target       istio.Target
	matcherCache map[string]dnf.Matcher // tests that were asked before
}

// maxCompiled bounds what is remembered: policies that are compared with each other stand together.
const maxCachedMatchers = 2000

func newProver(t istio.Target) prover { return prover{t, map[string]dnf.Matcher{}} }

// alternative reports whether whatever matches b matches a too.
func (pr prover) coversAlternative(a, b *dnf.Alternative) bool {
	for i := range a.Constraints {
		if !pr.isImplied(&a.Constraints[i], a, b) {
			return false
		}
	}
	return true
}

// implied reports whether everything that matches b passes the test t of a.
func (pr prover) isImplied(t *dnf.Constraint, a, b *dnf.Alternative) bool {
	if len(t.Values) > 0 && !pr.anyConstraint(b, t.Dimension, func(o *dnf.Constraint) bool {
		return len(o.Values) > 0 && allMatch(o.Values, func(v string) bool { return pr.anyValueCovers(t, a, o, b, v) })
	}) {
		return false
	}
	return allMatch(t.NotValues, func(n string) bool {
		return pr.anyConstraint(b, t.Dimension, func(o *dnf.Constraint) bool {
			if sameValueSyntax(t, o, a, b) &&
				anyMatch(o.NotValues, func(v string) bool { return pr.valueCovers(o, v, t, n, a.Policy().Namespace) }) {
				return true
			}
			return len(o.Values) > 0 && isSingleValued(t.Dimension) &&
				allMatch(o.Values, func(v string) bool { return pr.avoidsException(t, a, o, b, n, v) })
		})
	})
}

func (pr prover) anyConstraint(b *dnf.Alternative, d dnf.Dimension, f func(*dnf.Constraint) bool) bool {
	for i := range b.Constraints {
		if o := &b.Constraints[i]; o.Dimension == d && f(o) {
			return true
		}
	}
	return false
}

// oneCovers reports whether a value of test t covers the value v of test o.
func (pr prover) anyValueCovers(
	t *dnf.Constraint, a *dnf.Alternative, o *dnf.Constraint, b *dnf.Alternative, v string,
) bool {
	if sameValueSyntax(t, o, a, b) {
		if anyMatch(t.Values, func(mine string) bool { return pr.valueCovers(t, mine, o, v, a.Policy().Namespace) }) {
			return true
		}
		if !strings.ContainsAny(v, "*{") &&
			allMatch(t.Values, func(mine string) bool { return !strings.ContainsAny(mine, "*{") }) {
			return false // neither has a wildcard, and they differ
		}
	}
	if r := pr.exactRequests(o, v); r != nil {
		only := *t
		only.NotValues = nil
		return pr.countMatches(only, a, r) == len(r)
	}
	if t.Dimension.Kind != dnf.Source {
		return false
	}
	switch canonicalField(t) {
	case "principals":
		return anyMatch(t.Values, func(mine string) bool { return mine == "*" }) // whoever has a namespace has an identity
	case "namespaces":
		return anyMatch(t.Values, func(mine string) bool {
			return canonicalField(o) == "principals" && !strings.HasPrefix(v, "*") && !strings.Contains(mine, "*") &&
				strings.Contains(strings.TrimSuffix(v, "*"), "/ns/"+mine+"/") ||
				canonicalField(o) == "serviceAccounts" && mine == accountNamespace(v, b)
		})
	}
	return false
}

func accountNamespace(account string, a *dnf.Alternative) string {
	if ns, _, ok := strings.Cut(account, "/"); ok {
		return ns
	}
	return a.Policy().Namespace
}

// excludes reports whether nothing that the value v of o matches is matched by n, an exception of t.
func (pr prover) avoidsException(
	t *dnf.Constraint, a *dnf.Alternative, o *dnf.Constraint, b *dnf.Alternative, n, v string,
) bool {
	if r := pr.exactRequests(o, v); r != nil {
		only := *t
		only.Values, only.NotValues = []string{n}, nil
		return pr.countMatches(only, a, r) == 0
	}
	return sameValueSyntax(t, o, a, b) && pr.valuesDisjoint(t, n, o, v, a.Policy().Namespace)
}

// matches counts the requests that match one test of a; -1 when that cannot be told.
func (pr prover) countMatches(t dnf.Constraint, a *dnf.Alternative, requests []*authz.Request) int {
	key := fmt.Sprintf("%s %s %q %q", a.Policy().Namespace, t.Name, t.Values, t.NotValues)
	m, known := pr.matcherCache[key]
	if !known {
		var err error
		if m, err = dnf.Compile([]dnf.Constraint{t}, a.Policy().Namespace, pr.target); err != nil {
			return -1
		}
		if len(pr.matcherCache) >= maxCachedMatchers {
			clear(pr.matcherCache)
		}
		pr.matcherCache[key] = m
	}
	n := 0
	for _, r := range requests {
		if m.Match(r) {
			n++
		}
	}
	return n
}

// form is the way in which a test is written: principals, or a condition on source.principal, are the same.
func canonicalField(t *dnf.Constraint) string {
	switch t.Name {
	case "source.principal":
		return "principals"
	case "source.namespace":
		return "namespaces"
	case "source.serviceAccount":
		return "serviceAccounts"
	case "source.trustDomain":
		return "trustDomains"
	case "request.auth.principal":
		return "requestPrincipals"
	}
	return t.Name
}

// sameForm reports whether values of two tests mean the same when they are written the same.
func sameValueSyntax(t, o *dnf.Constraint, a, b *dnf.Alternative) bool {
	switch t.Dimension.Kind {
	case dnf.Source, dnf.Token:
		return canonicalField(t) == canonicalField(o) &&
			(canonicalField(t) != "serviceAccounts" || a.Policy().Namespace == b.Policy().Namespace)
	case dnf.Path, dnf.Method, dnf.Host: // request.headers[:path] is compared with the query
		return t.Name == o.Name
	}
	return true
}

// single reports whether a request has at most one value of the dimension. A header may come twice, a claim be a list.
func isSingleValued(d dnf.Dimension) bool {
	switch d.Kind {
	case dnf.Header, dnf.Claim, dnf.Metadata, dnf.Unknown:
		return false
	}
	return true
}

// concrete are requests with every value that a test value without wildcards matches: more than one for a principal, which
// stands for all of the mesh's trust domains. It is nil where these are not known.
func (pr prover) exactRequests(t *dnf.Constraint, v string) []*authz.Request {
	if strings.ContainsAny(v, "*{") || v == "" {
		return nil
	}
	q := query.Query{Method: "GET", Path: "/"}
	queries := []query.Query{q}
	switch canonicalField(t) {
	case "principals":
		queries = nil
		for _, id := range pr.principalAliases(v) {
			q.Source = id
			queries = append(queries, q)
		}
	case "requestPrincipals":
		i := strings.LastIndexByte(v, '/')
		if i < 0 {
			return nil
		}
		queries[0].Claims = map[string]any{"iss": v[:i], "sub": v[i+1:]}
	case "methods":
		queries[0].Method = v
	default: // a path is also compared with its query, a host in any case
		return nil
	}
	var out []*authz.Request
	for i := range queries {
		r, err := queries[i].Request(pathnorm.None)
		if err != nil {
			return nil
		}
		out = append(out, r)
	}
	return out
}

// aliases of a principal, as istiod writes them out: only those of five parts.
func (pr prover) principalAliases(v string) []string {
	domain, rest, _ := strings.Cut(v, "/")
	if strings.Count(v, "/") != 4 || strings.Contains(domain, "*") ||
		domain != "cluster.local" && !slices.Contains(pr.target.TrustDomains, domain) {
		return []string{v}
	}
	var out []string
	for _, d := range pr.target.TrustDomains {
		out = append(out, d+"/"+rest)
	}
	if len(out) == 0 {
		return []string{v}
	}
	return out
}

// forms are the values that a test value stands for in policies of a namespace.
func (pr prover) expandValue(t *dnf.Constraint, v, namespace string) []string {
	switch canonicalField(t) {
	case "principals":
		return pr.principalAliases(v)
	case "serviceAccounts":
		if !strings.Contains(v, "/") {
			v = namespace + "/" + v
		}
	}
	return []string{v}
}

// covers reports whether the value x of t matches whatever the value y of o matches. The tests are of the same form.
func (pr prover) valueCovers(t *dnf.Constraint, x string, o *dnf.Constraint, y, namespace string) bool {
	return allMatch(pr.expandValue(o, y, namespace), func(w string) bool {
		return anyMatch(pr.expandValue(t, x, namespace), func(v string) bool {
			return patternCovers(t.Dimension, v, w)
		})
	})
}

// disjoint reports whether nothing matches both values. The tests are of the same form.
func (pr prover) valuesDisjoint(t *dnf.Constraint, x string, o *dnf.Constraint, y, namespace string) bool {
	return allMatch(pr.expandValue(o, y, namespace), func(w string) bool {
		return allMatch(pr.expandValue(t, x, namespace), func(v string) bool {
			return patternsDisjoint(t.Dimension, v, w)
		})
	})
}

// covers reports whether the pattern a matches whatever b matches.
func patternCovers(d dnf.Dimension, a, b string) bool {
	switch d.Kind {
	case dnf.SourceIP, dnf.RemoteIP, dnf.DestinationIP:
		p, q, ok := parseCIDRPair(a, b)
		return ok && p.Bits() <= q.Bits() && p.Contains(q.Addr())
	case dnf.Port:
		return a == b
	case dnf.Host:
		a, b = strings.ToLower(a), strings.ToLower(b)
	case dnf.Source, dnf.Token:
		if strings.Count(a, "*") == 1 && strings.Contains(strings.Trim(a, "*"), "*") { // of namespaces
			return a == b
		}
	}
	switch {
	case a == b:
		return true
	case strings.Contains(a, "{*}") || strings.Contains(a, "{**}"):
		return templateMatches(a, b)
	case b == "" || strings.Contains(b, "{*}") || strings.Contains(b, "{**}"):
		head := b[:max(strings.IndexByte(b, '{'), 0)]
		return a == "*" ||
			strings.HasSuffix(a, "*") && !strings.HasPrefix(a, "*") && strings.HasPrefix(head, a[:len(a)-1])
	case a == "*":
		return true
	case strings.HasPrefix(a, "*"):
		if b == "*" || strings.HasSuffix(b, "*") && !strings.HasPrefix(b, "*") {
			return false
		}
		return strings.HasSuffix(strings.TrimPrefix(b, "*"), a[1:])
	case strings.HasSuffix(a, "*"):
		return !strings.HasPrefix(b, "*") && strings.HasPrefix(strings.TrimSuffix(b, "*"), a[:len(a)-1])
	}
	return false
}

// covered reports whether a template matches a path without wildcards.
func templateMatches(template, path string) bool {
	if strings.ContainsAny(path, "*{") {
		return false
	}
	t, err := authz.ParseTemplate(strings.NewReplacer("{*}", "*", "{**}", "**").Replace(template))
	return err == nil && t.Match(path)
}

// disjoint reports whether no value matches both patterns.
func patternsDisjoint(d dnf.Dimension, a, b string) bool {
	switch d.Kind {
	case dnf.SourceIP, dnf.RemoteIP, dnf.DestinationIP:
		p, q, ok := parseCIDRPair(a, b)
		return ok && !p.Overlaps(q)
	case dnf.Host:
		a, b = strings.ToLower(a), strings.ToLower(b)
	}
	wild := func(s string) bool { return strings.ContainsAny(s, "*{") }
	switch {
	case !wild(a) && !wild(b):
		return a != b
	case strings.ContainsAny(a+b, "{"):
		return false
	case !wild(b):
		return !patternCovers(d, a, b)
	case !wild(a):
		return !patternCovers(d, b, a)
	case strings.HasSuffix(a, "*") && strings.HasSuffix(b, "*"):
		x, y := strings.TrimSuffix(a, "*"), strings.TrimSuffix(b, "*")
		return !wild(x+y) && !strings.HasPrefix(x, y) && !strings.HasPrefix(y, x)
	}
	return false
}

func parseCIDRPair(a, b string) (p, q netip.Prefix, ok bool) {
	p, okA := parseCIDR(a)
	q, okB := parseCIDR(b)
	return p, q, okA && okB
}

func parseCIDR(s string) (netip.Prefix, bool) {
	if a, err := netip.ParseAddr(s); err == nil {
		return netip.PrefixFrom(a, a.BitLen()), true
	}
	p, err := netip.ParsePrefix(s)
	return p.Masked(), err == nil
}

func allMatch(list []string, f func(string) bool) bool {
	for _, v := range list {
		if !f(v) {
			return false
		}
	}
	return true
}

func anyMatch(list []string, f func(string) bool) bool {
	for _, v := range list {
		if f(v) {
			return true
		}
	}
	return false
}
