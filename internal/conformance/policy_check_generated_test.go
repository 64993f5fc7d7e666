package conformance

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A clientSource is the source of a DENY rule, with the clients that it is meant
// to keep away from the pods.
type clientSource struct {
	yaml    string
	clients []string
}

var clientSources = []clientSource{
	{"namespaces: [dev]", []string{"dev/tool", "dev/web", "dev/waypoint"}},
	{"namespaces: [ops]", []string{"ops/tool"}},
	{`namespaces: ["de*"]`, []string{"dev/tool", "dev/web", "demo/app", "dev/waypoint"}},
	{"principals: [cluster.local/ns/shop/sa/web]", []string{"shop/web"}},
	{`principals: ["*/sa/tool"]`, []string{"dev/tool", "ops/tool", "shop/tool"}},
	{"principals: [cluster.local/ns/dev/sa/waypoint, cluster.local/ns/dev/sa/tool]", []string{"dev/tool", "dev/waypoint"}},
	{"serviceAccounts: [dev/tool]", []string{"dev/tool"}},
	{"notNamespaces: [shop]", []string{"dev/tool", "dev/web", "ops/tool", "demo/app", "dev/waypoint"}},
	{"notNamespaces: [shop, dev]", []string{"ops/tool", "demo/app"}},
	{`notPrincipals: ["cluster.local/ns/shop/*", cluster.local/ns/dev/sa/waypoint]`, []string{"dev/tool", "dev/web", "ops/tool", "demo/app"}},
	{"namespaces: [dev], notPrincipals: [cluster.local/ns/shop/sa/waypoint]", []string{"dev/tool", "dev/web", "dev/waypoint"}},
	// These are meant only for the clients that bypass the waypoint.
	{"notPrincipals: [cluster.local/ns/shop/sa/waypoint]", nil},
	{`notPrincipals: ["*/sa/waypoint", cluster.local/ns/ops/sa/tool]`, nil},
	{`notPrincipals: ["*"]`, nil},
}

// A podDenyMesh is a generated mesh with the DENY policy p for the pods of cart.
type podDenyMesh struct {
	yaml         string
	clients      []string // that p is meant to deny
	destinations []string
	ports        []uint16 // on which p denies them
}

func generatePodDenyMesh(random *rand.Rand) podDenyMesh {
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	m := podDenyMesh{destinations: []string{"Service/shop/cart"}, ports: []uint16{80, 9000}}
	m.yaml = strings.Replace(ruleMesh, "port: 80}", "port: 80}, {name: tcp, port: 9000}", 1) + podYAML("cart", "")
	if random.IntN(3) == 0 {
		m.yaml = strings.Replace(m.yaml, "name: waypoint, namespace: shop", "name: waypoint, namespace: shop, labels: {istio.io/waypoint-for: all}", 1)
		m.destinations = append(m.destinations, "Workload/shop/cart")
	}
	for _, namespace := range []string{"dev", "ops"} {
		m.yaml += fmt.Sprintf("---\n{apiVersion: v1, kind: Namespace, metadata: {name: %s, labels: {istio.io/dataplane-mode: ambient}}}\n", namespace)
		m.yaml += pick("", gatewayYAML("waypoint, namespace: "+namespace, "istio-waypoint"))
	}
	to := ""
	if random.IntN(3) == 0 {
		to = `, to: [{operation: {ports: ["9000"]}}]`
		m.ports = []uint16{9000}
	}
	var sources, copied []string
	for range 1 + random.IntN(2) {
		source := clientSources[random.IntN(len(clientSources))]
		m.clients = append(m.clients, source.clients...)
		sources = append(sources, "{source: {"+source.yaml+"}}")
		if source.clients != nil && random.IntN(4) > 0 {
			copied = append(copied, "{source: {"+source.yaml+"}}")
		}
	}
	rules := func(sources []string) string {
		separator := pick(", ", "]"+to+"}, {from: [") // one rule, or one for each source
		return "action: DENY, rules: [{from: [" + strings.Join(sources, separator) + "]" + to + "}]"
	}
	m.yaml += rulePolicy("p", pick("", cartsPods+", ")+rules(sources))
	if len(copied) > 0 {
		m.yaml += rulePolicy("copy", pick(onCart, onGateway, onGateway)+", "+rules(copied))
	}
	return m
}

// allowedRequest returns a request that p is meant to deny and that "authz check"
// does not, or "" if there is none.
func (m *podDenyMesh) allowedRequest() string {
	set := readRuleSet(m.yaml)
	evaluator := proxypath.Evaluator{Manifests: set}
	for _, destination := range m.destinations {
		for _, client := range m.clients {
			namespace, account, _ := strings.Cut(client, "/")
			if set.GatewayByName(namespace, account) != nil {
				continue // a waypoint connects to the pods directly
			}
			for _, port := range m.ports {
				identity := set.Principal(namespace, account)
				q := query.Query{ClientIdentity: identity, Port: port, IsTCPConnection: port != 80}
				o := proxypath.Options{TargetOptions: manifest.TargetOptions{TargetName: destination}}
				decision, _ := testutil.Must(evaluator.Evaluate(o, &q)).PolicyDecision()
				if decision != proxypath.Deny {
					return fmt.Sprintf("%v at %s", &q, destination)
				}
			}
		}
	}
	return ""
}

// TestPolicyEnforcedByZtunnelDenies verifies that a policy is called enforced by
// ztunnel exactly if the requests that it matches are denied through the waypoint.
func TestPolicyEnforcedByZtunnelDenies(t *testing.T) {
	t.Parallel()
	seen := map[bool]int{}
	for seed := range testutil.Scaled(400) {
		m := generatePodDenyMesh(rand.New(rand.NewPCG(uint64(seed), 0)))
		report := reportFor(t, m.yaml, "", gowaypointUserAgent)
		got := report.Policies[slices.IndexFunc(report.Policies, func(r PolicyResult) bool { return r.Name == "shop/p" })]
		isEnforced := got.Reason == "it is enforced by ztunnel"
		allowed := m.allowedRequest()
		switch {
		case isEnforced && allowed != "":
			t.Fatalf("seed %d: the policy is called enforced, but %s is allowed:\n%s", seed, allowed, m.yaml)
		case !isEnforced && allowed == "":
			t.Fatalf("seed %d: the policy denies its clients, but the result is %+v:\n%s", seed, got, m.yaml)
		case !isEnforced && got.Status != PolicyNotEnforced:
			t.Fatalf("seed %d: got %+v, want the status %q:\n%s", seed, got, PolicyNotEnforced, m.yaml)
		}
		if m.clients != nil {
			seen[isEnforced]++
		}
	}
	if seen[true] == 0 || seen[false] == 0 {
		t.Errorf("%d policies were enforced and %d were not, want some of each", seen[true], seen[false])
	}
}
