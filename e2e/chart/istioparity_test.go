package chart

import (
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	kdiff "k8s.io/apimachinery/pkg/util/diff"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// istioSourceDir returns the directory of the Istio source that go.mod selects, which may be
// a checkout. It downloads the source if necessary.
func istioSourceDir(t *testing.T) string {
	t.Helper()
	testutil.NoError(t, exec.CommandContext(t.Context(), "go", "mod", "download", "istio.io/istio").Run())
	out, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "istio.io/istio").Output()
	testutil.NoError(t, err)
	return strings.TrimSpace(string(out))
}

// istioTemplateObjects returns the Kubernetes objects that istiod deploys for
// an Envoy waypoint. It reads them from a golden file in the Istio source tree
// at the path istio.
//
// The file describes a Gateway named "namespace" in the namespace "default", on
// network-1. It was rendered without Helm values, so the function substitutes
// the values of a default installation.
func istioTemplateObjects(t *testing.T, istio string) Objects {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(istio,
		"pilot/pkg/config/kube/gatewaycommon/testdata/deployment/waypoint.yaml"))
	testutil.NoError(t, err)
	text := string(raw)
	for _, r := range [][2]string{
		{"$(POD_NAMESPACE).svc.<no value>", "$(POD_NAMESPACE).svc.cluster.local"},
		{"--proxyLogLevel\n        - <nil>", "--proxyLogLevel\n        - warning"},
		{"--proxyComponentLogLevel\n        - <nil>", "--proxyComponentLogLevel\n        - misc:error"},
		{"--log_output_level\n        - <nil>", "--log_output_level\n        - default:info"},
		{"PILOT_CERT_PROVIDER\n          value: <no value>", "PILOT_CERT_PROVIDER\n          value: istiod"},
		{"istiod-<no value>.<no value>.svc:15012", "istiod.istio-system.svc:15012"},
		{"emptyDir: null", "emptyDir: {}"},
		{"appProtocol: all", "appProtocol: hbone"}, // Istio's test listener uses protocol ALL
	} {
		if !strings.Contains(text, r[0]) {
			t.Fatalf("Istio's rendered template lacks %q; review the change in Istio", r[0])
		}
		text = strings.ReplaceAll(text, r[0], r[1])
	}
	if strings.Contains(text, "<no value>") || strings.Contains(text, "<nil>") {
		t.Fatalf("Istio's rendered template has missing values:\n%s", text)
	}
	var manifests []string
	for _, m := range strings.Split(text, "\n---\n") {
		m = strings.TrimSuffix(strings.TrimSpace(m), "---")
		if m != "" &&
			!strings.Contains(m, "kind: Gateway\nmetadata:\n  annotations:\n    gateway.istio.io/controller-version") {
			manifests = append(manifests, m)
		}
	}
	objects, err := Decode(manifests)
	testutil.NoError(t, err)
	return objects
}

// TestPodMatchesIstioTemplate verifies that the chart's pod equals the pod that
// istiod creates, except for the differences listed in the test. It detects
// changes to Istio's template when the pinned Istio version is upgraded.
func TestPodMatchesIstioTemplate(t *testing.T) {
	istio := istioSourceDir(t)
	const key = "default/namespace"
	stock := istioTemplateObjects(t, istio)
	_, rendered := mustRender(t, "istio: {network: network-1}\nwaypoints: [{name: namespace, namespace: default}]")
	want, got := stock.Deployments[key].Spec.Template, rendered.Deployments[key].Spec.Template

	wantC, gotC := &want.Spec.Containers[0], &got.Spec.Containers[0]
	removeEnv := func(c *corev1.Container, name string) string {
		i := slices.IndexFunc(c.Env, func(e corev1.EnvVar) bool { return e.Name == name })
		if i < 0 {
			t.Fatalf("the container has no variable %s", name)
		}
		value := c.Env[i].Value
		c.Env = slices.Delete(c.Env, i, i+1)
		return value
	}
	// A real mesh has a default ProxyConfig, to which Istio's ambient profile
	// adds metadata. Istio's test has neither.
	removeEnv(wantC, "PROXY_CONFIG")
	removeEnv(gotC, "PROXY_CONFIG")
	v := removeEnv(gotC, "ISTIO_META_ENABLE_HBONE")
	if v != istioAmbientProxyMetadata(t, istio)["ISTIO_META_ENABLE_HBONE"] {
		t.Errorf("ISTIO_META_ENABLE_HBONE = %q, want the value in Istio's ambient profile", v)
	}
	// Istio's test sets no resources, so compare with the defaults in Istio's
	// chart.
	diff := kdiff.Diff(istioDefaultResources(t, istio), gotC.Resources)
	if !sameYAML(t, istioDefaultResources(t, istio), gotC.Resources) {
		t.Errorf("resources (-Istio +ours):\n%s", diff)
	}
	gotC.Resources = corev1.ResourceRequirements{}
	// The chart intentionally uses another image and sets Kubernetes' defaults
	// explicitly.
	wantC.Image = gotC.Image
	wantC.ImagePullPolicy = corev1.PullIfNotPresent
	thirty := int64(30)
	want.Spec.TerminationGracePeriodSeconds = &thirty
	// The chart's pod waits for istiod indefinitely and meets the "restricted"
	// Pod Security Standard.
	wantC.StartupProbe.FailureThreshold = math.MaxInt32
	want.Spec.SecurityContext = &corev1.PodSecurityContext{
		SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
	}

	if !sameYAML(t, want, got) {
		t.Errorf("the pod differs (-Istio +ours):\n%s", kdiff.Diff(want, got))
	}
	for name, pair := range map[string][2]any{
		"selector":            {stock.Deployments[key].Spec.Selector, rendered.Deployments[key].Spec.Selector},
		"service spec":        {stock.Services[key].Spec, rendered.Services[key].Spec},
		"service annotations": {stock.Services[key].Annotations, rendered.Services[key].Annotations},
	} {
		if !sameYAML(t, pair[0], pair[1]) {
			t.Errorf("%s differs (-Istio +ours):\n%s", name, kdiff.Diff(pair[0], pair[1]))
		}
	}
	for _, label := range []string{
		"gateway.istio.io/managed", "gateway.networking.k8s.io/gateway-class-name",
		"gateway.networking.k8s.io/gateway-name",
	} {
		if w, g := stock.Deployments[key].Labels[label], rendered.Deployments[key].Labels[label]; w != g {
			t.Errorf("Deployment label %s = %q, want Istio's %q", label, g, w)
		}
		if w, g := stock.Services[key].Labels[label], rendered.Services[key].Labels[label]; w != g {
			t.Errorf("Service label %s = %q, want Istio's %q", label, g, w)
		}
	}
}

