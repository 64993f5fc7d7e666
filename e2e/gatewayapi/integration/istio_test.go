//go:build lab

package integration

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/images"
	"github.com/gowaypoint/gowaypoint/e2e/lab"
	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
)

var (
	proxyName   = flag.String("proxy", "gowaypoint", "waypoint proxy to test: gowaypoint or envoy")
	testPattern = flag.String("which", "", "Istio tests to run, as for go test -run (default: all that are not excluded)")
	reportDir   = flag.String("reports", "",
		"directory for the outcome of each test; without it, a failed test fails the run")
)

// testBinaryEnvVar is the environment variable that passes the path of Istio's
// compiled test binary to the child process that runs the test cluster.
const testBinaryEnvVar = "GOWAYPOINT_ISTIO_TESTS"

func TestMain(m *testing.M) {
	flag.Parse()
	programs := append(images.RequiredPrograms(true), images.PrometheusProgram)
	// The process is either inside the lab already, or lacks root, which the
	// lab then reports.
	if os.Getenv(testBinaryEnvVar) != "" || os.Geteuid() != 0 {
		os.Exit(lab.Main(m, programs...))
	}
	dir, err := os.MkdirTemp("", "istio-tests-")
	if err == nil {
		err = errors.Join(images.DownloadIptablesAndEnvoy(context.Background(), true), compileIstioTests(dir),
			os.Setenv(testBinaryEnvVar, filepath.Join(dir, "tests")))
	}
	code := 1
	if err == nil {
		code = lab.Main(m, programs...)
	} else {
		fmt.Fprintln(os.Stderr, err)
	}
	_ = os.RemoveAll(dir) // best-effort cleanup
	os.Exit(code)
}

// compileIstioTests builds Istio's test binary in dir. Its additional module
// requirements are added to a copy of go.mod.
func compileIstioTests(dir string) error {
	for _, name := range []string{"go.mod", "go.sum"} {
		text, err := os.ReadFile(filepath.Join("..", name))
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), text, 0o600)
		}
		if err != nil {
			return err
		}
	}
	cmd := exec.Command("go", "test", "-modfile="+filepath.Join(dir, "go.mod"), "-mod=mod", "-tags=integ", "-vet=off",
		"-ldflags=-s -w",
		"-c", "-o", filepath.Join(dir, "tests"), "istio.io/istio/"+IstioTestPackagePath)
	cmd.Stdout = os.Stderr
	cmd.Stderr = os.Stderr
	return cmd.Run()
}

// istioInstallValues lists the key=value settings for installing Istio before
// running its ambient integration tests. They are copied from Istio's own test
// setup, without the settings that do not affect those tests.
var istioInstallValues = []string{
	"meshConfig.discoverySelectors[0].matchExpressions[0].key=istio.io/test-exclude-namespace",
	"meshConfig.discoverySelectors[0].matchExpressions[0].operator=DoesNotExist",
}

// istiodEnv lists the environment variables that istiod needs for Istio's
// integration tests.
//
// Strict gateway merging is disabled so that the existing ingress gateway can
// serve the Gateways that the tests create. In this setup, the ingress gateway
// is deployed by istiod instead of an installer. With strict merging, istiod
// would ignore the tests' Gateways for that reason.
var istiodEnv = []string{
	"ENABLE_WILDCARD_HOST_SERVICE_ENTRIES_FOR_TLS=true", "PILOT_ENABLE_ALPHA_GATEWAY_API=true",
	"PILOT_ENABLE_STRICT_GATEWAY_MERGING=false",
}

// waypointImageConfigMap makes istiod use the gowaypoint image only for
// waypoints. Other gateways keep using Envoy.
const waypointImageConfigMap = `
apiVersion: v1
kind: ConfigMap
metadata: {name: waypoints, namespace: istio-system, labels: {gateway.istio.io/defaults-for-class: istio-waypoint}}
data:
  deployment: '{"spec": {"template": {"spec": {"containers": [{"name": "istio-proxy", "image": %q}]}}}}'
`

// selectTests returns those of Istio's tests that -which selects and for which
// belongs returns true.
func selectTests(t *testing.T, belongs func(name string) bool) []string {
	source, err := images.PathInIstioModule(t.Context(), IstioTestPackagePath)
	if err != nil {
		t.Fatal(err)
	}
	tests, err := ListTests(source)
	if err != nil {
		t.Fatal(err)
	}
	topLevel, _, _ := strings.Cut(*testPattern, "/")
	pattern, err := regexp.Compile(topLevel)
	if err != nil {
		t.Fatalf("invalid -which: %v", err)
	}
	return slices.DeleteFunc(tests, func(name string) bool {
		return !belongs(name) || !pattern.MatchString(name) || (*testPattern == "" && ExclusionReason(name) != "")
	})
}

func labOptions(t *testing.T) lab.Options {
	return lab.Options{
		CaptureTraffic:     true,
		ExtraImages:        substituteImages(t.Context(), t),
		IstioInstallValues: append(istioInstallValues, "values.global.proxy.image="+images.EnvoyImageName),
		IstiodEnv:          istiodEnv,
	}
}

// prepareCluster selects the waypoints' proxy and deploys the ingress gateway.
func prepareCluster(t *testing.T, l *lab.Lab) {
	if *proxyName == "gowaypoint" {
		if err := l.Apply(t.Context(), fmt.Sprintf(waypointImageConfigMap, lab.WaypointImage)); err != nil {
			t.Fatal(err)
		}
	}
	startIngress(t.Context(), t, l)
}

