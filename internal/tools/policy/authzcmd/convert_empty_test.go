package authzcmd

import (
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// TestEmptyAllowFilterIsReported verifies that a chain is described as denying
// everything if any of its ALLOW filters has no policies, whichever filter
// comes first.
func TestEmptyAllowFilterIsReported(t *testing.T) {
	policies := map[string]*rbacv3.Policy{"p": {}}
	allow, deny := &rbacv3.RBAC{Policies: policies}, &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: policies}
	emptyAllow, emptyDeny := &rbacv3.RBAC{}, &rbacv3.RBAC{Action: rbacv3.RBAC_DENY}
	for name, c := range map[string]struct {
		filters []*rbacv3.RBAC
		want    bool
	}{
		"empty ALLOW":            {[]*rbacv3.RBAC{emptyAllow}, true},
		"empty ALLOW after DENY": {[]*rbacv3.RBAC{deny, emptyAllow}, true},
		"empty DENY after ALLOW": {[]*rbacv3.RBAC{allow, emptyDeny}, false},
		"no rules":               {[]*rbacv3.RBAC{nil}, false},
	} {
		chain := &manifest.FilterChain{}
		for _, rules := range c.filters {
			chain.Filters = append(chain.Filters,
				manifest.EnvoyFilterConfig{NetworkRBAC: &networkv3.RBAC{Rules: rules}})
		}
		var out strings.Builder
		writeFilterChainYAMLComments(&out, []*manifest.FilterChain{chain})
		if got := strings.Contains(out.String(), "denies all connections"); got != c.want {
			t.Errorf("%s: reported = %v, want %v:\n%s", name, got, c.want, &out)
		}
	}
}
