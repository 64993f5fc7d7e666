package lint

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestRuleOverlapAnalysisHasNoFalsePositives verifies that the prover never
// claims a false relation between two random policy rules. It evaluates
// requests that are generated from the values in the rules. If one rule is said
// to cover another, it must match every request that the other matches. A rule
// that is said to be contradictory must match no request.
func TestRuleOverlapAnalysisHasNoFalsePositives(t *testing.T) {
	r := rand.New(rand.NewPCG(11, 12))
	pr := newProver(istio.Target{TrustDomains: []string{"cluster.local", "old.example"}})
	covered, contradictory := 0, 0
	for range 500 {
		p := istio.Policy{
			Namespace: "shop",
			Name:      "p",
			Spec: &securityv1beta1.AuthorizationPolicy{
				Rules: []*securityv1beta1.Rule{randomRule(r), randomRule(r)},
			},
		}
		if r.IntN(2) == 0 {
			p.Spec.Rules[0] = randomlyBroadenPolicyRule(r, p.Spec.Rules[1])
		}
		if r.IntN(3) == 0 { // DENY also matches uncertain attributes
			p.Spec.Action = securityv1beta1.AuthorizationPolicy_DENY
		}
		all := dnf.ExpandRules([]istio.Policy{p})
		if len(all) != 2 {
			t.Fatalf("ExpandRules() returned %v alternatives, want 2", len(all))
		}
		a, b := &all[0], &all[1]
		linted := &lintedPolicy{Policy: &manifest.Policy{Policy: p}, expandedRules: all}
		second := policyRule{linted, 1}
		covers := pr.rulesCover([]policyRule{{linted, 0}}, second, reach{})
		reason := cmp.Or(pr.findEvidentContradiction(b), pr.findOtherContradiction(b, second))
		if !covers && reason == nil {
			continue
		}
		found, err := witness.Generate([]istio.Policy{p},
			witness.Options{Settings: pr.target, PathOptions: pathnorm.Base, MaxRequests: 3000})
		if err != nil {
			// The rule combines incompatible ways of specifying identities.
			continue
		}
		ma, errA := a.CompileMatcher(pr.target)
		mb, errB := b.CompileMatcher(pr.target)
		if errA != nil || errB != nil {
			t.Fatalf("CompileMatcher() errors = %v, %v, want nil for both", errA, errB)
		}
		for i := range found.Queries {
			id := found.Queries[i].ClientIdentity
			if _, ok := istioname.ParsePrincipal(id); id != "" && !ok {
				continue // see solver.Assumptions
			}
			q, err := found.Queries[i].ToAuthzRequest(pathnorm.Base)
			testutil.NoError(t, err)
			if covers && mb.Match(q) && !ma.Match(q) {
				t.Fatalf("the first rule is reported to cover the second, but does not match %v\n%v\n%v",
					&found.Queries[i], a.Constraints, b.Constraints)
			}
			if reason != nil && mb.Match(q) {
				t.Fatalf("the rule is reported as unmatchable (%s), but matches %v\n%v",
					reason, &found.Queries[i], b.Constraints)
			}
		}
		if covers {
			covered++
		}
		if reason != nil {
			contradictory++
		}
	}
	t.Logf("%d covered, %d contradictory", covered, contradictory)
	if covered < 50 || contradictory < 50 {
		t.Errorf("got %v covered and %v contradictory rules, want at least 50 of each", covered, contradictory)
	}
}

