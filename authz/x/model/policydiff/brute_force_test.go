package policydiff_test

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/policygen"
)

var edits = flag.Int("edits", 0, "the number of edits for TestAgreesWithBruteForce")

const (
	atWaypoint = `targetRefs: [{kind: Service, group: "", name: cart}]`
	atV1       = "selector: {matchLabels: {version: v1}}"
	atV2       = "selector: {matchLabels: {version: v2}}"
)

// A routedMesh has a waypoint that sends some requests to the sidecar of v2, and the
// others to that of v1.
type routedMesh struct {
	policies       []policygen.Policy
	prefix, method string // of the requests for v2
}

func (m *routedMesh) yaml() string {
	text := fmt.Sprintf(`
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint, namespace: shop}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop, labels: {istio.io/use-waypoint: waypoint}},
  spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: shop},
  spec: {%s, jwtRules: [{issuer: login, jwksUri: "https://login.example/keys"}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: cart, namespace: shop},
  spec: {parentRefs: [{kind: Service, group: "", name: cart}], rules: [{backendRefs: [{name: v1, port: 80}]},
    {matches: [{path: {value: %s}}, {method: %s}], backendRefs: [{name: v2, port: 80}]}]}}
`, atWaypoint, m.prefix, m.method)
	for _, version := range []string{"v1", "v2"} {
		text += fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: %[1]s, namespace: shop}, spec: {selector: {app: cart, version: %[1]s}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: %[1]s, namespace: shop, labels: {app: cart, version: %[1]s, sidecar.istio.io/inject: "true"}},
  spec: {containers: [{name: app}]}}
`, version)
	}
	return "---" + text + policygen.YAML(m.policies)
}

func (m *routedMesh) allows(r policygen.Request) bool {
	backend := atV1
	if strings.HasPrefix(r.Path+"/", m.prefix+"/") || r.Method == m.method {
		backend = atV2
	}
	r.Method = strings.ToUpper(r.Method) // policies ignore its case, but routes do not
	forwarded := policygen.Request{Principal: "cluster.local/ns/shop/sa/waypoint", Method: r.Method, Path: r.Path}
	return policygen.Allows(m.policies, &r, atWaypoint) && policygen.Allows(m.policies, &forwarded, backend)
}

func plainRequest(q *query.Query) policygen.Request {
	r := policygen.Request{Principal: strings.TrimPrefix(q.ClientIdentity, "spiffe://"), Method: q.Method, Path: q.Path}
	if groups := q.Claims["groups"]; groups != nil {
		r.Groups = strings.Fields(strings.Trim(fmt.Sprint(groups), "[]"))
	}
	return r
}

func TestAgreesWithBruteForce(t *testing.T) {
	requests := policygen.Requests()
	counts := map[string]int{}
	for seed := range cmp.Or(*edits, testutil.Scaled(300)) {
		g := policygen.Generator{Rand: rand.New(rand.NewPCG(uint64(seed), 0)), Targets: []string{atWaypoint, atWaypoint, atV1, atV2}}
		before := routedMesh{g.Policies(), "/a", "PUT"}
		after := routedMesh{g.Edit(before.policies), "/a", "PUT"}
		if seed%5 == 0 {
			after.prefix = []string{"/a", "/a/b", "/b"}[g.IntN(3)]
			after.method = []string{"PUT", "GET"}[g.IntN(2)]
		}
		was := parsePolicyRevisionFromYAML(t, before.yaml())
		is := parsePolicyRevisionFromYAML(t, after.yaml())
		report := testutil.Must(policydiff.Compare(was, is,
			policydiff.Options{Ports: []uint16{80}, NameValues: true, FindBypasses: true}))
		if report.Method != policydiff.Proved {
			t.Fatalf("seed %d: not proved: %s", seed, report.WhySampled)
		}
		reported := map[bool]bool{} // by the new decision
		for _, c := range report.Changes {
			r := plainRequest(&c.ExampleRequest)
			opens := c.After.Decision == policydiff.Allowed
			if before.allows(r) == opens || after.allows(r) != opens {
				t.Fatalf("seed %d: false change: %v", seed, c)
			}
			reported[opens] = true
		}
		if i := slices.IndexFunc(requests, func(r policygen.Request) bool {
			is := after.allows(r)
			return !reported[is] && before.allows(r) != is
		}); i >= 0 {
			t.Fatalf("seed %d: missed the change for %+v", seed, requests[i])
		}
		counts[fmt.Sprintf("opens %t, closes %t", reported[true], reported[false])]++
	}
	t.Log(counts)
	if len(counts) < 4 {
		t.Errorf("got the kinds of edits %v, want all four", counts)
	}
}
