package lint_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// In generatedMesh, the Service cart has only HTTP ports, and db also has a TCP port.
const generatedMesh = `
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {ports: [{name: http, port: 80}, {name: http-admin, port: 81}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {ports: [{name: http, port: 80}, {name: tcp, port: 81}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data: {mesh: "{trustDomain: corp, extensionProviders: [{name: p, envoyExtAuthzGrpc: {service: p.example, port: 1}}]}"}
`

const (
	onCart    = `targetRefs: [{kind: Service, group: "", name: cart}]`
	onDB      = `targetRefs: [{kind: Service, group: "", name: db}]`
	onBoth    = `targetRefs: [{kind: Service, group: "", name: cart}, {kind: Service, group: "", name: db}]`
	onGateway = `targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]`
	onPods    = `selector: {matchLabels: {app: cart}}`
)

// A generatedPolicy holds the parts of a spec as YAML.
type generatedPolicy struct {
	target, action string
	rules          []string
}

// policiesYAML returns the policies with the names p0, p1 and so on.
func policiesYAML(policies []generatedPolicy) string {
	var b strings.Builder
	for i, p := range policies {
		fmt.Fprintf(&b, "---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n"+
			"metadata: {name: p%d, namespace: shop}\nspec: {%s, action: %s, rules: [%s]}\n",
			i, p.target, p.action, strings.Join(p.rules, ", "))
	}
	return b.String()
}

func oneOf(r *rand.Rand, choices ...string) string { return choices[r.IntN(len(choices))] }

// generateRule returns a rule that does not contradict itself. The choices are few,
// so that rules often overlap. A CUSTOM rule cannot test the client's identity.
func generateRule(r *rand.Rand, isCustom bool) (sections []string, conditions []string) {
	source := func() string {
		if isCustom {
			return oneOf(r, "ipBlocks: [10.0.0.0/8]", "ipBlocks: [10.1.0.0/16]")
		}
		return oneOf(r, "namespaces: [web]", "notNamespaces: [web]", "notNamespaces: [jobs]", `principals: ["*"]`,
			"principals: [cluster.local/ns/web/sa/a]", "principals: [corp/ns/web/sa/a]", "serviceAccounts: [web/a]",
			`requestPrincipals: ["sso/realms/*"]`, `requestPrincipals: ["sso/realms/guests/*"]`, `requestPrincipals: ["*"]`,
			`notRequestPrincipals: ["sso/realms/*"]`, "remoteIpBlocks: [10.1.0.0/16]", "notRemoteIpBlocks: [10.2.0.0/16]")
	}
	operation := func() string {
		return oneOf(r, "methods: [GET]", "notMethods: [GET]", "methods: [GET, POST]", "methods: [POST]",
			`paths: ["/a/*"]`, "paths: [/a/b]", `paths: ["/a/{*}"]`, `notPaths: ["/a/*"]`, `paths: ["*"]`,
			`ports: ["80"]`, `ports: ["81"]`, `notPorts: ["80"]`, `ports: ["81"], methods: [GET]`)
	}
	addEntries := func(section, key string, generate func() string) {
		var entries []string
		for range []int{0, 0, 1, 1, 1, 2}[r.IntN(6)] {
			entries = append(entries, "{"+key+": {"+generate()+"}}")
		}
		if entries != nil {
			sections = append(sections, section+": ["+strings.Join(entries, ", ")+"]")
		}
	}
	addEntries("from", "source", source)
	addEntries("to", "operation", operation)
	if sections == nil && isCustom {
		sections = []string{"to: [{operation: {" + operation() + "}}]"}
	}
	if sections == nil || (!isCustom && r.IntN(4) == 0) {
		values := oneOf(r, "values", "notValues") + ": " + oneOf(r, "[x]", "[z]", "[x, z]")
		conditions = []string{`{key: "request.auth.claims[roles]", ` + values + "}"}
	}
	return sections, conditions
}

func ruleYAML(sections []string, conditions ...string) string {
	if conditions != nil {
		sections = append(slices.Clone(sections), "when: ["+strings.Join(conditions, ", ")+"]")
	}
	return "{" + strings.Join(sections, ", ") + "}"
}