// A solver that has given up finds no request, but that proves nothing.
func TestAbandonedProofIsNoProof(t *testing.T) {
	s := solver.New(solver.Options{Steps: 1})
	c := &prover{Translator: dnf.NewTranslator(s, istio.Target{})}
	// There is one more header than there are values, and all must differ.
	values := strings.Fields("a b c d e f g h i j k l")
	header := func(i int) solver.Attribute { return solver.Header(fmt.Sprint("x-", i)) }
	var puzzle []solver.Formula
	for i := range len(values) + 1 {
		puzzle = append(puzzle, s.Is(header(i), values...))
		for j := range i {
			for _, v := range values {
				puzzle = append(puzzle, -s.And(s.Is(header(i), v), s.Is(header(j), v)))
			}
		}
	}
	// The condition is possible, if only through its second alternative.
	condition := s.Or(s.And(puzzle...), s.PortIs(80))
	if c.isImpossible(puzzle...) {
		t.Errorf("isImpossible() = true for a search that ended with %v, want false", s.Err())
	}
	if s.Err() == nil {
		t.Fatal("the solver finished the puzzle, want it to give up")
	}
	if c.isImpossible(condition) {
		t.Error("isImpossible() = true for a possible condition after the solver gave up")
	}

	// The linter replaces such a prover, and ends its search after 20 of them.
	const policy = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p}, " +
		`spec: {rules: [{to: [{operation: {paths: ["/a/{**}"]}}]}, {to: [{operation: {paths: ["/a/{*}"]}}]}]}}`
	file := manifest.SourceFile{Name: "p.yaml", Data: []byte("---\n" + policy)}
	set, err := manifest.Read([]manifest.SourceFile{file}, manifest.Options{})
	testutil.NoError(t, err)
	for earlier, want := range map[int]string{18: "perhaps-shadowed", 19: "overlap-limit"} {
		l := newLinter(set, Options{})
		l.abandonedProofs = earlier
		l.currentProver = c
		l.reportLessEvidentRedundancy([]policyRule{{l.policies[0], 1}}, map[policyRule]bool{})
		if len(l.findings) != 1 || l.findings[0].RuleID != want {
			t.Errorf("after %d abandoned proofs: findings = %v, want only %s", earlier+1, l.findings, want)
		}
		if l.prover().Err() != nil || l.countAbandonedProofs() != earlier+1 {
			t.Errorf("new prover: error = %v after %d abandoned proofs, want nil after %d",
				l.prover().Err(), l.countAbandonedProofs(), earlier+1)
		}
	}
}

// sampleFieldValues lists the values from which random rules are built. It is
// small so that rules often overlap.
var sampleFieldValues = map[string][]string{
	"principals": {
		"*", "cluster.local/ns/a/sa/x", "cluster.local/ns/a/*", "cluster.local/ns/ab/sa/x", "*/sa/x",
		"old.example/ns/a/sa/x", "*/ns/a/sa/x",
	},
	"namespaces":        {"a", "ab", "a*", "*b", "*"},
	"serviceAccounts":   {"x", "a/x", "shop/x"},
	"trustDomains":      {"cluster.local", "*", "*.example"},
	"requestPrincipals": {"*", "iss/*", "iss/sub", "*/sub", "is*", "*ub"},
	"methods":           {"GET", "POST", "*", "P*", "*T"},
	"paths":             {"/a", "/a/b", "/a*", "/a/*", "*b", "*", "/{*}", "/a/{*}", "/{**}", "/a/{**}"},
	"hosts":             {"h", "H", "h:*", "*.h", "*", "x.h"},
	"ports":             {"80", "81"},
	"ipBlocks":          {"10.0.0.0/8", "10.1.0.0/16", "10.1.2.3", "0.0.0.0/0", "2001:db8::/32", "::/0"},
}

var sampleConditionValues = map[string][]string{
	"request.headers[x]":          {"v", "v*", "*", "w"},
	"request.auth.claims[groups]": {"g", "g*", "*", "h"},
	"request.auth.audiences":      {"g", "h"},
	"source.namespace":            {"a", "a*", "ab"},
	"source.principal":            {"cluster.local/ns/a/sa/x", "*"},
	"request.headers[:path]":      {"/a", "/a*", "*b"},
	"destination.port":            {"80", "81"},
	"connection.sni":              {"h", "*.h", "*"},
}

