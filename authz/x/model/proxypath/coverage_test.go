package proxypath_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// missingWaypoint denies everything at a waypoint whose Gateway it lacks.
const missingWaypoint = `
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: cart, namespace: shop, labels: {app: cart}}
spec: {containers: [{name: app}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: closed, namespace: shop}
spec: {targetRefs: [{kind: Service, name: cart}]}
`

func TestCoverageDecidesWhatAbsenceMeans(t *testing.T) {
	allBut := func(kind, namespace string) manifest.Coverage {
		return manifest.Coverage{
			Complete:   []manifest.Extent{{}},
			Unreadable: []manifest.Extent{{Kind: kind, Namespace: namespace}},
		}
	}
	only := func(kind, namespace string) manifest.Coverage {
		return manifest.Coverage{Complete: []manifest.Extent{{Kind: kind, Namespace: namespace}}}
	}
	const depends = proxypath.DependsOnProxyPath
	for _, c := range []struct {
		name     string
		coverage manifest.Coverage
		want     proxypath.AuthzDecision
	}{
		{"files", manifest.Coverage{}, depends},
		{"whole cluster", only("", ""), proxypath.Allow},
		{"Gateways of the namespace", only("Gateway", "shop"), proxypath.Allow},
		{"Gateways of another namespace", only("Gateway", "web"), depends},
		{"unreadable Gateways", allBut("Gateway", ""), depends},
		{"unreadable policies", allBut("AuthorizationPolicy", "shop"), depends},
		{"unreadable mesh-wide policies", allBut("AuthorizationPolicy", "istio-system"), depends},
		{"unreadable clients", allBut("Pod", "web"), depends},
		{"unreadable policies of the client", allBut("AuthorizationPolicy", "web"), proxypath.Allow},
		{"unreadable pods of istiod", allBut("Pod", "istio-system"), proxypath.Allow},
		{"unreadable other namespace", allBut("", "blog"), proxypath.Allow},
	} {
		t.Run(c.name, func(t *testing.T) {
			set, err := manifest.Read([]manifest.SourceFile{{Name: "m.yaml", Data: []byte(missingWaypoint)}},
				manifest.Options{Coverage: c.coverage})
			testutil.NoError(t, err)
			e := proxypath.Evaluator{Manifests: set}
			result, err := e.Evaluate(proxypath.Options{}, &query.Query{ClientIdentity: "cluster.local/ns/web/sa/front"})
			testutil.NoError(t, err)
			if got, _ := result.OverallDecision(); got != c.want {
				t.Errorf("decision = %s, want %s", got, c.want)
			}
		})
	}
}
