package rbac

import (
	"fmt"
	"strings"
	"testing"
	"time"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestFromHTTP verifies a typical filter from istiod, which sends the shadow
// stat prefix even if there are no shadow rules.
func TestFromHTTP(t *testing.T) {
	f, err := FromHTTP(testutil.FromJSON(t, &httpv3.RBAC{}, `{
		"rules": {"policies": {"ns[default]-policy[allow-get]-rule[0]": {
			"permissions": [{"and_rules": {"rules": [{"or_rules": {"rules": [{"header": {"name": ":method", "string_match": {"exact": "GET"}}}]}}]}}],
			"principals": [{"and_ids": {"ids": [{"any": true}]}}]}}},
		"shadow_rules_stat_prefix": "istio_dry_run_allow_"}`))
	testutil.NoError(t, err)
	if f.Shadow != nil {
		t.Error("FromHTTP() without shadow rules returned a shadow set, want nil")
	}
	d := f.Enforced.Decide(&authz.Request{HTTP: true, Method: "GET"})
	want := authz.Decision{
		Allowed: true,
		Policy:  "ns[default]-policy[allow-get]-rule[0]",
		Source:  authz.Source{Namespace: "default", Name: "allow-get"},
	}
	if d != want || Result(d) != "allowed" {
		t.Errorf("Decide(GET) = %+v, want %+v", d, want)
	}
	if d := f.Enforced.Decide(&authz.Request{HTTP: true, Method: "PUT"}); d.Allowed || Result(d) != "denied" {
		t.Errorf("Decide(PUT) = %+v, want denied", d)
	}
}

// TestCustomPolicyCompilesToShadowRules verifies the filter for a CUSTOM
// policy, which is a shadow set whose result enables ext_authz.
func TestCustomPolicyCompilesToShadowRules(t *testing.T) {
	f, err := FromHTTP(testutil.FromJSON(t, &httpv3.RBAC{}, `{
		"shadow_rules": {"action": "DENY", "policies": {"istio-ext-authz-opa-ns[a]-policy[b]-rule[1]": {
			"permissions": [{"url_path": {"path": {"prefix": "/checked"}}}], "principals": [{"any": true}]}}},
		"shadow_rules_stat_prefix": "istio_ext_authz_", "rules_stat_prefix": "r_", "track_per_rule_stats": true}`))
	testutil.NoError(t, err)
	if f.Enforced != nil {
		t.Errorf("Enforced = %v, want nil", f.Enforced)
	}
	if !f.PerRuleStats {
		t.Error("PerRuleStats = false, want true")
	}
	if f.RulesStatPrefix != "r_" {
		t.Errorf(`RulesStatPrefix = %q, want "r_"`, f.RulesStatPrefix)
	}
	if f.ShadowRulesStatPrefix != "istio_ext_authz_" {
		t.Errorf(`ShadowRulesStatPrefix = %q, want "istio_ext_authz_"`, f.ShadowRulesStatPrefix)
	}
	if want := (Keys{"istio_ext_authz_shadow_effective_policy_id",
		"istio_ext_authz_shadow_engine_result"}); f.ShadowKeys != want {
		t.Errorf("ShadowKeys = %+v, want %+v", f.ShadowKeys, want)
	}
	if want := (Keys{"r_enforced_effective_policy_id", "r_enforced_engine_result"}); f.EnforcedKeys != want {
		t.Errorf("EnforcedKeys = %+v, want %+v", f.EnforcedKeys, want)
	}
	d := f.Shadow.Decide(&authz.Request{HTTP: true, Path: "/checked/x"})
	if want := "istio-ext-authz-opa-ns[a]-policy[b]-rule[1]"; d.Policy != want {
		t.Errorf("shadow policy = %q, want %q", d.Policy, want)
	}
	if d.Source.Provider != "opa" {
		t.Errorf(`shadow provider = %q, want "opa"`, d.Source.Provider)
	}
	if got := Result(d); got != "denied" {
		t.Errorf(`shadow result = %q, want "denied"`, got)
	}
	if d := f.Enforced.Decide(&authz.Request{HTTP: true, Path: "/checked/x"}); !d.Allowed {
		t.Error("Decide() denied by shadow rules, want allowed")
	}
}

func TestFromHTTPPerRoute(t *testing.T) {
	filter, err := FromHTTP(testutil.FromJSON(t, &httpv3.RBAC{},
		`{"rules": {}, "rules_stat_prefix": "r_", "shadow_rules_stat_prefix": "s_"}`))
	testutil.NoError(t, err)
	off, err := FromHTTPPerRoute(filter, &httpv3.RBACPerRoute{})
	testutil.NoError(t, err)
	if off.Enforced != nil || off.Shadow != nil {
		t.Error("an override without rbac must enforce nothing")
	}
	own, err := FromHTTPPerRoute(filter,
		testutil.FromJSON(t, &httpv3.RBACPerRoute{}, `{"rbac": {"rules": {"action": "DENY"}, "rules_stat_prefix": "own_"}}`))
	testutil.NoError(t, err)
	if got := own.Enforced.Action(); got != authz.Deny {
		t.Errorf("override with rules: action = %v, want %v", got, authz.Deny)
	}
	if own.RulesStatPrefix != "own_" {
		t.Errorf(`override with rules: RulesStatPrefix = %q, want "own_"`, own.RulesStatPrefix)
	}
	if own.ShadowKeys.Result != "s_shadow_engine_result" {
		t.Errorf(`override with rules: ShadowKeys.Result = %q, want "s_shadow_engine_result"`, own.ShadowKeys.Result)
	}
	if off.RulesStatPrefix != "r_" || off.EnforcedKeys != filter.EnforcedKeys {
		t.Errorf("FromHTTPPerRoute() = %+v, want the filter's prefix and keys", off)
	}
	newer := &httpv3.RBACPerRoute{}
	newer.ProtoReflect().SetUnknown(unknownFieldBytes)
	if err := errorOnlyIfFilterIsNil(FromHTTPPerRoute(filter, newer)); !isUnknownFieldError(err) {
		t.Errorf("FromHTTPPerRoute() = %v, want an unknown field error", err)
	}
	const ports = `{"rbac": {"matcher": {"matcher_tree": {"input": {"name": "i", "typed_config": {
		"@type": "type.googleapis.com/envoy.extensions.matching.common_inputs.network.v3.SourcePortInput"}}, "exact_match_map": {"map": {"80": {"matcher": {}}}}}}}}`
	want := "rbac.matcher.matcher_tree.input: not supported (extension " +
		"type.googleapis.com/envoy.extensions.matching.common_inputs.network.v3.SourcePortInput)"
	_, err = FromHTTPPerRoute(filter, testutil.FromJSON(t, &httpv3.RBACPerRoute{}, ports))
	if err == nil || err.Error() != want {
		t.Error(err)
	}
}

func TestFromNetwork(t *testing.T) {
	f, err := FromNetwork(testutil.FromJSON(t, &networkv3.RBAC{},
		`{"rules": {}, "stat_prefix": "tcp.", "shadow_rules_stat_prefix": "istio_dry_run_allow_", "delay_deny": "1.5s"}`))
	testutil.NoError(t, err)
	d := f.Enforced.Decide(&authz.Request{})
	if d.Allowed || d.Details != "rbac_access_denied_matched_policy[none]" {
		t.Errorf("Decide() with empty rules = %+v, want denied by policy none", d)
	}
	if f.StatPrefix != "tcp." {
		t.Errorf(`StatPrefix = %q, want "tcp."`, f.StatPrefix)
	}
	if f.DelayDeny != 1500*time.Millisecond {
		t.Errorf("DelayDeny = %v, want 1.5s", f.DelayDeny)
	}
	if want := "istio_dry_run_allow_shadow_effective_policy_id"; f.ShadowKeys.Policy != want {
		t.Errorf("ShadowKeys.Policy = %q, want %q", f.ShadowKeys.Policy, want)
	}
	if f, err := FromNetwork(testutil.FromJSON(t, &networkv3.RBAC{}, `{"stat_prefix": "tcp."}`)); err != nil ||
		!f.Enforced.Decide(&authz.Request{}).Allowed {
		t.Errorf("FromNetwork() without rules: error = %v, want a filter that allows", err)
	}
}

func TestNetworkFilterRejectsUnsupportedConfig(t *testing.T) {
	const anyone = `"principals": [{"any": true}]`
	const header = `{"policies": {"p": {"permissions": [{"not_rule": {"header": {"name": "a"}}}], ` + anyone + `}}}`
	for name, err := range map[string]error{
		`enforcement_type: not supported (CONTINUOUS; connections are only checked once, on the first byte)`:                      errorOnlyIfFilterIsNil(FromNetwork(testutil.FromJSON(t, &networkv3.RBAC{}, `{"stat_prefix": "x", "enforcement_type": "CONTINUOUS"}`))),
		`rules: policy "p": permissions[0].not_rule.header: not supported (headers are not available in a network filter)`:        errorOnlyIfFilterIsNil(FromNetwork(testutil.FromJSON(t, &networkv3.RBAC{}, `{"stat_prefix": "x", "rules": `+header+`}`))),
		`shadow_rules: policy "p": permissions[0].not_rule.header: not supported (headers are not available in a network filter)`: errorOnlyIfFilterIsNil(FromNetwork(testutil.FromJSON(t, &networkv3.RBAC{}, `{"stat_prefix": "x", "shadow_rules": `+header+`}`))),
	} {
		if err == nil || err.Error() != name {
			t.Errorf("compile error = %v, want %s", err, name)
		}
	}
	if _, err := FromHTTP(testutil.FromJSON(t, &httpv3.RBAC{}, `{"rules": `+header+`}`)); err != nil {
		t.Errorf("FromHTTP() with header rules failed: %v", err)
	}
}

func errorOnlyIfFilterIsNil(f *Filter, err error) error {
	if f != nil {
		// An error must not be accompanied by a filter that could be used by
		// mistake.
		return nil
	}
	return err
}

// TestUnknownProtoFieldsAreRejectedAtAnyDepth verifies that an unknown field is
// rejected at any depth, including inside extensions, because a field from a
// newer API may be a condition.
func TestUnknownProtoFieldsAreRejectedAtAnyDepth(t *testing.T) {
	rules := testutil.FromJSON(t, &rbacv3.RBAC{},
		`{"policies": {"p": {"permissions": [{"any": true}], "principals": [{"and_ids": {"ids": [
		{"filter_state": {"key": "k", "string_match": {"exact": "x"}}}]}}]}}}`)
	if _, err := Compile(rules); err != nil {
		t.Fatal(err)
	}
	match := rules.Policies["p"].Principals[0].GetAndIds().Ids[0].GetFilterState().GetStringMatch()
	match.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 77, protowire.VarintType), 1))
	want := `policies["p"].principals[0].and_ids.ids[0].filter_state.string_match: unknown field number 77 in envoy.type.matcher.v3.StringMatcher`
	if _, err := Compile(rules); err == nil || err.Error() != want {
		t.Error(err)
	}

	rules = testutil.FromJSON(t, &rbacv3.RBAC{},
		`{"policies": {"p": {"principals": [{"any": true}], "permissions": [{"uri_template": {"name": "t", "typed_config": {
		"@type": "type.googleapis.com/envoy.extensions.path.match.uri_template.v3.UriTemplateMatchConfig", "path_template": "/a"}}}]}}}`)
	config := rules.Policies["p"].Permissions[0].GetUriTemplate().GetTypedConfig()
	config.Value = protowire.AppendVarint(protowire.AppendTag(config.Value, 9, protowire.VarintType), 1)
	_, err := Compile(rules)
	if err == nil ||
		!strings.Contains(err.Error(), `policy "p": permissions[0].uri_template: unknown field number 9 in`) {
		t.Error(err)
	}
}

