package istio

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

// TestHTTPFilterOrder verifies that the JWT filter follows the CUSTOM filters
// and precedes the other RBAC filters.
func TestHTTPFilterOrder(t *testing.T) {
	target := helloworldTarget
	target.Providers = parseProviders(t, `{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b", "port": 1}}`)
	var got []string
	for _, f := range mustCompile(t, target, parsePolicy(t, "default", helloworldTargetRefs),
		customPolicy("p")).HTTPFilters(&hcmv3.HttpFilter{Name: jwtFilterName}) {
		got = append(got, f.GetName())
	}
	if want := []string{httpRBACFilter, httpExtAuthzFilter, jwtFilterName, httpRBACFilter}; !slices.Equal(got, want) {
		t.Errorf("filter order = %v, want %v", got, want)
	}
}

// TestFiltersMarshalDeterministically verifies that the same rules always
// marshal to the same bytes, although they contain a map. Otherwise a proxy
// would treat them as a configuration change.
func TestFiltersMarshalDeterministically(t *testing.T) {
	rules := mustCompile(t, helloworldTarget,
		parsePolicy(t, "default", helloworldTargetRefs+`, rules: [`+strings.Repeat("{}, ", 30)+`{}]`))
	packed := func() []byte { return rules.HTTPFilters()[0].GetTypedConfig().GetValue() }
	first := packed()
	for range 10 {
		if !bytes.Equal(packed(), first) {
			t.Fatal("two marshalings of the filters differ, want identical bytes")
		}
	}
}

// TestPanicsIfRBACRulesCannotBeMarshaled verifies that caller-built rules that
// cannot be marshaled cause a panic. They must never result in an empty filter,
// which would allow all requests.
func TestPanicsIfRBACRulesCannotBeMarshaled(t *testing.T) {
	defer func() {
		if got := fmt.Sprint(recover()); !strings.Contains(got, "UTF-8") {
			t.Errorf("panic = %q, want one about UTF-8", got)
		}
	}()
	rules := Rules{
		Allow: Pair{Enforced: &rbacv3.RBAC{Policies: map[string]*rbacv3.Policy{"\xff": neverMatchingPolicy()}}},
	}
	rules.HTTPFilters()
}

// TestChainRejectsInvalidRules verifies that Chain rejects the rules that a
// waypoint rejects. On a TCP port, that includes header matchers.
func TestChainRejectsInvalidRules(t *testing.T) {
	target := helloworldTarget
	target.Unvalidated = true
	template := mustCompile(t, target,
		parsePolicy(t, "default", helloworldTargetRefs+`, rules: [{to: [{operation: {paths: ["/{**}/{*}"]}}]}]`))
	headers := mustCompile(t, target,
		parsePolicy(t, "default", helloworldTargetRefs+`, rules: [{to: [{operation: {methods: [GET]}}]}]`))
	headers.tcp = true
	for want, rules := range map[string]*Rules{
		"** must be the last wildcard": template, "headers are not available in a network filter": headers,
	} {
		if chain, err := rules.Chain(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Chain() error = %v, want %s", err, want)
		} else if chain != nil {
			t.Error("Chain() returned a chain with its error, want nil")
		}
	}
}

// TestHostCaseSensitivityByVersion verifies that a condition on the host header
// is case-sensitive for older releases, in both enforced and dry-run policies.
func TestHostCaseSensitivityByVersion(t *testing.T) {
	p := parsePolicy(t, "default", helloworldTargetRefs+
		`, action: DENY, rules: [{when: [{key: "request.headers[host]", values: [admin.example]}]}]`)
	for _, c := range []struct {
		version Version
		host    string
		allowed bool
	}{{V127, "admin.example", false}, {V127, "ADMIN.example", true}, {Newest, "ADMIN.example", false}} {
		target := helloworldTarget
		target.Version = c.version
		stage := mustCompileChain(t, target, p, asDryRun(p))[0]
		r := &authz.Request{HTTP: true, Authority: c.host}
		enforced, shadow := stage.Enforced.Decide(r).Allowed, stage.Shadow.Decide(r).Allowed
		if enforced != c.allowed || shadow != c.allowed {
			t.Errorf("%v, %s: allowed = %v and in the dry run %v, want %v for both",
				c.version, c.host, enforced, shadow, c.allowed)
		}
	}
}
