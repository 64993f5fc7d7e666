//go:build envoy

// Package verdicts puts faults into waypoints, a real Envoy and ours, and holds `waypoint conformance` to finding them.
package conformancecmd

import (
	"bufio"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// configured is what the cluster says. The address is that of the service in package bench/mesh.
const intendedConfig = baseManifests + readOnlyPolicy + denyInternalPolicy

const baseManifests = `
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
metadata: {name: helloworld}
spec: {clusterIP: 10.96.0.1, selector: {app: helloworld}, ports: [{name: http, port: 8080}]}
`

const readOnlyPolicy = `
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  rules:
  - from: [{source: {namespaces: [web]}}]
    to: [{operation: {methods: [GET, HEAD], paths: ["/cart*"], hosts: [helloworld.default, "helloworld.default:*"]}}]
  - from: [{source: {principals: [cluster.local/ns/ops/sa/admin]}}]
    to: [{operation: {methods: [DELETE]}}]
    when: [{key: "request.headers[x-reason]", values: ["*"]}]
`

const denyInternalPolicy = `
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-internal}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  action: DENY
  rules:
  - to: [{operation: {paths: ["/cart/internal/*"]}}]
`

// faults are waypoints that have understood something else.
var policyFaults = []struct{ name, old, new string }{
	{"none", "", ""},
	{"every policy is left out", readOnlyPolicy + denyInternalPolicy, ""},
	{"a policy is left out", denyInternalPolicy, ""},
	{"a DENY is turned round", "action: DENY", "action: ALLOW"},
	{"a host does without its port form", `, "helloworld.default:*"`, ""},
	{"a prefix is taken for an exact path", `"/cart*"`, "/cart"},
	{"a method is missing", "[GET, HEAD]", "[GET]"},
	{"a namespace is taken for a beginning", "namespaces: [web]", `namespaces: ["web*"]`},
	{"a service account is not looked at", "cluster.local/ns/ops/sa/admin", "cluster.local/ns/ops/*"},
	{"a condition is passed over", `    when: [{key: "request.headers[x-reason]", values: ["*"]}]` + "\n", ""},
	{"the configuration is an older one", "DELETE", "PURGE"},
}

func TestHTTPPolicyFaultsAreFound(t *testing.T) {
	dir := t.TempDir()
	testutil.NoError(t, os.WriteFile(filepath.Join(dir, "mesh.yaml"), []byte(intendedConfig), 0o600))
	for _, fault := range policyFaults {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			faulty := strings.Replace(intendedConfig, fault.old, fault.new, 1)
			lab := sidebyside.Start(t, sidebyside.Options{
				Port: testmesh.HTTP, Edit: func(_ *sidebyside.Side, r *testmesh.Resources) {
					installHTTPPolicies(t, r, faulty)
				}, Serve: serveOK,
			})
			ca := writeCAFiles(t, lab.CA)
			lab.EachParallel(func(s *sidebyside.Side) {
				want := 1
				if fault.name == "none" {
					want = 0
				}
				out, code := runConformance(t, dir, ca, s)
				if code != want {
					t.Errorf("%s: exit code %d, want %d\n%s", s.Name, code, want, out)
				}
			})
		})
	}
}

// Connections without HTTP. Nobody tells the command why one was reset: it has no admin port here.
func TestTCPPolicyFaultsAreFound(t *testing.T) {
	const policy = `
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: sync}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  rules:
  - from: [{source: {principals: [cluster.local/ns/web/sa/sync]}}]
  - to: [{operation: {methods: [GET]}}] # without HTTP it allows nobody
`
	declared := strings.Replace(baseManifests, "{name: http,", "{name: tcp,", 1)
	dir := t.TempDir()
	testutil.NoError(t, os.WriteFile(filepath.Join(dir, "mesh.yaml"), []byte(declared+policy), 0o600))
	const conforms, differs, unknown = 0, 1, 2
	for _, fault := range []struct {
		name, old, new string
		envoy, ours    int
	}{
		{"none", "", "", conforms, conforms},
		{"the policy is left out", policy, "", differs, differs},
		{"everybody of a namespace is let in", "ns/web/sa/sync", "ns/web/*", differs, differs},
		// Envoy connects before it asks, and so shows that somebody is there.
		{"everybody is refused", "sa/sync", "sa/other", differs, unknown},
		{"nobody is there", "", "", unknown, unknown},
		{"the node is gone", "", "", unknown, unknown},
	} {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			faulty := strings.Replace(declared+policy, fault.old, fault.new, 1)
			lab := sidebyside.Start(t, sidebyside.Options{
				Port: testmesh.TCP, Edit: func(s *sidebyside.Side, r *testmesh.Resources) {
					if installTCPPolicies(t, r, faulty); fault.name == "the node is gone" {
						text, err := json.Marshal(r.Endpoints)
						testutil.NoError(t, err)
						r.Endpoints = nil // or it would keep what the new text has not
						testutil.NoError(t, json.Unmarshal([]byte(strings.ReplaceAll(string(text), s.Network+".2",
							s.Network+".9")), &r.Endpoints))
					}
				},
				Serve: func(_ *sidebyside.Side, c *sidebyside.Conn) { _, _ = io.Copy(io.Discard, c) }, // it says nothing, and ends with its client
			})
			if fault.name == "nobody is there" {
				lab.Each(func(s *sidebyside.Side) { s.Pod.RejectStatus.Store(http.StatusServiceUnavailable) })
			}
			ca := writeCAFiles(t, lab.CA)
			lab.EachParallel(func(s *sidebyside.Side) {
				want := fault.ours
				if s == lab.Envoy {
					want = fault.envoy
				}
				if out, code := runConformance(t, dir, ca, s); code != want {
					t.Errorf("%s: exit code %d, want %d\n%s", s.Name, code, want, out)
				}
			})
		})
	}
}

