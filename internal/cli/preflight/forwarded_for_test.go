package preflight

import (
	"fmt"
	"strings"
	"testing"
)

func TestRemoteIPBlocksAskForTrustedGateways(t *testing.T) {
	const (
		office    = `{"remote_ip": {"address_prefix": "203.0.113.0", "prefix_len": 24}}`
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
