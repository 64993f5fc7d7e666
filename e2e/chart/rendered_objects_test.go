package chart

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/v2/loader"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

const (
	releaseName      = "demo"
	releaseNamespace = "shop"
)

// exampleValues returns the chart's example values files, keyed by name, and an
// empty entry for the defaults.
func exampleValues(t *testing.T) map[string]string {
	t.Helper()
	files, err := fs.Glob(charts.WaypointChartFS(), "examples/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal("the chart has no examples", err)
	}
	out := map[string]string{"default": ""}
	for _, file := range files {
		raw, err := fs.ReadFile(charts.WaypointChartFS(), file)
		testutil.NoError(t, err)
		out[strings.TrimSuffix(filepath.Base(file), ".yaml")] = string(raw)
	}
	return out
}

func mustRender(t *testing.T, values string) (Rendered, Objects) {
	t.Helper()
	r, err := Render(t.Context(), charts.WaypointChartFS(), releaseName, releaseNamespace, values)
	testutil.NoError(t, err)
	objects, err := Decode(r.Manifests)
	testutil.NoError(t, err)
	return r, objects
}

// TestExamplesMatchGolden verifies that every example renders to valid,
// mutually consistent objects that match the golden file.
func TestExamplesMatchGolden(t *testing.T) {
	for name, values := range exampleValues(t) {
		t.Run(name, func(t *testing.T) {
			r, objects := mustRender(t, values)
			checkObjectsConsistent(t, objects)
			got := strings.Join(r.Manifests, "\n---\n") + "\n---\n# NOTES\n" +
				regexp.MustCompile(`(?m)^`).ReplaceAllString(strings.TrimSpace(r.Notes), "# ") + "\n"
			golden.Check(t, filepath.Join("testdata", name+".golden.yaml"), got)
		})
	}
}

// TestPolicyToolsFindIdentityOfPods verifies that "waypoint authz" gives each waypoint
// of each example the service account with which its pods run.
func TestPolicyToolsFindIdentityOfPods(t *testing.T) {
	for name, values := range exampleValues(t) {
		t.Run(name, func(t *testing.T) {
			r, objects := mustRender(t, values)
			file := manifest.SourceFile{Name: name + ".yaml", Data: []byte(strings.Join(r.Manifests, "\n---\n"))}
			set, err := manifest.Read([]manifest.SourceFile{file}, manifest.Options{})
			testutil.NoError(t, err)
			if len(set.Mesh.Gateways) != len(objects.Deployments) {
				t.Fatalf("the tools found the Gateways %v, want %d", set.Mesh.Gateways, len(objects.Deployments))
			}
			for key, d := range objects.Deployments {
				got := set.WaypointPrincipal(istio.Object{Kind: "Gateway", Namespace: d.Namespace, Name: d.Name})
				if want := set.Principal(d.Namespace, d.Spec.Template.Spec.ServiceAccountName); got != want {
					t.Errorf("identity of waypoint %s = %s, want %s", key, got, want)
				}
			}
		})
	}
}

