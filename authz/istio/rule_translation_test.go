package istio

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These YAML fragments attach a policy spec to a target.
const (
	helloworldTargetRefs = `targetRefs: [{kind: Service, name: helloworld}]`
	waypointTargetRefs   = `targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]`
)

// parsePolicy returns a policy named "p" whose spec has the given YAML fields.
func parsePolicy(t *testing.T, namespace, fields string) Policy {
	t.Helper()
	policies, _ := parsePolicies(t, fmt.Sprintf("{metadata: {namespace: %s, name: p}, spec: {%s}}", namespace, fields))
	return policies[0]
}

func asDryRun(p Policy) Policy {
	p.Annotations = map[string]string{DryRun: "true"}
	return p
}

func mustCompile(t *testing.T, target Target, policies ...Policy) *Rules {
	t.Helper()
	rules, err := Compile(policies, target)
	testutil.NoError(t, err)
	return rules
}

func mustCompileChain(t *testing.T, target Target, policies ...Policy) authz.Chain {
	t.Helper()
	chain, err := mustCompile(t, target, policies...).Chain()
	testutil.NoError(t, err)
	return chain
}

// TestIPBlocksMatchTunnelClient verifies that ipBlocks match the client of the
// tunnel, regardless of how the release translates them.
func TestIPBlocksMatchTunnelClient(t *testing.T) {
	for _, v := range []Version{V127, Newest} {
		for _, action := range []string{"ALLOW", "DENY"} {
			target := helloworldTarget
			target.Version = v
			chain := mustCompileChain(t, target, parsePolicy(t, "default",
				helloworldTargetRefs+`, action: `+action+
					`, rules: [{from: [{source: {ipBlocks: [10.0.0.0/8], notIpBlocks: [10.1.0.0/16]}}]}]`))
			for client, matches := range map[string]bool{"10.2.0.1": true, "10.1.0.1": false, "192.0.2.1": false} {
				if got := chain.Decide(&authz.Request{HTTP: true,
					DirectRemoteIP: netip.MustParseAddr(client)}); got.Allowed != (matches == (action == "ALLOW")) {
					t.Errorf("%v, %s, client %s: allowed = %v, want %v", v, action, client, got.Allowed, !got.Allowed)
				}
			}
		}
	}
}

// TestInvalidValuesAreDropped verifies the handling of untranslatable values
// with Target.Unvalidated. An ALLOW rule is dropped entirely, and a DENY rule
// is translated without the value.
func TestInvalidValuesAreDropped(t *testing.T) {
	const noAddress = `: "x" is not an IP address or a CIDR range such as 10.0.0.0/8`
	for _, c := range []struct {
		version               Version
		rule, without, reason string
	}{
		{
			Newest, `from: [{source: {ipBlocks: [x, 10.0.0.1]}}]`, `from: [{source: {ipBlocks: [10.0.0.1]}}]`,
			"from[0].source.ipBlocks" + noAddress,
		},
		{
			V127, `from: [{source: {ipBlocks: [x, 10.0.0.1]}}]`, `from: [{source: {ipBlocks: [10.0.0.1]}}]`,
			"from[0].source.ipBlocks" + noAddress,
		},
		{Newest, `when: [{key: remote.ip, values: [x]}]`, ``, "when[0]" + noAddress},
		{Newest, `when: [{key: destination.ip, notValues: [x]}]`, ``, "when[0]" + noAddress},
		{
			Newest, `when: [{key: "request.headers[a", values: [b]}]`, ``,
			`when[0]: "[a" must be a name in square brackets`,
		},
		{
			Newest, `when: [{key: "request.auth.claims.a]", values: [b]}]`, ``,
			`when[0]: ".a]" must be a name in square brackets`,
		},
		{Newest, `when: [{key: experimental.envoy.filters.a, values: [b]}]`, ``,
			`when[0]: invalid key "experimental.envoy.filters.a": expected experimental.envoy.filters.<filter>[<key>]`},
	} {
		target := helloworldTarget
		target.Version = c.version
		target.Unvalidated = true
		rules := func(action, rule string) *Rules {
			return mustCompile(t, target,
				parsePolicy(t, "default", helloworldTargetRefs+`, action: `+action+`, rules: [{`+rule+`}]`))
		}
		wantSkipped := func(end string) []Skipped { return []Skipped{{"default", "p", "rules[0]: " + c.reason + end}} }
		if got := rules("ALLOW", c.rule); len(got.Allow.Enforced.GetPolicies()) != 0 ||
			!slices.Equal(got.Skipped, wantSkipped(": the rule is ignored")) {
			t.Errorf("ALLOW %s: rules = %v, skipped = %v, want the rule ignored and reported",
				c.rule, got.Allow.Enforced, got.Skipped)
		}
		got := rules("DENY", c.rule)
		if !proto.Equal(got.Deny.Enforced, rules("DENY", c.without).Deny.Enforced) ||
			!slices.Equal(got.Skipped, wantSkipped(": the rule is enforced without this value")) {
			t.Errorf("DENY %s: rules = %v, skipped = %v, want the value dropped and reported",
				c.rule, got.Deny.Enforced, got.Skipped)
		}
	}
}

// TestNullRuleDoesNotAllow verifies that a null rule is not treated as the
// empty rule, which matches everything.
func TestNullRuleDoesNotAllow(t *testing.T) {
	p := parsePolicy(t, "default", helloworldTargetRefs)
	p.Spec.Rules = append(p.Spec.Rules, nil)
	target := helloworldTarget
	target.Unvalidated = true
	if mustCompileChain(t, target, p).Decide(&authz.Request{HTTP: true}).Allowed {
		t.Error("a null rule allowed the request, want it denied")
	}
}

