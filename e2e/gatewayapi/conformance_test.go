//go:build lab

package gatewayapi

import (
	"context"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/go-logr/logr"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/sets"
	clientset "k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/conformance"
	confv1 "sigs.k8s.io/gateway-api/conformance/apis/v1"
	meshtests "sigs.k8s.io/gateway-api/conformance/tests/mesh"
	"sigs.k8s.io/gateway-api/conformance/utils/suite"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/images"
	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/lab"
)

var (
	proxyName = flag.String("proxy", "gowaypoint", "waypoint proxy to test: gowaypoint or envoy")
	reportDir = flag.String("reports", "",
		"directory for the suite's report and the outcome of each test (default: none)")
	releaseVersion = flag.String("release", "0.1.0", "gowaypoint version to state in the report")
	singleTestName = flag.String("test", "", "short name of the only test to run (default: all)")
)

func TestMain(m *testing.M) {
	flag.Parse()
	withEnvoy := *proxyName == "envoy"
	if os.Geteuid() == 0 { // otherwise the lab reports that it needs root
		if err := images.DownloadIptablesAndEnvoy(context.Background(), withEnvoy); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	os.Exit(lab.Main(m, images.RequiredPrograms(withEnvoy)...))
}

// waypointName is the name that Istio gives the waypoint when it runs the
// Gateway API conformance suite.
const waypointName = "namespace"

// TestConformance runs the service mesh tests of the Kubernetes Gateway API
// conformance suite against the waypoint. It follows the same steps as
// TestGatewayConformance in Istio's tests/integration/ambient.
func TestConformance(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	substitutes, err := substituteImages(ctx)
	if err != nil {
		t.Fatal(err)
	}
	image := lab.WaypointImage
	if *proxyName == "envoy" {
		image = images.EnvoyImageName
		if substitutes[image], err = lab.EnvoyImage(ctx); err != nil {
			t.Fatal(err)
		}
	}
	l, err := lab.StartClusterWithOptions(ctx, lab.Options{ExtraImages: substitutes, CaptureTraffic: true}, t.Logf)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Stop()
	upgradeCRDs(ctx, t, l)
	s, err := suite.NewConformanceTestSuite(conformanceOptions(t, l))
	if err != nil {
		t.Fatal(err)
	}
	tests, outcomes := wrapTestsToRecordOutcomes()
	s.Setup(t, tests)
	installWaypoint(ctx, t, l, image)
	if *reportDir != "" {
		// The suite has no report until its own cleanup function has run.
		t.Cleanup(func() { writeReports(t, s, outcomes) })
	}
	if err := s.Run(t, tests); err != nil {
		t.Fatal(err)
	}
	checkTrafficUsedWaypoint(ctx, t, l)
	if t.Failed() {
		logDiagnostics(ctx, t, l)
	}
}

// writeReports saves the suite's report and the outcome of each test.
func writeReports(t *testing.T, s *suite.ConformanceTestSuite, outcomes map[string]string) {
	result, err := s.Report()
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]any{*proxyName: result, *proxyName + "-tests": outcomes} {
		text, err := yaml.Marshal(content)
		if err == nil {
			// The report is world-readable.
			err = os.WriteFile(filepath.Join(*reportDir, name+".yaml"), text, 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// wrapTestsToRecordOutcomes returns the Gateway API conformance tests for the
// supported features. It also returns a map in which each test records its
// outcome when it runs. The map is needed because the suite's report omits
// tests that need a feature of another conformance profile.
func wrapTestsToRecordOutcomes() (tests []suite.ConformanceTest, outcomes map[string]string) {
	outcomes = map[string]string{}
	for _, test := range meshtests.MeshConformanceTests {
		if !sets.New(supportedFeatures()...).HasAll(test.Features...) ||
			(*singleTestName != "" && *singleTestName != test.ShortName) {
			continue
		}
		outcomes[test.ShortName] = "fails" // overwritten on success
		run := test.Test
		test.Test = func(t *testing.T, s *suite.ConformanceTestSuite) {
			t.Cleanup(func() {
				if !t.Failed() {
					outcomes[test.ShortName] = "passes"
				}
			})
			run(t, s)
		}
		tests = append(tests, test)
	}
	return tests, outcomes
}

// conformanceOptions returns the options with which Istio runs the Gateway API
// conformance suite. It omits the gateway profiles, which do not apply to a
// waypoint.
func conformanceOptions(t *testing.T, l *lab.Lab) suite.ConformanceOptions {
	log.SetLogger(logr.Discard()) // the tests log the relevant details
	known := runtime.NewScheme()
	for _, add := range []func(*runtime.Scheme) error{
		scheme.AddToScheme, gatewayv1.Install, apiextensionsv1.AddToScheme,
	} {
		if err := add(known); err != nil {
			t.Fatal(err)
		}
	}
	config := l.RESTConfig()
	with := kube.Options{Scheme: known}
	c, err := kube.New(config, with)
	if err != nil {
		t.Fatal(err)
	}
	plain, err := clientset.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	version := *releaseVersion
	if *proxyName == "envoy" {
		version = envoy.Version
	}
	return suite.ConformanceOptions{
		ConfigurableOptions: suite.ConfigurableOptions{
			RunTest:              *singleTestName,
			CleanupTestResources: true, // a test must not see another test's routes
			SupportedFeatures:    supportedFeatures(),
			ConformanceProfiles: []suite.ConformanceProfileName{
				suite.MeshHTTPConformanceProfileName, suite.MeshGRPCConformanceProfileName,
			},
			NamespaceLabels: map[string]string{"istio.io/dataplane-mode": "ambient"},
			Implementation: confv1.Implementation{
				Organization: "gowaypoint",
				Project:      *proxyName,
				URL:          "https://github.com/gowaypoint/gowaypoint",
				Version:      version,
				Contact:      []string{"https://github.com/gowaypoint/gowaypoint/issues"},
			},
		},
		Client:        c,
		ClientOptions: with,
		Clientset:     plain,
		RestConfig:    config,
		ManifestFS:    []fs.FS{&conformance.Manifests},
	}
}