func checkObjectsConsistent(t *testing.T, o Objects) {
	t.Helper()
	if len(o.Deployments) == 0 {
		t.Fatal("got no Deployments, want one per waypoint")
	}
	if len(o.Services) != len(o.Deployments) {
		t.Fatalf("got %d Services, want %d, one per Deployment", len(o.Services), len(o.Deployments))
	}
	if len(o.Gateways) != len(o.Deployments) {
		t.Fatalf("got %d Gateways, want %d, one per Deployment", len(o.Gateways), len(o.Deployments))
	}
	for key, d := range o.Deployments {
		pod := labels.Set(d.Spec.Template.Labels)
		selects := func(owner string, selector *metav1.LabelSelector) {
			s, err := metav1.LabelSelectorAsSelector(selector)
			if err != nil {
				t.Errorf("%s: %s has the invalid selector %v: %v", key, owner, selector, err)
				return
			}
			if s.Empty() {
				t.Errorf("%s: %s has an empty selector, want one for its pods", key, owner)
			}
			if !s.Matches(pod) {
				t.Errorf("%s: %s has the selector %v, want one that matches the pod labels %v", key, owner, s, pod)
			}
			for other, od := range o.Deployments {
				if other != key && od.Namespace == d.Namespace && s.Matches(labels.Set(od.Spec.Template.Labels)) {
					t.Errorf("%s: %s selects the pods of %s", key, owner, other)
				}
			}
		}
		selects("the Deployment", d.Spec.Selector)
		selects("the Service", &metav1.LabelSelector{MatchLabels: o.Services[key].Spec.Selector})
		for _, c := range d.Spec.Template.Spec.TopologySpreadConstraints {
			selects("a topologySpreadConstraint", c.LabelSelector)
		}
		if h, ok := o.Autoscalers[key]; ok {
			target := h.Spec.ScaleTargetRef
			if target.Kind != d.Kind {
				t.Errorf("%s: HPA target kind = %q, want %q", key, target.Kind, d.Kind)
			}
			if target.Name != d.Name {
				t.Errorf("%s: HPA target name = %q, want %q", key, target.Name, d.Name)
			}
			if target.APIVersion != d.APIVersion {
				t.Errorf("%s: HPA target API version = %q, want %q", key, target.APIVersion, d.APIVersion)
			}
			if d.Spec.Replicas != nil {
				t.Errorf("%s: replicas are set although an HPA sets them: every upgrade would undo its work", key)
			}
			down := h.Spec.Behavior.ScaleDown.Policies
			for _, p := range down {
				if int64(p.PeriodSeconds) < *d.Spec.Template.Spec.TerminationGracePeriodSeconds {
					t.Errorf("%s: scale-down period = %ds, want at least the grace period of %ds",
						key, p.PeriodSeconds, *d.Spec.Template.Spec.TerminationGracePeriodSeconds)
				}
			}
		}
		if b, ok := o.DisruptionBudgets[key]; ok {
			selects("the PDB", b.Spec.Selector)
			if (b.Spec.MinAvailable == nil) == (b.Spec.MaxUnavailable == nil) {
				t.Errorf("%s: minAvailable = %v and maxUnavailable = %v, want exactly one set",
					key, b.Spec.MinAvailable, b.Spec.MaxUnavailable)
			}
		}
		checkUniqueNames(t, key, d.Spec.Template.Spec)
		checkGatewayAddress(t, o.Gateways[key], o.Services[key])
	}
}

// checkUniqueNames fails the test if pod has duplicate volumes, environment
// variables or mount paths. Strict decoding does not detect duplicates in such
// lists.
func checkUniqueNames(t *testing.T, key string, pod corev1.PodSpec) {
	t.Helper()
	seen := map[string]bool{}
	once := func(kind, name string) {
		if seen[kind+name] {
			t.Errorf("%s: duplicate %s %s", key, kind, name)
		}
		seen[kind+name] = true
	}
	for _, v := range pod.Volumes {
		once("volume", v.Name)
	}
	for _, c := range pod.Containers {
		for _, e := range c.Env {
			once("env", e.Name)
		}
		for _, m := range c.VolumeMounts {
			once("mount path", m.MountPath)
			if !seen["volume"+m.Name] {
				t.Errorf("%s: mount %s has no volume", key, m.Name)
			}
		}
	}
}

