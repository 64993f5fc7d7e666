package verdict

import (
	"fmt"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestHeadlessServiceBypassesPolicy(t *testing.T) {
	on := func(action, port string) string {
		return fmt.Sprintf(`targetRefs: [{GATEWAY: waypoint}], action: %s, rules: [{to: [{operation: {ports: [%q]}}]}]`, action, port)
	}
	const database = "{name: tcp, port: 5432}"
	for _, c := range []struct {
		ports                    string
		policies                 []string // the first is judged
		isBypassed, mayServeHTTP bool
	}{
		{ports: database, policies: []string{on("DENY", "80")}},
		{ports: database, policies: []string{on("DENY", "80"), on("DENY", "5432"), on("ALLOW", "80")}},
		{ports: database, policies: []string{on("DENY", "5432")}, isBypassed: true},
		{ports: database, policies: []string{on("ALLOW", "80")}, isBypassed: true},
		{ports: database, policies: []string{on("ALLOW", "80"), on("ALLOW", "5432")}},
		{ports: database, policies: []string{on("ALLOW", "5432"), on("DENY", "5432")}},
		{ports: database + ", {name: http, port: 80}", policies: []string{on("DENY", "80")}, isBypassed: true, mayServeHTTP: true},
		{policies: []string{on("DENY", "80")}, isBypassed: true, mayServeHTTP: true},
	} {
		const service = "---\n{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: None, selector: {app: job}, ports: [%s]}}"
		set := readPolicies(shopMesh+fmt.Sprintf(service, c.ports), c.policies...)
		db := istio.Object{Kind: "Service", Namespace: "shop", Name: "db"}
		got, err := IsBypassedByHeadless(set, db, manifest.GatewayObject("shop", "waypoint"), &set.Policy("shop", "p0").Policy)
		testutil.NoError(t, err)
		if got != c.isBypassed || MayServeHTTP(set, db) != c.mayServeHTTP {
			t.Errorf("%+v: the policy is bypassed: %t, and the Service may serve HTTP: %t", c, got, MayServeHTTP(set, db))
		}
	}
}
