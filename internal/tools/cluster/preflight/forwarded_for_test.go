package preflight

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/namedcallers"
)

func TestRemoteIPBlocksAskForTrustedGateways(t *testing.T) {
	const (
		office    = `{"remote_ip": {"address_prefix": "203.0.113.0", "prefix_len": 24}}`
		private   = `{"remote_ip": {"address_prefix": "10.0.0.0", "prefix_len": 8}}`
		notOffice = `{"not_id": ` + office + `}`
		listed    = `"PROXY_CONFIG": {"proxyMetadata": {"GOWAYPOINT_TRUSTED_GATEWAYS": "cluster.local/ns/ingress/sa/nginx"}}`
	)
	for _, c := range []struct {
		metadata, field, action, principal string
		want                               bool
	}{
		{"", "rules", "ALLOW", office, true},
		{"", "rules", "DENY", notOffice, true},
		{"", "shadow_rules", "DENY", notOffice, true},
		{"", "rules", "DENY", private, true},
		{"", "shadow_rules", "DENY", private, true},
		{"", "rules", "DENY", `{"remote_ip": {"address_prefix": "0.0.0.0"}}`, true},
		{"", "rules", "LOG", private, false},
		{listed, "rules", "DENY", private, false},
		{"", "rules", "DENY", office, false},
		{"", "rules", "ALLOW", `{"any": true}`, false},
		{listed, "rules", "ALLOW", office, false},
	} {
		filter := fmt.Sprintf(`rbac.v3.RBAC %q: {"action": %q, "policies": {"a": {"permissions": [{"any": true}], "principals": [%s]}}}`,
			c.field, c.action, c.principal)
		text := checkDump(t, httpDumpJSON(c.metadata, filter)).Text()
		if got := strings.Contains(text, "list it and your other gateways in GOWAYPOINT_TRUSTED_GATEWAYS"); got != c.want {
			t.Errorf("%+v: the notice is shown = %t:\n%s", c, got, text)
		}
	}
}

func TestNamedCallerMustBeGateway(t *testing.T) {
	const nginx, istios = "cluster.local/ns/edge/sa/nginx", "cluster.local/ns/edge/sa/public-istio"
	list := func(entries string) string {
		return fmt.Sprintf(`"PROXY_CONFIG": {"proxyMetadata": {"GOWAYPOINT_TRUSTED_GATEWAYS": %q}}`, entries)
	}
	for _, c := range []struct {
		caller, metadata string
		pods             []namedcallers.Workload
		want             string // "" if nothing differs
	}{
		{nginx, "", nil, "list " + nginx + " and your other gateways in GOWAYPOINT_TRUSTED_GATEWAYS"},
		{nginx, list(istios), nil, "add " + nginx + " to GOWAYPOINT_TRUSTED_GATEWAYS"},
		{nginx, list(istios + ",\n spiffe://" + nginx), nil, ""},
		{nginx, list("edge/nginx"), nil, `invalid entry "edge/nginx"`},
		{nginx, "", []namedcallers.Workload{{ServiceAccount: "nginx", IsGateway: true}}, ""},
		{istios, "", nil, ""},
		{istios, "", []namedcallers.Workload{{ServiceAccount: "public-istio"}}, "the caller " + istios},
		{istios, list(nginx), nil, "the caller " + istios + " is not listed"},
		{istios, `"NETWORK": "east"`, nil, "a gateway in another network"},
	} {
		d, err := ReadConfigDump(strings.NewReader(httpDumpJSON(c.metadata, officeFilter(t, c.caller))))
		testutil.NoError(t, err)
		d.workloads = func(string) []namedcallers.Workload { return c.pods }
		r, err := Check(d, nil)
		testutil.NoError(t, err)
		if differs := r.Counts().Differ > 0; differs != (c.want != "") || !strings.Contains(r.Text(), c.want) {
			t.Errorf("%+v: the report is\n%s", c, r.Text())
		}
		if obstacle := r.Obstacle(false); obstacle != nil {
			t.Errorf("%+v: %s prevents the switch, although the caller may be an application", c, obstacle.summary())
		}
	}
}

// officeFilter returns the filter of a policy that admits an office through the given caller.
func officeFilter(t *testing.T, caller string) string {
	t.Helper()
	policy := istio.Policy{Namespace: "shop", Name: "office", Spec: &securityv1beta1.AuthorizationPolicy{}}
	testutil.NoError(t, protojson.Unmarshal(fmt.Appendf(nil, `{
 "targetRefs": [{"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "waypoint"}],
 "rules": [{"from": [{"source": {"principals": [%q], "remoteIpBlocks": ["203.0.113.0/24"]}}]}]}`, caller), policy.Spec))
	rules, err := istio.Compile([]istio.Policy{policy}, istio.Target{Gateway: istio.Object{Namespace: "shop", Name: "waypoint"}})
	testutil.NoError(t, err)
	return `rbac.v3.RBAC "rules": ` + protojson.MarshalOptions{UseProtoNames: true}.Format(rules.Allow.Enforced)
}