// TestParallelCompileReportsInvalidPolicy verifies that one invalid policy
// causes an error even among thousands, which are compiled in parallel.
func TestParallelCompileReportsInvalidPolicy(t *testing.T) {
	rules := &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: map[string]*rbacv3.Policy{}}
	any := []*rbacv3.Principal{{Identifier: &rbacv3.Principal_Any{Any: true}}}
	for i := range 3000 {
		rules.Policies[fmt.Sprint("p", i)] = &rbacv3.Policy{
			Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_Any{Any: true}}},
			Principals:  any,
		}
	}
	if _, err := Compile(rules); err != nil {
		t.Fatal(err)
	}
	rules.Policies["p2"] = testutil.FromJSON(t, &rbacv3.Policy{},
		`{"permissions": [{"url_path": {"path": {"safe_regex": {"regex": "("}}}}], "principals": [{"any": true}]}`)
	if set, err := Compile(rules); err == nil || !strings.Contains(err.Error(), `"p2"`) {
		t.Errorf(`Compile() = %v, %v, want an error that names "p2"`, set, err)
	}
}

func TestAbsentRulesAllowRequests(t *testing.T) {
	set, err := Compile(nil)
	testutil.NoError(t, err)
	if set != nil {
		t.Errorf("Compile(nil) = %v, want nil", set)
	}
	if d := set.Decide(&authz.Request{}); !d.Allowed {
		t.Errorf("Decide() without rules = %v, want allowed", d)
	}
	for name, f := range map[string]func() (*Filter, error){
		"http":    func() (*Filter, error) { return FromHTTP(&httpv3.RBAC{}) },
		"no http": func() (*Filter, error) { return FromHTTP(nil) },
		"network": func() (*Filter, error) { return FromNetwork(nil) },
	} {
		filter, err := f()
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if filter.Enforced != nil {
			t.Errorf("%s: Enforced = %v, want nil", name, filter.Enforced)
		}
		if filter.Shadow != nil {
			t.Errorf("%s: Shadow = %v, want nil", name, filter.Shadow)
		}
	}
}

