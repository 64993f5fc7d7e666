package migrate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func pick(r *rand.Rand, choices ...string) string { return choices[r.IntN(len(choices))] }

// randomMesh returns a namespace with sidecars, Services whose ports differ
// from their pods', and a few random policies.
func randomMesh(r *rand.Rand) string {
	documents := []string{
		"apiVersion: v1\nkind: Namespace\nmetadata: {name: shop, labels: {istio-injection: enabled}}",
		`apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: http-admin, port: 8080, targetPort: admin}, {name: tcp, port: 5432}]`,
		`apiVersion: v1
kind: Service
metadata: {name: stock, namespace: shop}
spec:
  clusterIP: ` + pick(r, "10.96.0.2", "10.96.0.2", "None") + `
  selector: {app: stock}
  ports: [{name: http, port: 80, targetPort: 9090}, {name: http-2, port: 8080}, {name: tcp, port: 5432}]`,
	}
	for _, w := range [][2]string{{"cart", "v1"}, {"cart", "v2"}, {"stock", "v1"}} {
		documents = append(documents, fmt.Sprintf(`apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s-%[2]s, namespace: shop}
spec:
  template:
    metadata: {labels: {app: %[1]s, version: %[2]s}}
    spec: {serviceAccountName: %[1]s, containers: [{name: a, ports: [{name: admin, containerPort: 9090}]}]}`,
			w[0], w[1]))
	}
	for i := range 1 + r.IntN(3) {
		var rules []string
		for range 1 + r.IntN(2) {
			rules = append(rules, "{"+strings.Join(slices.DeleteFunc([]string{
				pick(r, "", "", "from: [{source: {namespaces: [web]}}]", "from: [{source: {notNamespaces: [web]}}]",
					"from: [{source: {principals: [cluster.local/ns/web/sa/front]}}, {source: "+
						"{requestPrincipals: ['*']}}]"),
				pick(r, "", "to: [{operation: {methods: [GET]}}]",
					"to: [{operation: {paths: [/admin], ports: ['9090']}}]",
					"to: [{operation: {ports: ['8080', '7070']}}]", "to: [{operation: {notPorts: ['7070']}}]",
					"to: [{operation: {ports: ['7070']}}, {operation: {notPorts: ['8080'], notMethods: [GET]}}]"),
				pick(r, "", "", "", "when: [{key: destination.port, values: ['5432', '9090']}]",
					"when: [{key: destination.port, notValues: ['7070']}]",
					"when: [{key: 'request.headers[x-role]', values: [admin]}]"),
			}, func(s string) bool { return s == "" }), ", ")+"}")
		}
		documents = append(documents, fmt.Sprintf(
			"apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p%d, namespace: "+
				"%s}\nspec: {%s action: %s, rules: [%s]}",
			i, pick(r, "shop", "shop", "shop", "shop", "istio-system"), randomSelector(r),
			pick(r, "ALLOW", "ALLOW", "DENY"), strings.Join(rules, ", ")))
	}
	if r.IntN(2) == 0 {
		documents = append(documents,
			"apiVersion: security.istio.io/v1\nkind: RequestAuthentication\nmetadata: {name: jwt, namespace: shop}\n"+
				"spec: {"+randomSelector(r)+" jwtRules: [{issuer: login, jwksUri: 'https://login.example/keys'}]}")
	}
	return strings.Join(documents, "\n---\n")
}

func randomSelector(r *rand.Rand) string {
	return pick(r, "", "selector: {matchLabels: {app: cart}},", "selector: {matchLabels: {app: cart}},",
		"selector: {matchLabels: {app: stock}},", "selector: {matchLabels: {version: v1}},")
}