// files are the CA's, for the command.
func writeCAFiles(t *testing.T, ca *testmesh.CA) (dir string) {
	dir = t.TempDir()
	key, err := ca.KeyPEM()
	testutil.NoError(t, err)
	testutil.NoError(t,
		errors.Join(os.WriteFile(dir+"/cert.pem", ca.RootPEM, 0o600), os.WriteFile(dir+"/key.pem", key, 0o600)))
	return dir
}

// conformance runs the command, with the configuration in a folder.
func runConformance(t *testing.T, configDir, ca string, s *sidebyside.Side) (out []byte, code int) {
	out, err := exec.CommandContext(t.Context(), sidebyside.WaypointBinary(t), "conformance", "-f", configDir,
		"--waypoint", s.HBONEAddress(), //nolint:gosec // ours
		"--ca-cert", ca+"/cert.pem", "--ca-key", ca+"/key.pem", "--send-all", "--rate", "1000").CombinedOutput()
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		return out, exit.ExitCode()
	}
	if err != nil {
		t.Error(err)
	}
	return out, 0
}

// compile makes what istiod would of policies.
func compilePolicies(t *testing.T, text string, tcp bool) *istio.Rules {
	set, err := manifest.Read([]manifest.Source{{Name: "mesh.yaml", Data: []byte(text)}}, manifest.Options{})
	testutil.NoError(t, err)
	target, err := set.Target(manifest.TargetOptions{For: "Service/default/helloworld", TCP: tcp})
	testutil.NoError(t, err)
	rules, err := istio.Compile(set.IstioPolicies(), target.Target)
	testutil.NoError(t, err)
	return rules
}

// configs are filters as they are in xDS.
func filtersAsJSON[F proto.Message](t *testing.T, filters []F) (all []any) {
	for _, f := range filters {
		b, err := protojson.Marshal(f)
		testutil.NoError(t, err)
		o := jsonObject{}
		testutil.NoError(t, json.Unmarshal(b, &o))
		all = append(all, o)
	}
	return all
}

// enforce puts the filters in place that istiod would make of policies.
func installHTTPPolicies(t *testing.T, r *testmesh.Resources, text string) {
	hcm := sidebyside.ConnectionManager(r)
	filters := slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
	})
	hcm["http_filters"] = append(filtersAsJSON(t, compilePolicies(t, text, false).HTTPFilters()), filters...)
}

// enforceTCP is enforce for a port without HTTP.
func installTCPPolicies(t *testing.T, r *testmesh.Resources, text string) {
	r.EachObject(func(o map[string]any) {
		if filters, ok := o["filters"].([]any); ok &&
			o["name"] == "inbound-vip|8080|tcp|helloworld.default.svc.cluster.local" {
			filters = slices.DeleteFunc(filters, func(f any) bool {
				return f.(jsonObject)["name"] == "envoy.filters.network.rbac"
			})
			o["filters"] = append(filtersAsJSON(t, compilePolicies(t, text, true).NetworkFilters()), filters...)
		}
	})
}

// answer is the pod's application: 200 to everything.
func serveOK(_ *sidebyside.Side, c *sidebyside.Conn) {
	r := bufio.NewReader(c)
	for {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, req.Body) // they have none
		if _, err := io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"); err != nil {
			return
		}
	}
}
