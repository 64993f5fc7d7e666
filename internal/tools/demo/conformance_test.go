package demo

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/conformance"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// conformanceManifests is the correct mesh configuration, from which the
// conformance test requests and their expected decisions are generated.
const conformanceManifests = cartMeshYAML + cartPoliciesYAML

const cartMeshYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: default, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
apiVersion: v1
kind: Service
metadata: {name: cart}
spec: {clusterIP: 10.96.0.7, selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: sync}
spec: {clusterIP: 10.96.0.8, selector: {app: cart}, ports: [{name: tcp, port: 9000}]}
---
apiVersion: v1
kind: Service
metadata: {name: closed}
spec: {clusterIP: 10.96.0.9, selector: {app: cart}, ports: [{name: tcp, port: 9000}]}
---
apiVersion: v1
kind: Pod
metadata: {name: cart, labels: {app: cart}}
spec: {containers: [{name: cart}]}
`

const cartPoliciesYAML = `
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules:
  - from: [{source: {namespaces: [web]}}]
    to: [{operation: {methods: [GET, HEAD], paths: ["/cart*"], hosts: [cart.default, "cart.default:*"]}}]
  - from: [{source: {principals: [cluster.local/ns/ops/sa/admin]}}]
    to: [{operation: {methods: [DELETE]}}]
    when: [{key: "request.headers[x-reason]", values: ["*"]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-internal}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  action: DENY
  rules:
  - to: [{operation: {paths: ["/cart/internal/*"]}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: sync}
spec:
  targetRefs: [{kind: Service, group: "", name: sync}]
  rules:
  - from: [{source: {namespaces: [sync]}}]
    to: [{operation: {ports: ["9000"]}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: closed}
spec:
  targetRefs: [{kind: Service, group: "", name: closed}]
  action: DENY
  rules:
  - to: [{operation: {paths: ["/internal/*"]}}] # without HTTP there is no path, and the rule is about every connection
`

// testSourceIP is the source address of the test requests.
var testSourceIP = netip.MustParseAddr("10.244.9.9")

func startConformanceDemo(t *testing.T) *runningDemo {
	t.Helper()
	d, err := startEnvironment(t.Context(), testOptions(&bytes.Buffer{}),
		[]manifests.File{{Name: "mesh.yaml", Data: []byte(conformanceManifests)}})
	testutil.NoError(t, err)
	t.Cleanup(d.Close)
	return d
}

func planConformanceRequests(t *testing.T, o conformance.Options) *conformance.TestRequestPlan {
	t.Helper()
	set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(conformanceManifests)}},
		manifest.Options{})
	testutil.NoError(t, err)
	o.Gateway = "default/waypoint"
	o.SendAllRequests = true
	o.SourceIP = testSourceIP
	plan, err := conformance.NewPlan(set, o)
	testutil.NoError(t, err)
	return plan
}

func (d *runningDemo) runConformance(
	t *testing.T, plan *conformance.TestRequestPlan, perSecond float64,
) []conformance.Result {
	t.Helper()
	client := &conformance.Client{
		WaypointAddr:     "10.245.0.1:15008",
		WaypointIdentity: "spiffe://cluster.local/ns/default/sa/waypoint",
		Issuer:           d.ca,
		Dial: func(ctx context.Context, to string) (net.Conn, error) {
			return d.network.DialFrom(ctx, testSourceIP, to)
		},
	}
	defer client.Close()
	decisions, err := conformance.WatchDecisions(t.Context(), d.admin.AdminAddr().String())
	testutil.NoError(t, err)
	results, err := conformance.Run(t.Context(), plan, client, perSecond)
	testutil.NoError(t, err)
	decisions.UpdateResults(results)
	return results
}

// TestConformanceOnTCPPorts runs the "waypoint conformance" checks against TCP
// ports in the demo mesh.
//
// One of the Services, named "closed", denies every client. A client sees the
// same connection reset as for a Service without pods. The checks must
// therefore use the waypoint's admin port to confirm the denial.
func TestConformanceOnTCPPorts(t *testing.T) {
	d := startConformanceDemo(t)
	plan := planConformanceRequests(t,
		conformance.Options{Services: []string{"Service/default/closed", "Service/default/sync"}})
	for _, fault := range []struct{ name, old, new string }{
		{"none", "", ""},
		{"all are refused", `"9000"`, `"9001"`},
		{"all are let through", "namespaces: [sync]", `namespaces: ["*"]`},
	} {
		t.Run(fault.name, func(t *testing.T) {
			if err := d.applyManifests(t.Context(), []manifests.File{
				{Name: "mesh.yaml", Data: []byte(strings.Replace(conformanceManifests, fault.old, fault.new, 1))},
			}); err != nil {
				t.Fatal(err)
			}
			results := d.runConformance(t, plan, 50) // /tap reports at most 100 per second
			agree, differ := conformance.Count(results, conformance.OutcomeAsExpected),
				conformance.Count(results, conformance.OutcomeMismatch)
			if want := fault.name != "none"; (differ != 0) != want {
				t.Errorf("got %d mismatches, want mismatches = %t; results: %+v", differ, want, results)
			}
			if agree == 0 {
				t.Errorf("no result is as expected, want at least one; results: %+v", results)
			}
			if agree+differ != len(results) {
				t.Errorf("%d of %d results are matches or mismatches, want all; results: %+v",
					agree+differ, len(results), results)
			}
		})
	}
}

// TestConformanceFindsFaults verifies that the conformance check detects a
// misconfigured waypoint and passes a correct one. e2e/policy/conformancecmd
// covers more faults and also runs against Envoy.
func TestConformanceFindsFaults(t *testing.T) {
	d := startConformanceDemo(t)
	plan := planConformanceRequests(t, conformance.Options{Services: []string{"Service/default/cart"}})
	for _, fault := range []struct{ name, old, new string }{
		{"none", "", ""},
		{"a policy is left out", cartPoliciesYAML, ""},
		{"another policy decides", "name: read", "name: other"},
		{"a host does without its port form", `, "cart.default:*"`, ""},
	} {
		t.Run(fault.name, func(t *testing.T) {
			faulty := strings.Replace(conformanceManifests, fault.old, fault.new, 1)
			err := d.applyManifests(t.Context(), []manifests.File{{Name: "mesh.yaml", Data: []byte(faulty)}})
			testutil.NoError(t, err)
			results := d.runConformance(t, plan, 10_000)
			var report strings.Builder
			findings := conformance.Findings{Plan: plan, Results: results, SendsRequests: true}
			testutil.NoError(t, conformance.NewReport(findings).WriteText(&report))
			differ := conformance.Count(results, conformance.OutcomeMismatch)
			if want := fault.name != "none"; (differ != 0) != want {
				t.Errorf("got %d mismatches, want mismatches = %t; report:\n%s", differ, want, report.String())
			}
			if n := conformance.Count(results, conformance.OutcomeFailed); n > 0 {
				t.Errorf("%d requests failed, want none; report:\n%s", n, report.String())
			}
			if n := differ + conformance.Count(results, conformance.OutcomeAsExpected); n < 100 {
				t.Errorf("got %d matches and mismatches, want at least 100; report:\n%s", n, report.String())
			}
		})
	}
}
