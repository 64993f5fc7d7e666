package fake

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const repeatedHeaderPolicies = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: deny}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  action: DENY
  rules:
  - when: [{key: "request.headers[accept]", values: [a, "b,c"]}]
  - when: [{key: "request.headers[x-team]", values: [a, "b,c"]}]
  - from: [{source: {remoteIpBlocks: [192.0.2.1]}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v2}]
  rules:
  - when: [{key: "request.headers[accept]", values: [a, "b,c"]}]
  - when: [{key: "request.headers[x-team]", values: [a, "b,c"]}]
  # The client is no gateway, so its own address must be allowed too.
  - from: [{source: {remoteIpBlocks: [192.0.2.1, 10.244.1.0/24]}}]
    to: [{operation: {paths: [/x-forwarded-for]}}]
`

// TestOfflineAuthzAgreesOnRepeatedHeaders verifies that the policy tools predict
// the waypoint's decision for two lines of a header, whether or not the waypoint
// joins them.
func TestOfflineAuthzAgreesOnRepeatedHeaders(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: repeatedHeaderPolicies})
	files := []manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(baseManifests + "\n---\n" + repeatedHeaderPolicies)}}
	set, err := manifest.Read(files, manifest.Options{})
	testutil.NoError(t, err)
	evaluator := proxypath.Evaluator{Manifests: set, Normalization: pathnorm.Base}
	predictStatus := func(service, path string, headers ...query.Header) int {
		target := manifest.TargetOptions{TargetName: "Service/default/" + service}
		result, err := evaluator.Evaluate(proxypath.Options{TargetOptions: target}, &query.Query{
			ClientIdentity: "cluster.local/ns/default/sa/sleep",
			Method:         "GET",
			Path:           path,
			Port:           80,
			SourceIP:       netip.MustParseAddr(m.ClientPod("sleep").IP),
			Headers:        headers,
		})
		testutil.NoError(t, err)
		for _, hop := range result.Results[0] {
			if hop.Decision() == proxypath.Deny {
				return 403
			}
		}
		return 200
	}
	for name, values := range map[string][]string{
		"accept":          {"", "a", "b", "c"},
		"x-team":          {"", "a", "b", "c"},
		"x-forwarded-for": {"", "192.0.2.1", "192.0.2.2"},
	} {
		for _, service := range []string{"echo-v1", "echo-v2"} {
			for _, first := range values {
				for _, second := range values {
					status := predictStatus(service, "/"+name,
						query.Header{Name: strings.ToUpper(name), Value: first},
						query.Header{Name: name, Value: second})
					m.RunFixtureLine(t,
						fmt.Sprintf("GET %s:80/%s %s:%q %s:%q => %d", service, name, name, first, name, second, status))
				}
			}
		}
	}
}
