package policydiff_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// TestCompareReportsEvaluationError verifies that Compare returns an error,
// instead of reporting "no change", if a request cannot be evaluated against
// the old or the new policies.
//
// The test uses an invalid sidecar policy. The target's own port bypasses the
// sidecar, so the error occurs only when Compare tries a request to another
// port.
func TestCompareReportsEvaluationError(t *testing.T) {
	const mesh = `apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio-injection: enabled}}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}, {name: http-metrics, port: 9090}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: cart
  namespace: shop
  labels: {app: cart}
  annotations: {traffic.sidecar.istio.io/excludeInboundPorts: "9090"}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: invalid, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  rules: [{to: [{operation: {ports: [http]}}]}]
`
	was, is := parsePolicyRevisionFromYAML(t, mesh), parsePolicyRevisionFromYAML(t, mesh)
	is.PathOptions = pathnorm.MergeSlashes // makes the sides differ
	was.Options.Port = 9090
	is.Options.Port = 9090
	_, err := policydiff.Compare(was, is, policydiff.Options{DefaultRequest: query.Query{Port: 80}})
	if err == nil || !strings.Contains(err.Error(), `invalid port "http"`) {
		t.Errorf("error = %v, want the invalid port", err)
	}
}
