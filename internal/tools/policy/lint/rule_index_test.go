package lint

import (
	"math/rand/v2"
	"slices"
	"testing"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// TestIndexFindsEveryEvidentCover generates random rules and compares all pairs.
// Whenever rule A evidently covers rule B, a search for B must return A. The index
// need not offer other pairs that the solver could prove.
func TestIndexFindsEveryEvidentCover(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(values ...string) []string {
		var out []string
		for range random.IntN(3) {
			out = append(out, values[random.IntN(len(values))])
		}
		return out
	}
	var policies []*lintedPolicy
	for i := range 300 {
		s := &securityv1beta1.Source{
			Principals: pick("*", "cluster.local/ns/web/sa/a", "cluster.local/ns/web/*", "old/ns/web/sa/a",
				"*/sa/a", "cluster.local/*", "odd"),
			Namespaces:     pick("web", "api", "we*", "*"),
			NotNamespaces:  pick("web"),
			IpBlocks:       pick("10.0.0.0/8", "10.1.0.0/16"),
			RemoteIpBlocks: nil,
		}
		if len(s.GetPrincipals())+len(s.GetNamespaces())+len(s.GetNotNamespaces()) == 0 {
			s.ServiceAccounts = pick("web/a", "a")
		}
		o := &securityv1beta1.Operation{
			Methods: pick("GET", "get", "POST", "*"),
			Hosts:   pick("a.example", "A.example", "*.example"),
			Ports:   pick("80", "81"),
			Paths: pick("/", "/a", "/a/", "/a/*", "/a*", "/a/b", "/a/b/*", "*", "*.html", "/a/x.html", "/{*}", "/a/{*}",
				"/a/{**}", "a/b", ""),
			NotPaths: pick("/a/b"),
		}
		rule := &securityv1beta1.Rule{
			From: []*securityv1beta1.Rule_From{{Source: s}},
			To:   []*securityv1beta1.Rule_To{{Operation: o}},
		}
		if i%3 == 0 {
			rule.When = []*securityv1beta1.Condition{
				{Key: "request.auth.claims[role]", Values: pick("admin", "user", "*")},
			}
		}
		one := istio.Policy{
			Namespace: []string{"web", "api"}[i%2],
			Name:      "p",
			Spec:      &securityv1beta1.AuthorizationPolicy{Rules: []*securityv1beta1.Rule{rule}},
		}
		policies = append(policies, &lintedPolicy{
			positionInInput: i,
			expandedRules:   dnf.ExpandRules([]istio.Policy{one}),
		})
	}
	f := newBroaderRuleIndex(policies)
	pr := newProver(istio.Target{TrustDomains: []string{"cluster.local", "old"}})
	found, candidates := 0, 0
	for _, p := range policies {
		r := &p.expandedRules[0]
		some := f.rulesThatMayShadow(r)
		candidates += len(some)
		for _, o := range policies {
			b := &o.expandedRules[0]
			if !pr.ruleLooksCovered(r, b) {
				continue
			}
			found++
			if !slices.ContainsFunc(some, func(one shadowCandidate) bool { return one.ExpandedRule == b }) {
				t.Errorf("%v\ncovers\n%v\nbut the index does not return it", b.Constraints, r.Constraints)
			}
		}
	}
	if all := len(policies) * len(policies); found < 2*len(policies) || candidates > all/2 {
		t.Errorf("got %d redundant rules and %d candidates among %d pairs, want at least %v and at most half",
			found, candidates, all, 2*len(policies))
	}
}
