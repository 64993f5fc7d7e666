package decompile_test

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/decompile"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

var testTarget = istio.Target{
	Gateway: istio.Object{Namespace: "default", Name: "waypoint"},
	Objects: []istio.Object{{Kind: "Service", Namespace: "default", Name: "helloworld"}},
}

// loadIstioFixtures returns the policies in the fixtures of package istio,
// keyed by file. Other tests compare each of these fixtures with istiod's own
// output.
func loadIstioFixtures(t *testing.T) map[string][]istio.Policy {
	t.Helper()
	out := map[string][]istio.Policy{}
	for _, file := range testutil.Glob(t, "../../istio/testdata/*.txt") {
		text := golden.Read(t, file).Text("policies")
		// The fixtures omit apiVersion and kind.
		var sources []manifest.SourceFile
		for _, doc := range strings.Split(text, "\n---\n") {
			if !strings.Contains(doc, "kind: RequestAuthentication") {
				sources = append(sources, manifest.SourceFile{
					Name: filepath.Base(file),
					Data: []byte("apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n" + doc),
				})
			}
		}
		set, err := manifest.Read(sources, manifest.Options{})
		if err != nil {
			continue // a fixture of invalid input
		}
		out[filepath.Base(file)] = set.IstioPolicies()
	}
	return out
}

// TestDecompileRoundTrip verifies that an AuthorizationPolicy is recovered from
// the RBAC of every fixture, on both HTTP and TCP filter chains.
// RecoverPolicies itself checks that the policy compiles to the same RBAC.
func TestDecompileRoundTrip(t *testing.T) {
	for _, v := range istio.DistinctVersions() {
		t.Run(v.String(), func(t *testing.T) { testRoundTrip(t, v) })
	}
}

func testRoundTrip(t *testing.T, v istio.Version) {
	policies := 0
	for name, list := range loadIstioFixtures(t) {
		for _, tcp := range []bool{false, true} {
			tgt := testTarget
			tgt.TCP = tcp
			tgt.Version = v
			rules, err := istio.Compile(list, tgt)
			if err != nil {
				continue // a fixture of invalid input
			}
			var filters []decompile.RBACFilterRules
			want := 0
			count := func(r *rbacv3.RBAC) { want += len(r.GetPolicies()) }
			for _, c := range rules.Custom {
				filters = append(filters, decompile.RBACFilterRules{
					Rules:           c.Enforced,
					ShadowRules:     c.Shadow,
					IsCustomAction:  true,
					IsNetworkFilter: tcp,
				})
			}
			for _, p := range []istio.Pair{rules.Audit, rules.Deny, rules.Allow} {
				filters = append(filters,
					decompile.RBACFilterRules{Rules: p.Enforced, ShadowRules: p.Shadow, IsNetworkFilter: tcp})
			}
			for _, f := range filters {
				count(f.Rules)
				count(f.ShadowRules)
			}
			got := 0
			for _, p := range decompile.RecoverPolicies(filters) {
				policies++
				got += len(p.OriginalRBACPolicies)
				gap := strings.Contains(p.FailureReason, "missing from this filter chain") && tcp
				bad := strings.Contains(p.FailureReason, "provider is missing or invalid")
				if p.FailureReason != "" && !gap && !bad {
					t.Errorf("%s: failed to recover %s/%s: %s\n%s",
						name, p.Namespace, p.Name, p.FailureReason, formatRBAC(p.OriginalRBACPolicies))
				}
			}
			if got != want {
				t.Errorf("%s: recovered %d rules, want %d", name, got, want)
			}
		}
	}
	least := 50
	if v == istio.V124 {
		least = 45 // it rejects the fixtures that use later fields
	}
	if policies < least {
		t.Errorf("tested %d policies, want at least %d", policies, least)
	}
}

func formatRBAC(rules map[string]*rbacv3.Policy) string {
	raw, err := protojson.MarshalOptions{Multiline: true}.Marshal(&rbacv3.RBAC{Policies: rules})
	if err != nil {
		return err.Error()
	}
	return string(raw)
}

// TestRBACNotGeneratedByIstiodIsNotDecompiled verifies that RBAC which istiod
// would not generate is reported as a problem and yields no rules.
func TestRBACNotGeneratedByIstiodIsNotDecompiled(t *testing.T) {
	for name, text := range map[string]string{
		"a name of its own":    `{"rules": {"policies": {"mine": {"permissions": [{"any": true}], "principals": [{"any": true}]}}}}`,
		"no and":               `{"rules": {"policies": {"ns[a]-policy[b]-rule[0]": {"permissions": [{"any": true}], "principals": [{"any": true}]}}}}`,
		"two rules of three":   `{"rules": {"policies": {"ns[a]-policy[b]-rule[2]": {"permissions": [{"and_rules": {"rules": [{"any": true}]}}], "principals": [{"and_ids": {"ids": [{"any": true}]}}]}}}}`,
		"a certificate":        `{"rules": {"policies": {"ns[a]-policy[b]-rule[0]": {"permissions": [{"and_rules": {"rules": [{"any": true}]}}], "principals": [{"and_ids": {"ids": [{"or_ids": {"ids": [{"authenticated": {"principal_name": {"exact": "spiffe://a"}}}]}}]}}]}}}}`,
		"paths before methods": `{"rules": {"policies": {"ns[a]-policy[b]-rule[0]": {"permissions": [{"and_rules": {"rules": [{"or_rules": {"rules": [{"url_path": {"path": {"exact": "/"}}}]}}, {"or_rules": {"rules": [{"header": {"name": ":method", "string_match": {"exact": "GET"}}}]}}]}}], "principals": [{"and_ids": {"ids": [{"any": true}]}}]}}}}`,
		"hosts in lower case":  `{"rules": {"policies": {"ns[a]-policy[b]-rule[0]": {"permissions": [{"and_rules": {"rules": [{"or_rules": {"rules": [{"header": {"name": ":authority", "string_match": {"exact": "a"}}}]}}]}}], "principals": [{"and_ids": {"ids": [{"any": true}]}}]}}}}`,
		"other regex":          `{"rules": {"policies": {"ns[a]-policy[b]-rule[0]": {"permissions": [{"and_rules": {"rules": [{"or_rules": {"rules": [{"url_path": {"path": {"safe_regex": {"regex": "/a|/b"}}}}]}}]}}], "principals": [{"and_ids": {"ids": [{"any": true}]}}]}}}}`,
	} {
		config := &httpv3.RBAC{}
		if !json.Valid([]byte(text)) {
			t.Fatalf("test case %s is not valid JSON", name)
		}
		if err := protojson.Unmarshal([]byte(text), config); err != nil {
			t.Fatalf("parsing %s: %v", name, err)
		}
		found := decompile.RecoverPolicies([]decompile.RBACFilterRules{{Rules: config.GetRules()}})
		if len(found) != 1 {
			t.Errorf("%s: RecoverPolicies() = %+v, want one policy", name, found)
			continue
		}
		if found[0].FailureReason == "" {
			t.Errorf("%s: FailureReason is empty, want a reason", name)
		}
		if rules := found[0].Spec.GetRules(); rules != nil {
			t.Errorf("%s: rules = %v, want none", name, rules)
		}
		t.Logf("%s: %s", name, found[0].FailureReason)
	}
}
