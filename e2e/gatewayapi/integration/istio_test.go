//go:build lab

package integration

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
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

// testBinaryEnvVar is the environment variable that passes the directory of
// Istio's compiled tests to the child process that runs the test cluster.
const testBinaryEnvVar = "GOWAYPOINT_ISTIO_TESTS"

func TestMain(m *testing.M) {
	flag.Parse()
	programs := append(images.RequiredPrograms(true), images.PrometheusProgram, images.RegistryProgram)
	// The process is either inside the lab already, or lacks root, which the
	// lab then reports.
	if os.Getenv(testBinaryEnvVar) != "" || os.Geteuid() != 0 {
		os.Exit(lab.Main(m, programs...))
	}
	dir, err := os.MkdirTemp("", "istio-tests-")
	if err == nil {
		err = errors.Join(images.DownloadIptablesAndEnvoy(context.Background(), true), compileIstioTests(dir),
			os.Setenv(testBinaryEnvVar, dir))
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

// compileIstioTests builds Istio's test binaries in dir. Their additional module
// requirements are added to a copy of the e2e module's go.mod, because Istio does
// not compile with this module's newer Gateway API.
func compileIstioTests(dir string) error {
	const module = "../.."
	// The conformance suite that Istio requires does not compile with a later patch
	// release of the API.
	api := regexp.MustCompile(`(?m)^\t(sigs\.k8s\.io/gateway-api) (v\S+)$`)
	for _, name := range []string{"go.mod", "go.sum"} {
		text, err := os.ReadFile(filepath.Join(module, name))
		if err == nil {
			text = api.ReplaceAll(text, []byte("$0\n\t$1/conformance $2"))
			err = os.WriteFile(filepath.Join(dir, name), text, 0o600)
		}
		if err != nil {
			return err
		}
	}
	source, err := images.PathInIstioModule(context.Background(), IstioTestPackagePath)
	if err != nil {
		return err
	}
	for _, pkg := range []string{source, filepath.Join(source, "waypoint"), filepath.Join(source, "pqc")} {
		// Name the files, or Go would build trafficextension_wasm_test.go only for
		// the architecture wasm.
		files, err := filepath.Glob(filepath.Join(pkg, "*.go"))
		if err != nil {
			return err
		}
		cmd := exec.Command("go", "test", "-modfile="+filepath.Join(dir, "go.mod"), "-mod=mod", "-tags=integ", "-vet=off",
			"-ldflags=-s -w", "-c", "-o", filepath.Join(dir, filepath.Base(pkg)+".test"))
		cmd.Args = append(cmd.Args, files...)
		cmd.Dir = module
		cmd.Stdout = os.Stderr
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			return err
		}
	}
	return nil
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

// groupsWithoutWaypoint lists the groups of the traffic suite that are not run,
// because their requests do not pass through a waypoint.
var groupsWithoutWaypoint = []string{
	// These test an ingress gateway, a virtual machine or a Sidecar resource.
	"autopassthrough", "externalservice", "gateway", "jwt-claim-route", "vm",
	// These create Services or ServiceEntries that have no waypoint.
	"consistent-hash", "service-entry-vips-resolution-none", "services",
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
	special := slices.Concat(twoClusterTests, sidecarTests, []string{TrafficTest, postQuantumTest})
	ordinary := selectTests(t, func(name string) bool { return !slices.Contains(special, name) })
	traffic := selectTests(t, func(name string) bool { return name == TrafficTest })
	postQuantum := selectTests(t, func(name string) bool { return name == postQuantumTest })
	if len(ordinary)+len(traffic)+len(postQuantum) == 0 {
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
	cluster := "--istio.test.kube.config=" + kubeconfig
	// This case targets a waypoint that the suite does not deploy.
	runIstioTests(t, l, ordinary, cluster, "-test.skip=TestTrafficExtension_WasmConfigurations/for_waypoint$")
	// By default, most applications of the traffic suite have sidecars, whose
	// requests bypass waypoints.
	runIstioTests(t, l, traffic, cluster, "-test.skip="+TrafficTest+"/^("+strings.Join(groupsWithoutWaypoint, "|")+")$",
		"--istio.test.ambient.everywhere", "--istio.test.skipWorkloads=proxyless,sotw,statefulset,tproxy")
	if len(postQuantum) > 0 {
		l.KillIstiod()
		if err := l.StartIstiod(t.Context(), append(slices.Clip(istiodEnv), "COMPLIANCE_POLICY=pqc")...); err != nil {
			t.Fatal(err)
		}
		runIstioTests(t, l, postQuantum, cluster)
	}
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
	byPrefix := map[string][]string{}
	for _, test := range tests {
		at := strings.Index(test, ".") + 1
		byPrefix[test[:at]] = append(byPrefix[test[:at]], test[at:])
	}
	for _, prefix := range slices.Sorted(maps.Keys(byPrefix)) {
		runPackage(t, l, prefix, byPrefix[prefix], flags)
	}
}

// runPackage runs tests of one package. prefix is what [ListTests] adds to their
// names.
func runPackage(t *testing.T, l *lab.Lab, prefix string, tests, flags []string) {
	source, err := images.PathInIstioModule(t.Context(), IstioTestPackagePath)
	if err != nil {
		t.Fatal(err)
	}
	pattern := "^(" + strings.Join(tests, "|") + ")$"
	if _, subtests, ok := strings.Cut(*testPattern, "/"); ok {
		pattern += "/" + subtests
	}
	work := t.TempDir()
	dir := filepath.Join(source, strings.TrimSuffix(prefix, "."))
	binary := filepath.Join(os.Getenv(testBinaryEnvVar), filepath.Base(dir)+".test")
	cmd := exec.CommandContext(t.Context(), binary, append(slices.Clip(flags),
		"-test.v", "-test.run="+pattern, "-test.timeout=24m", "--istio.test.kube.deploy=false",
		"--istio.test.hub=gowaypoint.lab", "--istio.test.tag=test", "--istio.test.work_dir="+work)...)
	cmd.Dir = dir
	// A binary built with -trimpath cannot locate its source, so pass the path
	// explicitly.
	root := strings.TrimSuffix(source, IstioTestPackagePath)
	cmd.Env = append(os.Environ(), "REPO_ROOT="+root, "TARGET_OUT="+work, "LOCAL_OUT="+work)
	results := TestOutputParser{Prefix: prefix}
	cmd.Stdout = io.MultiWriter(os.Stdout, &results)
	cmd.Stderr = os.Stderr
	failed := cmd.Run()
	outcomes := results.OutcomesByTestName()
	if failed != nil && (*reportDir == "" || len(outcomes) == 0) {
		pods, _ := l.RunShellCommand(t.Context(), "kubectl get pods -A -o wide") // best-effort diagnostics
		t.Errorf("Istio's integration suite failed: %v\n%s", failed, pods)
	}
	for _, test := range tests {
		if outcomes[prefix+test] == "" {
			t.Errorf("%s%s did not run", prefix, test)
		}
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
	reloader, err := images.GatewayAPIEchoServer("HTTP_PORT=8080", "H2C_PORT=18080", "HTTPS_PORT=28080")
	add("ghcr.io/prometheus-operator/prometheus-config-reloader:v0.89.0", reloader, err)
	registry, err := images.Registry()
	add("registry.istio.io/testing/fake-registry:1.6", registry, err)
	return made
}