func TestIstioAmbientIntegrationSuite(t *testing.T) {
	tests := selectTests(t, func(name string) bool {
		return !slices.Contains(twoClusterTests, name) && !slices.Contains(sidecarTests, name)
	})
	if len(tests) == 0 {
		return
	}
	l, err := lab.StartClusterWithOptions(t.Context(), labOptions(t), t.Logf)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Stop()
	prepareCluster(t, l)
	publishIngressPod(t.Context(), t, l)
	kubeconfig, err := l.RunShellCommand(t.Context(), `echo -n "$KUBECONFIG"`)
	if err != nil {
		t.Fatal(err)
	}
	runIstioTests(t, l, tests, "--istio.test.kube.config="+kubeconfig)
}

func TestIstioTestsWithSidecarsAndTwoClusters(t *testing.T) {
	withBoth := selectTests(t, func(name string) bool { return slices.Contains(twoClusterTests, name) })
	withOne := selectTests(t, func(name string) bool { return slices.Contains(sidecarTests, name) })
	if len(withBoth)+len(withOne) == 0 {
		return
	}
	mesh, err := lab.StartMesh(t.Context(), labOptions(t), t.Logf)
	if err != nil {
		t.Fatal(err)
	}
	defer mesh.Stop()
	topology := func(clusters ...*lab.Cluster) string {
		var text []byte
		for _, c := range clusters {
			text = fmt.Appendf(text, "- {clusterName: %s, network: %[1]s, meta: {kubeconfig: %q, fakeVM: false}}\n",
				c.Name, c.Kubeconfig)
		}
		path := filepath.Join(t.TempDir(), "topology.yaml")
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		return "--istio.test.kube.topology=" + path
	}
	for _, c := range mesh.Clusters() {
		prepareCluster(t, c.Lab)
	}
	runIstioTests(t, mesh.East.Lab, withOne, topology(mesh.East))
	runIstioTests(t, mesh.East.Lab, withBoth, topology(mesh.Clusters()...), "--istio.test.ambient.multinetwork")
}

// runIstioTests runs the named tests, with flags that select the clusters. If
// they fail, it shows the pods of l.
func runIstioTests(t *testing.T, l *lab.Lab, tests []string, flags ...string) {
	if len(tests) == 0 {
		return
	}
	source, err := images.PathInIstioModule(t.Context(), IstioTestPackagePath)
	if err != nil {
		t.Fatal(err)
	}
	pattern := "^(" + strings.Join(tests, "|") + ")$"
	if _, subtests, ok := strings.Cut(*testPattern, "/"); ok {
		pattern += "/" + subtests
	}
	work := t.TempDir()
	cmd := exec.CommandContext(t.Context(), os.Getenv(testBinaryEnvVar), append(flags,
		"-test.v", "-test.run="+pattern, "-test.timeout=24m", "--istio.test.kube.deploy=false",
		"--istio.test.hub=gowaypoint.lab", "--istio.test.tag=test", "--istio.test.work_dir="+work)...)
	cmd.Dir = source
	// A binary built with -trimpath cannot locate its source, so pass the path
	// explicitly.
	root := strings.TrimSuffix(source, IstioTestPackagePath)
	cmd.Env = append(os.Environ(), "REPO_ROOT="+root, "TARGET_OUT="+work, "LOCAL_OUT="+work)
	var results TestOutputParser
	cmd.Stdout = io.MultiWriter(os.Stdout, &results)
	cmd.Stderr = os.Stderr
	failed := cmd.Run()
	outcomes := results.OutcomesByTestName()
	if failed != nil && (*reportDir == "" || len(outcomes) == 0) {
		pods, _ := l.RunShellCommand(t.Context(), "kubectl get pods -A -o wide") // best-effort diagnostics
		t.Errorf("Istio's integration suite failed: %v\n%s", failed, pods)
	}
	if *reportDir != "" {
		if err := WriteOutcomes(*reportDir, *proxyName, outcomes); err != nil {
			t.Fatal(err)
		}
	}
}

// substituteImages returns local replacements for the container images that
// Istio's integration tests use. An image that only needs to exist is replaced
// by a server that responds to every request with 200.
func substituteImages(ctx context.Context, t *testing.T) map[string]runner.Image {
	made := map[string]runner.Image{}
	add := func(name string, i runner.Image, err error) {
		if err != nil {
			t.Fatal(err)
		}
		made[name] = i
	}
	echo, err := images.IstioEchoServer(ctx)
	add("gowaypoint.lab/app:test", echo, err)
	envoy, err := lab.EnvoyImage(ctx)
	add(images.EnvoyImageName, envoy, err)
	prometheus, err := images.PrometheusServerImage()
	add("quay.io/prometheus/prometheus:v3.10.0", prometheus, err)
	for name, port := range map[string]string{
		"ghcr.io/prometheus-operator/prometheus-config-reloader:v0.89.0": "8080",
		"registry.istio.io/testing/fake-registry:1.6":                    "1338",
	} {
		i, err := images.GatewayAPIEchoServer("HTTP_PORT="+port, "H2C_PORT=1"+port, "HTTPS_PORT=2"+port)
		add(name, i, err)
	}
	return made
}