// TestFieldsFromNewerReleasesAreRejected verifies that a field that the release
// does not support is an error for every action, even with Target.Unvalidated.
func TestFieldsFromNewerReleasesAreRejected(t *testing.T) {
	target := helloworldTarget
	target.Version = V124
	target.Unvalidated = true
	for _, action := range []string{"ALLOW", "DENY", "AUDIT", "CUSTOM"} {
		p := parsePolicy(t, "default",
			helloworldTargetRefs+`, action: `+action+`, rules: [{from: [{source: {serviceAccounts: [a]}}]}]`)
		const want = "AuthorizationPolicy default/p: rules[0].from[0].source.serviceAccounts: not supported by " +
			"istiod 1.24.0; requires 1.25 or later"
		if _, err := Compile([]Policy{p}, target); err == nil || err.Error() != want {
			t.Errorf("action %s: Compile() error = %v, want %q", action, err, want)
		}
	}
}

// TestParseClaimPath verifies that a claim path is a sequence of bracketed
// names, and that any other string in outer brackets is a single name. An
// expected value of nil means an error.
func TestParseClaimPath(t *testing.T) {
	for path, want := range map[string][]string{
		"[a]": {"a"}, "[a][b]": {"a", "b"}, "[][b]": {"", "b"}, "[a]x[b]": {"a]x[b"}, "[a]b]": {"a]b"},
		"[[a][b]": {"[a][b"}, "[a[b]]": {"a[b]"},
		"a": nil, "[a": nil, "a]": nil, "[a][b": nil,
	} {
		if got, err := parseClaimPath(path); (err != nil) != (want == nil) || (err == nil && !slices.Equal(got, want)) {
			t.Errorf("parseClaimPath(%q) = %q, %v, want %q", path, got, err, want)
		}
	}
}

// TestRequestPrincipalSplitsAtLastSlash verifies that the last slash of a
// request principal separates issuer and subject, even if the issuer is empty.
func TestRequestPrincipalSplitsAtLastSlash(t *testing.T) {
	for value, want := range map[string][2]*matcherv3.StringMatcher{
		"https://a/b": {exactMatcher("https://a"), exactMatcher("b")},
		"/b":          {exactMatcher(""), exactMatcher("b")},
		"/b*":         {exactMatcher(""), prefixMatcher("b")},
		"a*":          {prefixMatcher("a"), regexMatcher(".+")},
		"*b":          {regexMatcher(".+"), suffixMatcher("b")},
	} {
		p, err := jwtPrincipal([]string{value})
		testutil.NoError(t, err)
		for i, claim := range []string{"iss", "sub"} {
			got := p.GetAndIds().GetIds()[i]
			if !proto.Equal(got, metadataPrincipal([]string{jwtPayloadKey, claim}, stringValueMatcher(want[i]))) {
				t.Errorf("principal for %s = %v, want %v", value, got, want[i])
			}
		}
	}
}

// TestFilterMetadataMatcher verifies that the policy value "[a]" becomes a
// matcher for a metadata list that contains "a". The incomplete forms "[a" and
// "a]" must be matched as plain strings.
func TestFilterMetadataMatcher(t *testing.T) {
	for value, want := range map[string]*matcherv3.ValueMatcher{
		"[a]": listElementMatcher(wildcardValueMatcher("a")), "[a": wildcardValueMatcher("[a"),
		"a]": wildcardValueMatcher("a]"),
	} {
		if got := filterMetadataMatcher([]string{value}); !proto.Equal(got, want) {
			t.Errorf("filterMetadataMatcher(%q) = %v, want %v", value, got, want)
		}
	}
}

// TestServiceAccountEscaping verifies that newer releases escape both the
// namespace and the name of a service account in the regular expression, and
// that older ones do not.
func TestServiceAccountEscaping(t *testing.T) {
	for v, want := range map[Version]string{
		V127:   `spiffe://.+/ns/a.b/(.+/|)sa/c.d(/.+)?`,
		Newest: `spiffe://.+/ns/a\.b/(.+/|)sa/c\.d(/.+)?`,
	} {
		tr := ruleTranslator{target: &Target{Version: v}}
		p, err := tr.serviceAccountPrincipal("a.b/c.d")
		if got := p.GetFilterState().GetStringMatch().GetSafeRegex().GetRegex(); err != nil || got != want {
			t.Errorf("regex for %v = %s, %v, want %v", v, got, err, want)
		}
	}
}

// TestExpandPrincipalAliases verifies that a principal in one of the mesh's
// trust domains is expanded to all of them.
func TestExpandPrincipalAliases(t *testing.T) {
	tr := ruleTranslator{target: &Target{TrustDomains: []string{"new.example", "old.test"}}}
	const both = "new.example/ns/a/sa/b old.test/ns/a/sa/b"
	for principal, want := range map[string]string{
		"cluster.local/ns/a/sa/b": both,
		"old.test/ns/a/sa/b":      both,
		"old*/ns/a/sa/b":          both,
		"*.example/ns/a/sa/b":     "*.example/ns/a/sa/b old.test/ns/a/sa/b",
		"*/ns/a/sa/b":             "*/ns/a/sa/b",
		"other*/ns/a/sa/b":        "other*/ns/a/sa/b",
		"old.test.org/ns/a/sa/b":  "old.test.org/ns/a/sa/b",
		"old.test/ns/a/*":         "old.test/ns/a/*",
	} {
		if got := strings.Join(tr.expandAliases([]string{principal}), " "); got != want {
			t.Errorf("expandAliases(%q) = %s, want %s", principal, got, want)
		}
	}
}