const customAction = "CUSTOM, provider: {name: p}"

func generatePolicies(r *rand.Rand) []generatedPolicy {
	targets := []string{onCart, onDB, onBoth, onGateway, onPods}
	usualTarget := oneOf(r, targets...)
	policies := make([]generatedPolicy, 2+r.IntN(3))
	for i := range policies {
		p := &policies[i]
		p.target = oneOf(r, usualTarget, oneOf(r, targets...))
		p.action = oneOf(r, "ALLOW", "ALLOW", "DENY", "DENY", customAction)
		for range 1 + r.IntN(4) {
			sections, conditions := generateRule(r, p.action == customAction)
			p.rules = append(p.rules, ruleYAML(sections, conditions...))
		}
	}
	return policies
}

// distinctRequests returns a request for each class that generated rules can tell
// apart.
func distinctRequests(t *testing.T, isTCP bool) []*authz.Request {
	t.Helper()
	queries := []query.Query{{IsTCPConnection: isTCP}}
	vary := func(n int, set func(q *query.Query, i int)) {
		var varied []query.Query
		for _, q := range queries {
			for i := range n {
				set(&q, i)
				varied = append(varied, q)
			}
		}
		queries = varied
	}
	identities := []string{"", "corp/ns/web/sa/a", "cluster.local/ns/web/sa/a", "corp/ns/web/sa/b", "corp/ns/jobs/sa/a", "corp/ns/x/sa/a"}
	vary(len(identities), func(q *query.Query, i int) { q.ClientIdentity = identities[i] })
	vary(2, func(q *query.Query, i int) { q.Port = uint16(80 + i) })
	addresses := [][2]string{{"10.1.0.1", "10.1.0.1"}, {"10.1.0.1", "10.2.0.1"}, {"10.2.0.1", "10.2.0.1"}, {"192.0.2.1", "192.0.2.1"}}
	vary(len(addresses), func(q *query.Query, i int) {
		q.SourceIP = netip.MustParseAddr(addresses[i][0])
		q.RemoteIP = netip.MustParseAddr(addresses[i][1])
	})
	if !isTCP {
		tokens := []map[string]any{nil}
		for _, issuer := range []string{"sso/realms", "sso/realms/guests"} {
			for _, roles := range [][]any{{}, {"x"}, {"z"}, {"x", "z"}} {
				tokens = append(tokens, map[string]any{"iss": issuer, "sub": "me", "roles": roles})
			}
		}
		vary(len(tokens), func(q *query.Query, i int) { q.Claims = tokens[i] })
		vary(3, func(q *query.Query, i int) { q.Method = []string{"GET", "POST", "PUT"}[i] })
		vary(4, func(q *query.Query, i int) { q.Path = []string{"/", "/a/b", "/a/c", "/a/b/c"}[i] })
	}
	var requests []*authz.Request
	for i := range queries {
		requests = append(requests, testutil.Must(queries[i].ToAuthzRequest(pathnorm.Base)))
	}
	return requests
}

// An enforcer is a proxy of generatedMesh, with the traffic that reaches it.
type enforcer struct {
	name     string
	target   istio.Target
	requests []*authz.Request
}

func generatedMeshEnforcers(t *testing.T) []enforcer {
	t.Helper()
	waypoint := func(service string, isTCP bool) istio.Target {
		return istio.Target{
			Gateway: istio.Object{Namespace: "shop", Name: "waypoint"},
			Objects: []istio.Object{{Kind: "Service", Namespace: "shop", Name: service}},
			TCP:     isTCP,
		}
	}
	pod := func(mode istio.Mode, isTCP bool) istio.Target {
		labels := map[string]string{"app": "cart"}
		return istio.Target{Workload: &istio.Workload{Namespace: "shop", Labels: labels, Mode: mode}, TCP: isTCP}
	}
	http, tcp := distinctRequests(t, false), distinctRequests(t, true)
	toPort81 := slices.DeleteFunc(slices.Clone(tcp), func(r *authz.Request) bool { return r.Destination.Port() != 81 })
	return []enforcer{
		{"the waypoint for cart", waypoint("cart", false), http},
		{"the waypoint for db", waypoint("db", false), http},
		{"the waypoint for db over TCP", waypoint("db", true), toPort81},
		{"a sidecar", pod(istio.HasSidecar, false), http},
		{"a sidecar over TCP", pod(istio.HasSidecar, true), tcp},
		{"ztunnel", pod(istio.Ambient, true), tcp},
	}
}