// checkGatewayAddress verifies that the Gateway g has a single address of type
// Hostname, which stops istiod from creating a Deployment for it. The address
// must name the Service s with the HBONE port, through which istiod finds the
// pods.
func checkGatewayAddress(t *testing.T, g *gatewayv1.Gateway, s *corev1.Service) {
	t.Helper()
	if g.Spec.GatewayClassName != "istio-waypoint" || len(g.Spec.Addresses) != 1 {
		t.Fatalf("Gateway %s: class %s, addresses %v, want istio-waypoint and one address",
			g.Name, g.Spec.GatewayClassName, g.Spec.Addresses)
	}
	a := g.Spec.Addresses[0]
	want := fmt.Sprintf("%s.%s.svc.cluster.local", s.Name, s.Namespace)
	if a.Type == nil {
		t.Fatalf("Gateway %s: the address has no type, want Hostname", g.Name)
	}
	if *a.Type != gatewayv1.HostnameAddressType {
		t.Errorf("Gateway %s: address type = %s, want Hostname", g.Name, *a.Type)
	}
	if a.Value != want {
		t.Errorf("Gateway %s: address = %q, want %q", g.Name, a.Value, want)
	}
	if network, ok := g.Labels["topology.istio.io/network"]; ok {
		t.Errorf("Gateway %s has an address and the label of network %s, so istiod takes it for an east-west gateway",
			g.Name, network)
	}
	ports := map[string]string{}
	for _, p := range s.Spec.Ports {
		ports[p.Name] = fmt.Sprintf("%d %s %s", p.Port, p.Protocol, *p.AppProtocol)
	}
	if len(ports) != 2 {
		t.Errorf("Service %s: ports = %v, want two", s.Name, ports)
	}
	if ports["mesh"] != "15008 TCP hbone" {
		t.Errorf(`Service %s: port mesh = %q, want "15008 TCP hbone"`, s.Name, ports["mesh"])
	}
	if ports["status-port"] != "15021 TCP tcp" {
		t.Errorf(`Service %s: port status-port = %q, want "15021 TCP tcp"`, s.Name, ports["status-port"])
	}
	if len(g.Spec.Listeners) != 1 {
		t.Fatalf("Gateway %s: listeners = %v, want one", g.Name, g.Spec.Listeners)
	}
	listener := g.Spec.Listeners[0]
	if listener.Name != "mesh" {
		t.Errorf(`Gateway %s: listener name = %q, want "mesh"`, g.Name, listener.Name)
	}
	if listener.Port != 15008 {
		t.Errorf("Gateway %s: listener port = %d, want 15008", g.Name, listener.Port)
	}
	if listener.Protocol != "HBONE" {
		t.Errorf(`Gateway %s: listener protocol = %q, want "HBONE"`, g.Name, listener.Protocol)
	}
	if s.Spec.Selector["gateway.networking.k8s.io/gateway-name"] != g.Name {
		t.Errorf("%s: Service selector = %v, want the Gateway's name, by which istiod finds the pods",
			g.Name, s.Spec.Selector)
	}
}

// TestPodMonitorAndNetworkPolicySelectPods verifies that the PodMonitor and the
// NetworkPolicy select the waypoint's pods, and that extraObjects are rendered.
func TestPodMonitorAndNetworkPolicySelectPods(t *testing.T) {
	_, o := mustRender(t, `
defaults: {podMonitor: {enabled: true, labels: {release: prometheus}, interval: 15s}, networkPolicy: {enabled: true}}
waypoints: [{name: a}, {name: b, podMonitor: {enabled: false}, networkPolicy: {enabled: false}}]
extraObjects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: mine, namespace: shop}, data: {a: "1"}}]
`)
	m, n := o.PodMonitors["shop/a"], o.NetworkPolicies["shop/a"]
	if m == nil || len(o.PodMonitors) != 1 {
		t.Fatalf("PodMonitors = %v, want only shop/a", o.PodMonitors)
	}
	if n == nil || len(o.NetworkPolicies) != 1 {
		t.Fatalf("NetworkPolicies = %v, want only shop/a", o.NetworkPolicies)
	}
	pod := o.Deployments["shop/a"].Spec.Template
	for _, selector := range []*metav1.LabelSelector{&m.Spec.Selector, &n.Spec.PodSelector} {
		s, err := metav1.LabelSelectorAsSelector(selector)
		if err != nil {
			t.Errorf("invalid selector %v: %v", selector, err)
			continue
		}
		if s.Empty() {
			t.Errorf("selector %v is empty, want one for the pods", selector)
		}
		if !s.Matches(labels.Set(pod.Labels)) {
			t.Errorf("selector = %v, want one that matches the pod labels %v", s, pod.Labels)
		}
	}
	e := m.Spec.PodMetricsEndpoints
	if len(e) != 1 {
		t.Fatalf("PodMonitor: endpoints = %+v, want one", e)
	}
	if want := pod.Annotations["prometheus.io/path"]; e[0].Path != want {
		t.Errorf("PodMonitor: path = %q, want %q", e[0].Path, want)
	}
	if e[0].Interval != "15s" {
		t.Errorf(`PodMonitor: interval = %q, want "15s"`, e[0].Interval)
	}
	if m.Labels["release"] != "prometheus" {
		t.Errorf(`PodMonitor: label release = %q, want "prometheus"`, m.Labels["release"])
	}
	if m.Labels["helm.sh/chart"] == "" {
		t.Errorf("PodMonitor: labels = %v, want helm.sh/chart among them", m.Labels)
	}
	if !slices.ContainsFunc(pod.Spec.Containers[0].Ports,
		func(p corev1.ContainerPort) bool { return p.Name == e[0].Port }) {
		t.Errorf("the pod has no port %s", e[0].Port)
	}
	if o.ConfigMaps["shop/mine"] == nil {
		t.Error("the extra ConfigMap shop/mine is missing")
	}
}

