package rbac

import (
	"fmt"
	"runtime"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// BenchmarkCompile measures the compilation of 100,000 RBAC policies, as istiod
// generates them for 10,000 objects with ten rules each. Every rule tests a
// path and either a principal or a namespace. The namespace variant requires
// parsing a regular expression.
func BenchmarkCompile(b *testing.B) {
	for name, c := range map[string]struct{ path, principal string }{
		"principals-and-paths": {
			`{"exact": "/service%d/%d"}`, `{"exact": "spiffe://cluster.local/ns/shop/sa/client%d"}`,
		},
		"namespaces": {`{"prefix": "/service%d/%d"}`, `{"safe_regex": {"regex": ".*/ns/ns%d/.*"}}`},
	} {
		b.Run(name, func(b *testing.B) {
			rules := benchmarkRules(b, c.path, c.principal)
			before := testutil.LiveHeap()
			var set *authz.PolicySet
			b.ReportAllocs()
			for b.Loop() {
				var err error
				if set, err = Compile(rules); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(testutil.LiveHeap()-before), "retained-B")
			runtime.KeepAlive(rules)
			runtime.KeepAlive(set)
		})
	}
}

// benchmarkRulesCache caches the rules built by benchmarkRules. With -count,
// each benchmark runs several times, and building the rules takes longer than
// compiling them.
var benchmarkRulesCache = map[string]*rbacv3.RBAC{}

func benchmarkRules(b *testing.B, path, principal string) *rbacv3.RBAC {
	if rules := benchmarkRulesCache[path]; rules != nil {
		return rules
	}
	rules := &rbacv3.RBAC{Policies: map[string]*rbacv3.Policy{}}
	for i := range 10_000 {
		for rule := range 10 {
			rules.Policies[fmt.Sprintf("ns[shop]-policy[p%d]-rule[%d]", i, rule)] = testutil.FromJSON(b,
				&rbacv3.Policy{}, fmt.Sprintf(`{
				"permissions": [{"and_rules": {"rules": [{"or_rules": {"rules": [{"url_path": {"path": `+
					path+`}}]}}]}}],
				"principals": [{"and_ids": {"ids": [{"or_ids": {"ids": [{"filter_state": {"key": "io.istio.peer_principal",
					"string_match": `+principal+`}}]}}]}}]}`, i, rule, i))
		}
	}
	wire, err := proto.Marshal(rules)
	if err != nil {
		b.Fatal(err)
	}
	rules = &rbacv3.RBAC{}
	if err := proto.Unmarshal(wire, rules); err != nil { // allocates strings as a real push does
		b.Fatal(err)
	}
	benchmarkRulesCache[path] = rules
	return rules
}