// randomlyBroadenPolicyRule returns a copy of rule with some fields removed and
// some values replaced. The copy usually matches more requests.
func randomlyBroadenPolicyRule(r *rand.Rand, rule *securityv1beta1.Rule) *securityv1beta1.Rule {
	out := proto.Clone(rule).(*securityv1beta1.Rule)
	change := func(m protoreflect.Message) {
		for i := range m.Descriptor().Fields().Len() { // unlike Range, in a fixed order
			f := m.Descriptor().Fields().Get(i)
			if !m.Has(f) {
				continue
			}
			switch r.IntN(4) {
			case 0:
				m.Clear(f)
			case 1:
				if words, list := sampleFieldValues[f.JSONName()], m.Mutable(f).List(); len(words) > 0 {
					list.Set(r.IntN(list.Len()), protoreflect.ValueOfString(words[r.IntN(len(words))]))
				}
			}
		}
	}
	for _, f := range out.GetFrom() {
		change(f.GetSource().ProtoReflect())
		if len(dnf.ExtractSourceConstraints("", f.GetSource())) == 0 {
			out.From = nil
		}
	}
	for _, o := range out.GetTo() {
		change(o.GetOperation().ProtoReflect())
		if len(dnf.ExtractOperationConstraints("", o.GetOperation())) == 0 {
			out.To = nil
		}
	}
	if r.IntN(2) == 0 {
		out.When = nil
	}
	return out
}

func randomRule(r *rand.Rand) *securityv1beta1.Rule {
	pick := func(from []string, chance int) []string {
		if r.IntN(chance) != 0 {
			return nil
		}
		out := []string{from[r.IntN(len(from))]}
		if r.IntN(2) == 0 {
			out = append(out, from[r.IntN(len(from))])
		}
		return out
	}
	rule := &securityv1beta1.Rule{}
	s := &securityv1beta1.Source{
		RequestPrincipals:    pick(sampleFieldValues["requestPrincipals"], 8),
		NotRequestPrincipals: pick(sampleFieldValues["requestPrincipals"], 8),
		TrustDomains:         pick(sampleFieldValues["trustDomains"], 8),
		NotTrustDomains:      pick(sampleFieldValues["trustDomains"], 8),
		IpBlocks:             pick(sampleFieldValues["ipBlocks"], 6),
		NotIpBlocks:          pick(sampleFieldValues["ipBlocks"], 8),
	}
	if r.IntN(3) == 0 {
		s.ServiceAccounts = pick(sampleFieldValues["serviceAccounts"], 2)
		s.NotServiceAccounts = pick(sampleFieldValues["serviceAccounts"], 4)
	} else {
		s.Principals = pick(sampleFieldValues["principals"], 3)
		s.NotPrincipals = pick(sampleFieldValues["principals"], 5)
		s.Namespaces = pick(sampleFieldValues["namespaces"], 3)
		s.NotNamespaces = pick(sampleFieldValues["namespaces"], 5)
	}
	if len(dnf.ExtractSourceConstraints("", s)) > 0 {
		rule.From = []*securityv1beta1.Rule_From{{Source: s}}
	}
	o := &securityv1beta1.Operation{
		Methods:    pick(sampleFieldValues["methods"], 4),
		NotMethods: pick(sampleFieldValues["methods"], 6),
		Paths:      pick(sampleFieldValues["paths"], 3),
		NotPaths:   pick(sampleFieldValues["paths"], 5),
		Hosts:      pick(sampleFieldValues["hosts"], 5),
		NotHosts:   pick(sampleFieldValues["hosts"], 8),
		Ports:      pick(sampleFieldValues["ports"], 8),
		NotPorts:   pick(sampleFieldValues["ports"], 8),
	}
	if len(dnf.ExtractOperationConstraints("", o)) > 0 {
		rule.To = []*securityv1beta1.Rule_To{{Operation: o}}
	}
	for _, key := range []string{
		"request.headers[x]", "request.auth.claims[groups]", "request.auth.audiences", "source.namespace",
		"source.principal", "request.headers[:path]", "destination.port", "connection.sni",
	} {
		c := &securityv1beta1.Condition{
			Key:       key,
			Values:    pick(sampleConditionValues[key], 10),
			NotValues: pick(sampleConditionValues[key], 10),
		}
		if len(c.Values)+len(c.NotValues) > 0 {
			rule.When = append(rule.When, c)
		}
	}
	return rule
}