// TestPerWaypointValuesOverrideDefaults verifies that the values of a waypoint
// entry override the defaults, even if they are false, 0 or empty.
func TestPerWaypointValuesOverrideDefaults(t *testing.T) {
	_, o := mustRender(t, `
defaults: {hpa: {enabled: true}, pdb: {enabled: true}, logging: {json: true, component: x}, podLabels: {a: b}, tolerations: [{operator: Exists}], replicas: 4}
waypoints:
  - name: a
  - {name: b, hpa: {enabled: false}, pdb: {enabled: false}, logging: {json: false, component: ""}, replicas: 0, tolerations: [], podLabels: {c: d}, namespace: other}
  - {name: c, namespace: other, serviceAccount: b, createServiceAccount: false, resources: {requests: {cpu: 1.5}}}
`)
	a, b, c := o.Deployments["shop/a"], o.Deployments["other/b"], o.Deployments["other/c"]
	if a == nil || b == nil || c == nil {
		t.Fatalf("Deployments = %v, want shop/a, other/b and other/c", o.Deployments)
	}
	for key, want := range map[string]bool{"shop/a": true, "other/b": false} {
		if got := o.Autoscalers[key] != nil; got != want {
			t.Errorf("%s has an HPA = %t, want %t", key, got, want)
		}
		if got := o.DisruptionBudgets[key] != nil; got != want {
			t.Errorf("%s has a PDB = %t, want %t", key, got, want)
		}
	}
	if *b.Spec.Replicas != 0 {
		t.Errorf("b has %d replicas, want 0", *b.Spec.Replicas)
	}
	argsOf := func(d *appsv1.Deployment) string { return strings.Join(d.Spec.Template.Spec.Containers[0].Args, "|") }
	if !strings.Contains(argsOf(a), "--proxyComponentLogLevel|x|") || !strings.HasSuffix(argsOf(a), "|--log_as_json") {
		t.Errorf("arguments of a = %v, want component log level x and --log_as_json", argsOf(a))
	}
	if !strings.Contains(argsOf(b), "--proxyComponentLogLevel||") || strings.Contains(argsOf(b), "--log_as_json") {
		t.Errorf("arguments of b = %v, want no component log level and no --log_as_json", argsOf(b))
	}
	if len(b.Spec.Template.Spec.Tolerations) != 0 || len(a.Spec.Template.Spec.Tolerations) != 1 {
		t.Error("tolerations were merged, want b's empty list to replace the default")
	}
	if l := b.Spec.Template.Labels; l["a"] != "b" || l["c"] != "d" {
		t.Errorf("labels of b = %v, want the default and its own merged", l)
	}
	if o.ServiceAccounts["other/b"] == nil || o.ServiceAccounts["other/c"] != nil {
		t.Errorf("ServiceAccounts = %v, want only b's, and c to run as b", o.ServiceAccounts)
	} else if c.Spec.Template.Spec.ServiceAccountName != "b" {
		t.Errorf("service account of c = %q, want b", c.Spec.Template.Spec.ServiceAccountName)
	}
	r := c.Spec.Template.Spec.Containers[0].Resources
	if r.Requests.Cpu().String() != "1500m" || r.Limits.Cpu().String() != "2" {
		t.Errorf("resources of c = %v, want a CPU request of 1500m and a limit of 2", r)
	}
}

