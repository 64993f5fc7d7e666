//go:build envoy

// Package conformancecmd injects policy faults into a real Envoy waypoint and
// into gowaypoint, and verifies that `waypoint conformance` finds them.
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
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// intendedPolicyManifests holds the manifests that the test passes to "waypoint
// conformance" as the cluster's intended configuration. The service address is
// the one that package e2e/internal/testmesh uses.
const intendedPolicyManifests = baseManifests + readOnlyPolicy + denyInternalPolicy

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

// injectedPolicyErrors lists text replacements that introduce an error into the
// policies of intendedPolicyManifests. Each simulates a waypoint that enforces
// something other than the declared policies, which "waypoint conformance" must
// detect.
var injectedPolicyErrors = []struct{ name, old, new string }{
	{"none", "", ""},
	{"every policy is omitted", readOnlyPolicy + denyInternalPolicy, ""},
	{"a policy is omitted", denyInternalPolicy, ""},
	{"a DENY is inverted", "action: DENY", "action: ALLOW"},
	{"a host does not match with a port", `, "helloworld.default:*"`, ""},
	{"a prefix is matched as an exact path", `"/cart*"`, "/cart"},
	{"a method is missing", "[GET, HEAD]", "[GET]"},
	{"a namespace is matched as a prefix", "namespaces: [web]", `namespaces: ["web*"]`},
	{"a service account is ignored", "cluster.local/ns/ops/sa/admin", "cluster.local/ns/ops/*"},
	{"a condition is ignored", `    when: [{key: "request.headers[x-reason]", values: ["*"]}]` + "\n", ""},
	{"the configuration is stale", "DELETE", "PURGE"},
}

func TestHTTPPolicyFaultsAreFound(t *testing.T) {
	dir := t.TempDir()
	testutil.WriteFile(t, filepath.Join(dir, "mesh.yaml"), intendedPolicyManifests)
	for _, fault := range injectedPolicyErrors {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			faulty := strings.Replace(intendedPolicyManifests, fault.old, fault.new, 1)
			lab := sidebyside.Start(t, sidebyside.Options{
				PortProtocol: testmesh.HTTP,
				EditResources: func(_ *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
					installHTTPPolicies(t, r, faulty)
				},
				ServeTunnel: serveOK,
			})
			ca := writeCAFiles(t, lab.CA)
			lab.ForEachSideParallel(func(ut *sidebyside.ProxyUnderTest) {
				want := 1
				if fault.name == "none" {
					want = 0
				}
				out, code := runConformance(t, dir, ca, ut)
				if code != want {
					t.Errorf("%s: exit code %d, want %d\n%s", ut.Name, code, want, out)
				}
			})
		})
	}
}

