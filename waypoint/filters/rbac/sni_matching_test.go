package rbac

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// TestSNIIsReadOnlyIfPolicyNeedsIt verifies that the filter requests the SNI
// only if a policy may depend on it. The connection then waits for the TLS
// ClientHello.
func TestSNIIsReadOnlyIfPolicyNeedsIt(t *testing.T) {
	const name = `{"requested_server_name":{"exact":"a"}}`
	for permission, want := range map[string]bool{
		`{"any":true}`:              false,
		`{"destination_port":1}`:    false,
		name:                        true,
		`{"not_rule":` + name + `}`: true,
		`{"and_rules":{"rules":[{"any":true},` + name + `]}}`:              true,
		`{"or_rules":{"rules":[{"any":true},{"not_rule":` + name + `}]}}`:  true,
		`{"and_rules":{"rules":[{"any":true},{"not_rule":{"any":true}}]}}`: false,
	} {
		for _, field := range []string{"rules", "shadow_rules"} {
			f := filtertest.MustCompile(t, NewNetworkFilterCompiler(Options{Stats: metrics.NewStats()}), "rbac",
				filtertest.ParseJSON(t, &networkv3.RBAC{},
					`{"stat_prefix":"tcp.","`+field+`":{"policies":{"p":{"permissions":[`+permission+
						`],"principals":[{"any":true}]}}}}`))
			if got := f.(filter.SNIReader).ReadsServerName(); got != want {
				t.Errorf("%s %s: ReadsServerName() = %v, want %v", field, permission, got, want)
			}
		}
	}
	if !readsServerName(filtertest.ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"a","matcher":{}}`)) ||
		!readsServerName(filtertest.ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"a","shadow_matcher":{}}`)) {
		t.Error("ReadsServerName() for a matcher tree = false, want true")
	}
	for _, policy := range []string{
		`{"condition":{}}`, `{"checked_condition":{}}`, `{"permissions":[{"matcher":{}}]}`,
	} {
		if !readsServerName(filtertest.ParseJSON(t, &networkv3.RBAC{}, `{"rules":{"policies":{"p":`+policy+`}}}`)) {
			t.Errorf("ReadsServerName() for %s = false, want true", policy)
		}
	}
}