// TestDelayDenyValidation verifies that delay_deny accepts zero and any valid
// positive duration, and nothing else.
func TestDelayDenyValidation(t *testing.T) {
	for delay, ok := range map[*durationpb.Duration]bool{
		{}: true, {Nanos: 1}: true, {Nanos: -1}: false, {Seconds: 1, Nanos: -1}: false,
	} {
		if _, err := FromNetwork(&networkv3.RBAC{StatPrefix: "tcp.", DelayDeny: delay}); (err == nil) != ok {
			t.Errorf("FromNetwork() with delay %v: error = %v, want valid = %v", delay, err, ok)
		}
	}
}

// TestPolicySetCompileErrorsAreReturned verifies that errors that only package
// authz detects are also returned, for both enforced and shadow rules.
func TestPolicySetCompileErrorsAreReturned(t *testing.T) {
	nameless := buildAllowMatcherYAML(`"@type": envoy.type.matcher.v3.HttpRequestHeaderMatchInput`,
		`value_match: {exact: a}`)
	for _, field := range []string{"matcher", "shadow_matcher"} {
		if err := errorOnlyIfFilterIsNil(compileConfigSection(t, fixtureSection{"http filter:\n",
			field + ": " + nameless})); err == nil || !strings.Contains(err.Error(), `header "": the name is empty`) {
			t.Errorf(`compiling %s: error = %v, want "the name is empty"`, field, err)
		}
	}
}