// compile returns the rules of e, and a text that is equal for equal rules.
func (e *enforcer) compile(t *testing.T, set *manifest.Set) (chain authz.Chain, key string) {
	t.Helper()
	target := e.target
	target.TrustDomains = set.TrustDomains()
	target.Providers = set.MeshConfig.GetExtensionProviders()
	rules, err := istio.Compile(set.IstioPolicies(), target)
	testutil.NoError(t, err)
	for _, p := range set.Policies {
		if target.IsSelectedBy(p.Namespace, p.Spec) {
			key += p.Spec.String()
		}
	}
	return testutil.Must(rules.Chain()), key
}

func readGenerated(t *testing.T, policies []generatedPolicy) *manifest.Set {
	t.Helper()
	file := manifest.SourceFile{Name: "p.yaml", Data: []byte(generatedMesh + policiesYAML(policies))}
	set, err := manifest.Read([]manifest.SourceFile{file}, manifest.Options{})
	testutil.NoError(t, err)
	return set
}

type rulePosition struct{ policy, rule int }

// redundantRules returns the rules that lint calls redundant, with the lint rules
// that do so.
func redundantRules(t *testing.T, set *manifest.Set) map[rulePosition]string {
	t.Helper()
	found := map[rulePosition]string{}
	for _, f := range lint.Check(set, lint.Options{}) {
		if slices.Contains([]string{"shadowed-rule", "perhaps-shadowed", "deny-covers-allow"}, f.RuleID) {
			var at rulePosition
			_, err := fmt.Sscanf(f.Object+" "+f.FieldPath, "AuthorizationPolicy shop/p%d spec.rules[%d]", &at.policy, &at.rule)
			testutil.NoError(t, err)
			found[at] = f.RuleID
		}
	}
	return found
}

// withoutRules returns a copy of policies that lacks the given rules. Only an ALLOW
// policy is valid without any.
func withoutRules(policies []generatedPolicy, removed ...rulePosition) []generatedPolicy {
	var rest []generatedPolicy
	for i, p := range policies {
		all := p.rules
		p.rules = nil
		for j, rule := range all {
			if !slices.Contains(removed, rulePosition{i, j}) {
				p.rules = append(p.rules, rule)
			}
		}
		if p.rules != nil || p.action == "ALLOW" {
			rest = append(rest, p)
		}
	}
	return rest
}

// TestRemovingRedundantRulesChangesNoDecision removes each rule that lint calls
// redundant, and then all of them. It asks only the evaluator, not the solver.
func TestRemovingRedundantRulesChangesNoDecision(t *testing.T) {
	enforcers := generatedMeshEnforcers(t)
	r := rand.New(rand.NewPCG(3, 4))
	count := map[string]int{}
	const enoughForEachLintRule = 15
	for range enoughForEachLintRule + testutil.Scaled(80) {
		policies := generatePolicies(r)
		set := readGenerated(t, policies)
		var all []rulePosition
		var edits [][]rulePosition
		for at, id := range redundantRules(t, set) {
			count[id]++
			all = append(all, at)
			edits = append(edits, []rulePosition{at})
		}
		if len(all) > 1 {
			edits = append(edits, all)
		}
		for _, removed := range edits {
			edited := readGenerated(t, withoutRules(policies, removed...))
			for i := range enforcers {
				if request := enforcers[i].findChangedDecision(t, set, edited); request != nil {
					t.Fatalf("removing the rules %+v changes the decision of %s for %+v\n%s",
						removed, enforcers[i].name, request, policiesYAML(policies))
				}
			}
		}
	}
	t.Logf("findings: %v", count)
	if len(count) != 3 {
		t.Errorf("findings = %v, want some of each of the three lint rules", count)
	}
}