func randomRequest(r *rand.Rand) (target string, q query.Query) {
	target = pick(r, "Service/shop/cart", "Service/shop/stock", "Workload/shop/cart-v1", "Workload/shop/stock-v1")
	q.ClientIdentity = "cluster.local/ns/" + pick(r, "web/sa/front", "web/sa/other", "mon/sa/prometheus")
	q.Port = []uint16{80, 8080, 5432}[r.IntN(3)]
	if strings.HasPrefix(target, "Workload") {
		q.Port = []uint16{7070, 8080, 9090, 5432}[r.IntN(4)]
	}
	if q.IsTCPConnection = q.Port == 5432; q.IsTCPConnection {
		return target, q
	}
	q.Method = pick(r, "GET", "POST")
	q.Path = pick(r, "/", "/admin")
	q.Host = "cart"
	if r.IntN(3) == 0 {
		q.Headers = []query.Header{{Name: "x-role", Value: "admin"}}
	}
	if r.IntN(3) == 0 {
		q.Claims = map[string]any{"iss": "login", "sub": "ann"}
	}
	return target, q
}

func decide(t *testing.T, e *proxypath.Evaluator, target string, q query.Query) proxypath.AuthzDecision {
	t.Helper()
	result, err := e.Evaluate(proxypath.Options{
		TargetOptions: manifest.TargetOptions{TargetName: target},
		SkipNameCheck: true,
	}, &q)
	testutil.NoError(t, err)
	decision, _ := result.OverallDecision()
	return decision
}

// TestMigrationPreservesDecisions plans the migration of random sidecar meshes
// to a waypoint, and evaluates random requests before and after. It verifies
// the following:
//   - The plan reports every changed allow or deny decision under the request's
//     destination.
//   - No decision changes for a Service that uses the waypoint. The exception
//     is a mesh-wide DENY policy that also matches the waypoint's own
//     connections, because the migration cannot replace it.
//   - No intermediate step allows a request that the sidecars denied.
func TestMigrationPreservesDecisions(t *testing.T) {
	words := map[proxypath.AuthzDecision]string{
		proxypath.Allow: policydiff.Allowed, proxypath.Deny: policydiff.Denied,
		proxypath.DependsOnProxyPath: policydiff.DependsOnProxyPath,
	}
	changed, unchanged := 0, 0
	meshes := 40
	if testing.Short() {
		meshes = 4
	}
	for seed := range uint64(meshes) {
		r := rand.New(rand.NewPCG(seed, 44))
		text := randomMesh(r)
		set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(text)}},
			manifest.Options{TrustDomains: []string{"cluster.local"}})
		testutil.NoError(t, err)
		plan, err := New(set, "shop", "waypoint")
		testutil.NoError(t, err)
		differences, err := plan.FindChangedAuthzDecisions()
		if err != nil {
			t.Fatalf("seed %d: FindChangedAuthzDecisions() failed: %v", seed, err)
		}
		var judges []*proxypath.Evaluator
		for n := range len(plan.Steps) + 1 {
			set, err := plan.meshAfter(n)
			testutil.NoError(t, err)
			judges = append(judges, &proxypath.Evaluator{Manifests: set})
		}
		meshWideDeny := slices.ContainsFunc(set.Policies, func(p manifest.Policy) bool {
			return p.Namespace == "istio-system" && p.Spec.GetAction().String() == "DENY"
		})
		for range 60 {
			target, q := randomRequest(r)
			before, after := decide(t, judges[0], target, q), decide(t, judges[len(judges)-1], target, q)
			fail := func(problem string) {
				t.Fatalf("seed %d, %s, %v: %s (%s before, %s after)\n%s", seed, target, &q, problem,
					before, after, text)
			}
			for i, e := range judges {
				if before == proxypath.Deny && decide(t, e, target, q) != proxypath.Deny {
					fail(fmt.Sprintf("it is not denied after step %d", i))
				}
			}
			if before == after {
				unchanged++
				continue
			}
			changed++
			name, ok := strings.CutPrefix(target, "Service/shop/")
			if ok && slices.Contains(plan.Services, name) && !meshWideDeny {
				fail("the waypoint decides differently")
			}
			if !slices.ContainsFunc(differences, func(d DecisionDifference) bool {
				return d.DestinationName == target && d.TCP == q.IsTCPConnection &&
					slices.ContainsFunc(d.Changes, func(c policydiff.DecisionChange) bool {
						return c.Before.Decision == words[before] && c.After.Decision == words[after]
					})
			}) {
				fail("the change is not reported")
			}
		}
	}
	t.Logf("%d decisions changed and %d did not", changed, unchanged)
	if changed == 0 || unchanged < changed {
		t.Error("the generator does not produce a useful mix")
	}
}
