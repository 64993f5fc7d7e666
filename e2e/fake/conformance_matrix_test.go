//go:build envoy

package fake

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/conformance"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// matrixPod stands in for the pod of the matrix's Deployment.
const matrixPod = `apiVersion: v1
kind: Pod
metadata:
  name: conformance-tcp
  labels: {waypoint-conformance: tcp}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {containers: [{name: app, image: echo, ports: [{containerPort: 8080}]}]}
status: {podIP: 10.244.0.77}
`

// matrixResultsMarker starts the generated part of the page about conformance checks.
const matrixResultsMarker = "<!-- The rest of this page is generated."

const matrixResultsIntro = matrixResultsMarker + `
To update it, run: go test -C e2e -tags grpcnotrace,envoy ./fake -run TestConformanceMatrix -update -->

Both proxies ran the matrix with configuration from istiod's own code, in the [newest supported version](features.md).
Envoy ran without Istio's own filters.

**gowaypoint and Envoy both pass.** On every port, the loaded rules were proved to equal the policies, and the proxy
allowed and denied each request as expected.

The matrix tests these features: `

// TestConformanceMatrix verifies that Envoy and gowaypoint make every stored
// decision of the matrix, on the configuration from a real istiod.
// With -update, it writes the results to docs/reference/conformance-checks.md.
func TestConformanceMatrix(t *testing.T) {
	const reportEnvVar = "MATRIX_REPORT"
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	if isTestingRealEnvoy() {
		testutil.WriteFile(t, os.Getenv(reportEnvVar), runMatrix(t, binary, istio.Newest.String()))
		return
	}
	_, err = envoy.Binary(t.Context()) // download while the network is available
	testutil.NoError(t, err)
	file := filepath.Join(t.TempDir(), "report.json")
	child := fixtureOnEnvoyCommand(t, "")
	child.Args = []string{child.Args[0], "-test.run=^TestConformanceMatrix$"}
	child.Env = append(child.Env, reportEnvVar+"="+file, "WAYPOINT_BINARY="+binary)
	if out, err := child.CombinedOutput(); err != nil {
		t.Fatalf("running the matrix on Envoy: %v\n%s", err, out)
	}
	theirs := checkMatrixReport(t, "Envoy", testutil.ReadFile(t, file))
	ours := checkMatrixReport(t, "gowaypoint", runMatrix(t, binary, istio.Newest.String()))
	if t.Failed() {
		return
	}
	var features, protocols []string
	for i, r := range ours {
		if r.Service != "" {
			continue
		}
		if r.Traffic != "exercised" || theirs[i].Traffic != "exercised" {
			t.Fatalf("%s is %s on gowaypoint and %s on Envoy, want it exercised on both", r.Name, r.Traffic, theirs[i].Traffic)
		}
		if protocol, ok := strings.CutPrefix(r.Name, "protocol: "); ok {
			protocols = append(protocols, protocol)
		} else {
			features = append(features, r.Name)
		}
	}
	const page = "../../docs/reference/conformance-checks.md"
	prose, _, _ := strings.Cut(testutil.ReadFile(t, page), matrixResultsMarker)
	results := matrixResultsIntro + strings.Join(features, "; ") + ".\n\nIts requests use these protocols: " +
		strings.Join(protocols, ", ") + ".\n\n" + conformance.MatrixOmissions + "\n"
	golden.Check(t, page, prose+results)
}

func checkMatrixReport(t *testing.T, proxy, text string) []*conformance.Row {
	var report conformance.Report
	testutil.NoError(t, json.Unmarshal([]byte(text), &report))
	for _, r := range report.Results {
		if r.Outcome != conformance.OutcomeAsExpected || r.Varied || !r.Stored {
			t.Errorf("%s: %s: %s: %s, want the stored decision", proxy, r.Service, r.Description,
				cmp.Or(r.Explanation, "the evaluator's decision was expected"))
		}
	}
	for _, r := range report.OmittedRequests {
		if strings.Contains(r.Service, conformance.GeneratedResourceNamePrefix) {
			t.Errorf("%s: %s was not fully tested: %s", proxy, r.Service, r.Reason)
		}
	}
	for _, r := range report.Rules {
		if r.Status != conformance.RulesProved {
			t.Errorf("%s: got %+v, want a proof", proxy, r)
		}
	}
	for _, p := range report.Policies {
		if p.Status != conformance.PolicyAttached && p.Status != conformance.PolicyDryRun {
			t.Errorf("%s: got %+v, want a policy that applies at the waypoint", proxy, p)
		}
	}
	return report.Coverage
}

// runMatrix starts a mesh with the matrix for a release, and returns the command's
// JSON report. The command is not told the release.
func runMatrix(t *testing.T, binary, release string) string {
	printed, err := exec.CommandContext(t.Context(), binary, "conformance", "matrix", "waypoint", "-n", "default",
		"--istio", release).Output()
	testutil.NoError(t, err)
	matrix, _, _ := strings.Cut(string(printed), "apiVersion: apps/v1")
	n := 0 // assign cluster IPs like an API server
	matrix = regexp.MustCompile(`(?m)^  ports:`).ReplaceAllStringFunc(matrix, func(line string) string {
		n++
		return fmt.Sprintf("  clusterIP: 10.97.%d.%d\n%s", n/250, n%250+1, line)
	})
	m := Start(t, Options{Manifests: matrix + matrixPod})
	ca := prepareForConformance(t, m)
	cmd := exec.CommandContext(t.Context(), binary, "conformance", "-f", "-", "-o", "json", "--from", "127.0.0.1",
		"--waypoint", *m.hboneAddr.Load(), "--admin", adminAddress(t, m), "--ca-cert", ca, "--ca-key", ca,
		"--probe", "Service/default/conformance-*", "--rate", "5000")
	cmd.Stdin = strings.NewReader(baseManifests + "\n---\n" + matrix)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if len(out) == 0 { // otherwise the report shows what went wrong
		t.Fatalf("waypoint conformance printed no report: %v", err)
	}
	return string(out)
}