// findChangedDecision returns a request that e decides differently with the two
// sets of policies, or nil.
func (e *enforcer) findChangedDecision(t *testing.T, before, after *manifest.Set) *authz.Request {
	t.Helper()
	oldChain, oldKey := e.compile(t, before)
	newChain, newKey := e.compile(t, after)
	if oldKey == newKey {
		return nil
	}
	for _, request := range e.requests {
		was, is := oldChain.Decide(request), newChain.Decide(request)
		if was.Allowed != is.Allowed || (was.Custom == nil) != (is.Custom == nil) {
			return request
		}
	}
	return nil
}

// TestPlantedRedundantRulesAreFound adds a policy whose last rule is covered by one
// earlier rule, or only by two together.
func TestPlantedRedundantRulesAreFound(t *testing.T) {
	header := func(name, values string) string {
		return `{key: "request.headers[` + name + `]", values: [` + values + "]}"
	}
	r := rand.New(rand.NewPCG(5, 6))
	for range testutil.Scaled(100) {
		policies := generatePolicies(r)
		planted := policies[0]
		sections, conditions := generateRule(r, planted.action == customAction)
		with := func(more ...string) string { return ruleYAML(sections, slices.Concat(conditions, more)...) }
		planted.rules = []string{
			with(header("one", "a")),
			with(header("one", "b")),
			with(header("one", oneOf(r, "a", "a, b")), header("two", "c")),
		}
		policies = append(policies, planted)
		found := redundantRules(t, readGenerated(t, policies))
		if found[rulePosition{len(policies) - 1, 2}] == "" {
			t.Fatalf("redundant rules = %v, want the last rule among them\n%s", found, policiesYAML(policies))
		}
	}
}