// TestTCPPolicyFaultsAreFound verifies that "waypoint conformance" detects a
// waypoint that enforces a TCP policy incorrectly. The command runs without
// access to the waypoint's admin port. It therefore sees only that a connection
// was reset, not whether a policy denied it.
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
	testutil.WriteFile(t, filepath.Join(dir, "mesh.yaml"), declared+policy)
	const conforms, differs, unknown = 0, 1, 2
	for _, fault := range []struct {
		name, old, new string
		envoy, ours    int
	}{
		{"none", "", "", conforms, conforms},
		{"the policy is omitted", policy, "", differs, differs},
		{"a whole namespace is allowed", "ns/web/sa/sync", "ns/web/*", differs, differs},
		// Envoy connects upstream before it evaluates the policy, which reveals
		// that the backend is reachable.
		{"every client is denied", "sa/sync", "sa/other", differs, unknown},
		{"nothing listens", "", "", unknown, unknown},
		{"the node is gone", "", "", unknown, unknown},
	} {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			faulty := strings.Replace(declared+policy, fault.old, fault.new, 1)
			lab := sidebyside.Start(t, sidebyside.Options{
				PortProtocol: testmesh.TCP,
				EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
					if installTCPPolicies(t, r, faulty); fault.name == "the node is gone" {
						text, err := json.Marshal(r.Endpoints)
						testutil.NoError(t, err)
						r.Endpoints = nil // otherwise Unmarshal would merge old values
						testutil.NoError(t,
							json.Unmarshal([]byte(strings.ReplaceAll(string(text), ut.LoopbackNetworkPrefix+".2",
								ut.LoopbackNetworkPrefix+".9")), &r.Endpoints))
					}
				},
				// Send nothing and close with the client.
				ServeTunnel: func(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) { _, _ = io.Copy(io.Discard, c) },
			})
			if fault.name == "nothing listens" {
				lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
					s.DestinationPod.ConnectRejectStatus.Store(http.StatusServiceUnavailable)
				})
			}
			ca := writeCAFiles(t, lab.CA)
			lab.ForEachSideParallel(func(s *sidebyside.ProxyUnderTest) {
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

// writeCAFiles writes the certificate and key of ca to a temporary directory
// for the command, and returns the directory.
func writeCAFiles(t *testing.T, ca *testmesh.CA) (dir string) {
	dir = t.TempDir()
	key, err := ca.KeyPEM()
	testutil.NoError(t, err)
	testutil.NoError(t,
		errors.Join(os.WriteFile(dir+"/cert.pem", ca.RootPEM, 0o600), os.WriteFile(dir+"/key.pem", key, 0o600)))
	return dir
}

// runConformance runs `waypoint conformance` against ut with the manifests in
// configDir, and returns its output and exit code.
func runConformance(t *testing.T, configDir, ca string, ut *sidebyside.ProxyUnderTest) (out []byte, code int) {
	out, err := exec.CommandContext(t.Context(), sidebyside.WaypointBinary(t), "conformance", "-f", configDir,
		"--waypoint", ut.HBONEAddress(), "--strict=false", // without --admin, the rules are not checked
		"--ca-cert", ca+"/cert.pem", "--ca-key", ca+"/key.pem", "--send-all", "--rate", "1000").CombinedOutput()
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		return out, exit.ExitCode()
	}
	if err != nil {
		t.Error(err)
	}
	return out, 0
}

// compilePolicies compiles the policies in text for the helloworld Service, as
// istiod would.
func compilePolicies(t *testing.T, text string, tcp bool) *istio.Rules {
	set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(text)}}, manifest.Options{})
	testutil.NoError(t, err)
	target, err := set.ResolveTarget(manifest.TargetOptions{TargetName: "Service/default/helloworld", TCP: tcp})
	testutil.NoError(t, err)
	rules, err := istio.Compile(set.IstioPolicies(), target.Target)
	testutil.NoError(t, err)
	return rules
}

// filtersAsJSON converts filters to their generic JSON form for use in xDS
// resources.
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

// installHTTPPolicies replaces the HTTP RBAC filters in r with those that
// istiod would generate from the policies in text.
func installHTTPPolicies(t *testing.T, r *testmesh.XDSResources, text string) {
	hcm := sidebyside.QuietHCM(r)
	filters := slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
	})
	hcm["http_filters"] = append(filtersAsJSON(t, compilePolicies(t, text, false).HTTPFilters()), filters...)
}

// installTCPPolicies is like installHTTPPolicies for a TCP port.
func installTCPPolicies(t *testing.T, r *testmesh.XDSResources, text string) {
	r.ForEachJSONObject(func(o map[string]any) {
		filters, ok := o["filters"].([]any)
		if ok && o["name"] == "inbound-vip|8080|tcp|helloworld.default.svc.cluster.local" {
			filters = slices.DeleteFunc(filters, func(f any) bool {
				return f.(jsonObject)["name"] == "envoy.filters.network.rbac"
			})
			o["filters"] = append(filtersAsJSON(t, compilePolicies(t, text, true).NetworkFilters()), filters...)
		}
	})
}

// serveOK is the pod's application. It responds to every request with 200.
func serveOK(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	r := bufio.NewReader(c)
	for {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, req.Body) // the requests have no body
		if _, err := io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"); err != nil {
			return
		}
	}
}
