package rbac_test

import (
	"strings"
	"testing"

	rbacfilter "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestOmittedFactMatchesDeny(t *testing.T) {
	for setter, principal := range map[string]string{
		"Request.Authority":   `{"header": {"name": ":authority", "stringMatch": {"exact": "admin.example"}}}`,
		"Request.SetHeaders":  `{"header": {"name": "x-debug", "presentMatch": true}}`,
		"Request.SetIdentity": `{"filterState": {"key": "io.istio.peer_principal", "stringMatch": {"exact": "spiffe://a/ns/b/sa/c"}}}`,
	} {
		var config rbacfilter.RBAC
		text := `{"rules": {"action": "DENY", "policies": {"p": {"permissions": [{"any": true}], "principals": [` + principal + `]}}}}`
		testutil.NoError(t, protojson.Unmarshal([]byte(text), &config))
		set := testutil.Must(rbac.FromHTTP(&config)).Enforced
		r := &authz.Request{HTTP: true, Method: "GET", Path: "/"}
		if x := set.Explain(r); x.Decision.Allowed || !strings.Contains(x.String(), setter) {
			t.Errorf("the explanation is %q, want a denial that names %s", x, setter)
		}
		r.Authority = "shop.example"
		r.SetHeaders(nil)
		testutil.NoError(t, r.SetIdentity("web/front"))
		if d := set.Decide(r); !d.Allowed {
			t.Errorf("with %s: %v, want it allowed", setter, d)
		}
	}
}