// TestDashboardsRenderAsConfigMaps verifies that the dashboards, if enabled,
// are rendered as ConfigMaps that Grafana's sidecar discovers, and that they
// contain the chart's JSON unchanged.
func TestDashboardsRenderAsConfigMaps(t *testing.T) {
	if _, o := mustRender(t, ""); len(o.ConfigMaps) != 0 {
		t.Errorf("ConfigMaps with default values = %v, want none", o.ConfigMaps)
	}
	_, o := mustRender(t,
		`dashboards: {enabled: true, namespace: monitoring, labels: {team: mesh}, annotations: {grafana_folder: Istio}}`)
	c := o.ConfigMaps["monitoring/demo-dashboard-waypoint"]
	if c == nil {
		t.Fatalf("ConfigMaps = %v, want the dashboard's", o.ConfigMaps)
	}
	if c.Labels["grafana_dashboard"] != "1" {
		t.Errorf(`label grafana_dashboard = %q, want "1"`, c.Labels["grafana_dashboard"])
	}
	if c.Labels["team"] != "mesh" {
		t.Errorf(`label team = %q, want "mesh"`, c.Labels["team"])
	}
	if c.Annotations["grafana_folder"] != "Istio" {
		t.Errorf(`annotation grafana_folder = %q, want "Istio"`, c.Annotations["grafana_folder"])
	}
	file, err := fs.ReadFile(charts.WaypointChartFS(), "dashboards/waypoint.json")
	if err != nil || c.Data["waypoint.json"] != strings.TrimSpace(string(file)) {
		t.Errorf("the ConfigMap differs from dashboards/waypoint.json (error: %v)", err)
	} else if !json.Valid([]byte(c.Data["waypoint.json"])) {
		t.Error("the dashboard is not valid JSON")
	}
}

// TestAlertsRenderAsPrometheusRule verifies that the alerts, if enabled, are
// rendered as a PrometheusRule with the groups from alerts.yaml.
// e2e/telemetry/metrics loads that file into Prometheus.
func TestAlertsRenderAsPrometheusRule(t *testing.T) {
	if _, o := mustRender(t, ""); len(o.PrometheusRules) != 0 {
		t.Errorf("PrometheusRules with default values = %v, want none", o.PrometheusRules)
	}
	_, o := mustRender(t, `prometheusRule: {enabled: true, namespace: monitoring, labels: {release: prometheus}}`)
	r := o.PrometheusRules["monitoring/demo-gowaypoint"]
	if r == nil || r.Labels["release"] != "prometheus" {
		t.Fatalf("PrometheusRules = %v, want one labeled release=prometheus", o.PrometheusRules)
	}
	raw, err := fs.ReadFile(charts.WaypointChartFS(), "alerts.yaml")
	testutil.NoError(t, err)
	var file struct{ Groups []any }
	if err := yaml.Unmarshal(raw, &file); err != nil || !reflect.DeepEqual(r.Spec.Groups, file.Groups) {
		t.Errorf("the rule groups differ from the alerts file (error: %v)", err)
	} else if len(file.Groups) == 0 {
		t.Error("the alerts file has no rule groups")
	}
}

// TestHelmLoadsReleasePackage verifies that Helm can load the packaged chart,
// and that the package has the chart's contents and the requested version.
func TestHelmLoadsReleasePackage(t *testing.T) {
	dir := t.TempDir()
	packed := filepath.Join(dir, "waypoint-9.8.7.tgz")
	c := exec.CommandContext(t.Context(), "go", "run", "github.com/gowaypoint/gowaypoint/charts/image", "-chart",
		packed, "-tag", "charts/waypoint:9.8.7", "-out", filepath.Join(dir, "chart.tar"))
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("packaging the chart failed: %v\n%s", err, out)
	}
	got, err := loader.LoadFile(packed)
	testutil.NoError(t, err)
	want, err := loadChart(charts.WaypointChartFS())
	testutil.NoError(t, err)
	if got.Metadata.Version != "9.8.7" {
		t.Errorf(`Version = %q, want "9.8.7"`, got.Metadata.Version)
	}
	if got.Metadata.AppVersion != "9.8.7" {
		t.Errorf(`AppVersion = %q, want "9.8.7"`, got.Metadata.AppVersion)
	}
	if err := got.Validate(); err != nil {
		t.Errorf("Validate() = %v, want nil", err)
	}
	if got := len(got.Templates); got != len(want.Templates) {
		t.Errorf("got %d templates, want %v", got, len(want.Templates))
	}
	if got := len(got.Files); got != len(want.Files) {
		t.Errorf("got %d files, want %v", got, len(want.Files))
	}
	if !reflect.DeepEqual(got.Values, want.Values) {
		t.Errorf("Values = %v, want %v", got.Values, want.Values)
	}
	if got := string(got.Schema); got != string(want.Schema) {
		t.Errorf("Schema = %v, want %v", got, string(want.Schema))
	}
}