// TestIstiodGatewayDeploymentLogicUnchanged fails if the Istio source code
// changes that decides whether istiod creates a Deployment for a Gateway. The
// chart's Gateways rely on that logic to stop istiod from doing so, and may
// need to change with it.
func TestIstiodGatewayDeploymentLogicUnchanged(t *testing.T) {
	raw := testutil.ReadFile(t, filepath.Join(istioSourceDir(t), "pilot/pkg/config/kube/gatewaycommon/gateway_utils.go"))
	rule := regexp.MustCompile(`(?s)\nfunc IsManaged\(.*?\n}\n`).FindString(raw)
	if strings.Join(strings.Fields(rule),
		" ") != `func IsManaged(gw *gatewayv1.GatewaySpec) bool { if !features.EnableGatewayAPIManualDeployment { return true } `+
		`if len(gw.Addresses) == 0 { return true } if len(gw.Addresses) > 1 { return false } `+
		`if t := gw.Addresses[0].Type; t == nil || *t == gatewayv1.IPAddressType { return true } return false }` {
		t.Errorf("istiod's rule has changed:\n%s", rule)
	}
}

func sameYAML(t *testing.T, a, b any) bool {
	t.Helper()
	x, errA := yaml.Marshal(a)
	y, errB := yaml.Marshal(b)
	if errA != nil || errB != nil {
		t.Fatalf("yaml.Marshal() errors = %v, %v, want nil for both", errA, errB)
	}
	return string(x) == string(y)
}

func istioDefaultResources(t *testing.T, istio string) corev1.ResourceRequirements {
	t.Helper()
	var values struct {
		Defaults struct {
			Global struct {
				Waypoint struct {
					Resources corev1.ResourceRequirements `json:"resources"`
				} `json:"waypoint"`
			} `json:"global"`
		} `json:"_internal_defaults_do_not_set"`
	}
	readYAML(t, filepath.Join(istio, "manifests/charts/istio-control/istio-discovery/values.yaml"), &values)
	if len(values.Defaults.Global.Waypoint.Resources.Limits) == 0 {
		t.Fatal("Istio's chart no longer has global.waypoint.resources")
	}
	return values.Defaults.Global.Waypoint.Resources
}

func istioAmbientProxyMetadata(t *testing.T, istio string) map[string]string {
	t.Helper()
	var profile struct {
		MeshConfig struct {
			DefaultConfig struct {
				ProxyMetadata map[string]string `json:"proxyMetadata"`
			} `json:"defaultConfig"`
		} `json:"meshConfig"`
	}
	readYAML(t, filepath.Join(istio, "manifests/helm-profiles/ambient.yaml"), &profile)
	return profile.MeshConfig.DefaultConfig.ProxyMetadata
}

func readYAML(t *testing.T, file string, into any) {
	t.Helper()
	raw, err := os.ReadFile(file)
	testutil.NoError(t, err)
	if err := yaml.Unmarshal(raw, into); err != nil {
		t.Fatalf("parsing %v: %v", file, err)
	}
}