func TestFindingsAboutOverlap(t *testing.T) {
	const (
		unknown = `targetRefs: [{kind: Service, group: "", name: elsewhere}]`
		fromWeb = "from: [{source: {namespaces: [web]}}]"
	)
	lacksRole := func(role string) string {
		return `{when: [{key: "request.auth.claims[roles]", notValues: [` + role + "]}]}"
	}
	httpCoversWeb := []string{"{" + fromWeb + "}", to("methods: [GET]"), to("notMethods: [GET]")}
	droppedForTCP := []string{`{to: [{operation: {ports: ["81"]}}, {operation: {paths: [/a]}}]}`, to(`ports: ["81"]`)}
	aliases := []string{from("principals: [cluster.local/ns/web/sa/a]"), from("principals: [corp/ns/web/sa/a]")}
	overlapRules := []string{
		"shadowed-rule", "perhaps-shadowed", "deny-covers-allow", "matches-nothing", "exceptions-cancel-out", "duplicate-value",
	}
	for name, c := range map[string]struct {
		target, action string
		rules          []string
		want, wantHint string
	}{
		"two required roles": {onCart, "DENY", []string{lacksRole("employee"), lacksRole("billing")}, "", ""},
		"an issuer is no prefix": {onCart, "DENY", []string{
			from(`requestPrincipals: ["https://sso.example/realms/*"]`), from(`requestPrincipals: ["https://sso.example/realms/guests/*"]`),
		}, "", ""},
		"issuers in one list":          {onCart, "DENY", []string{from(`requestPrincipals: ["sso/a/*", "sso/a/b/*"]`)}, "", ""},
		"equivalent values":            {onCart, "DENY", []string{to(`hosts: [a.example, A.example]`)}, "info duplicate-value", ""},
		"prefix before *":              {onCart, "DENY", []string{to(`paths: ["/*", "*"]`)}, "info duplicate-value", ""},
		"only HTTP ports":              {onCart, "ALLOW", httpCoversWeb, "info perhaps-shadowed", ""},
		"a TCP port":                   {onDB, "ALLOW", httpCoversWeb, "", ""},
		"unknown ports":                {unknown, "ALLOW", httpCoversWeb, "", ""},
		"cover is dropped for TCP":     {onDB, "ALLOW", droppedForTCP, "", ""},
		"cover needs no TCP":           {onCart, "ALLOW", droppedForTCP, "warning shadowed-rule", ""},
		"aliases at a waypoint":        {onCart, "DENY", aliases, "warning shadowed-rule", ""},
		"aliases at ztunnel":           {onPods, "DENY", aliases, "", ""},
		"inner wildcard at a waypoint": {onCart, "DENY", []string{from(`namespaces: ["w*b", web]`)}, "info duplicate-value", ""},
		"inner wildcard at ztunnel":    {onPods, "DENY", []string{from(`namespaces: ["w*b", web]`)}, "", ""},
		"rules with an inner wildcard": {onPods, "DENY", []string{from(`namespaces: ["w*b"]`), from("namespaces: [web]")}, "", ""},
		"method in lower case":         {onCart, "DENY", []string{to("methods: [get]"), to("methods: [GET]")}, "", ""},
		"cover is not evident":         {onCart, "DENY", []string{to(`paths: ["/a/{**}"]`), to(`paths: ["/a/{*}"]`)}, "info perhaps-shadowed", ""},
		"conflict is not evident":      {onCart, "DENY", []string{to(`paths: ["/a/{*}"], notPaths: ["/a/{**}"]`)}, "info matches-nothing", "or remove this rule"},
		"exceptions are not evident": {
			onCart, "DENY", []string{to(`notPaths: ["*.js"]`), to(`notPaths: ["*.css"]`)}, "info exceptions-cancel-out", "can allow requests",
		},
		"contradiction denies TCP": {onDB, "DENY", []string{to("paths: [/a], notPaths: [/a]")}, "error matches-nothing", "do not remove"},
		"other alternative matches": {
			onCart, "DENY", []string{"{to: [{operation: {paths: [/a], notPaths: [/a]}}, {operation: {paths: [/b]}}]}"},
			"error matches-nothing", "do not remove",
		},
		"last ALLOW rule": {onCart, "ALLOW", []string{to("paths: [/a], notPaths: [/a]")}, "error matches-nothing", "keep the policy"},
	} {
		var got []string
		set := readGenerated(t, []generatedPolicy{{c.target, c.action, c.rules}})
		for _, f := range lint.Check(set, lint.Options{}) {
			if !slices.Contains(overlapRules, f.RuleID) {
				continue
			}
			got = append(got, fmt.Sprint(f.Severity, " ", f.RuleID))
			if !strings.Contains(f.Hint, c.wantHint) {
				t.Errorf("%s: hint = %q, want it to contain %q", name, f.Hint, c.wantHint)
			}
		}
		if strings.Join(got, ", ") != c.want {
			t.Errorf("%s: findings = %q, want %q", name, got, c.want)
		}
	}
}

// TestGatewayPolicyCoversServiceOnlyWithItsCanary verifies that a Service keeps its
// own rule while some of its traffic goes to a waypoint that lacks the covering one.
func TestGatewayPolicyCoversServiceOnlyWithItsCanary(t *testing.T) {
	const (
		rule      = "{to: [{operation: {methods: [POST]}}]}"
		gateway   = "{kind: Gateway, group: gateway.networking.k8s.io, name: %s}"
		useCanary = "metadata: {name: cart, namespace: shop, labels: {istio.io/use-waypoint-canary: canary}}"
	)
	mesh := strings.Replace(generatedMesh, "metadata: {name: cart, namespace: shop}", useCanary, 1)
	onBothGateways := fmt.Sprintf("targetRefs: ["+gateway+", "+gateway+"]", "waypoint", "canary")
	for target, want := range map[string]string{onGateway: "", onBothGateways: "shadowed-rule"} {
		policies := policiesYAML([]generatedPolicy{{target, "DENY", []string{rule}}, {onCart, "DENY", []string{rule}}})
		file := manifest.SourceFile{Name: "p.yaml", Data: []byte(mesh + policies)}
		set, err := manifest.Read([]manifest.SourceFile{file}, manifest.Options{})
		testutil.NoError(t, err)
		if got := redundantRules(t, set)[rulePosition{1, 0}]; got != want {
			t.Errorf("beside a policy with %s: finding = %q, want %q", target, got, want)
		}
	}
}
