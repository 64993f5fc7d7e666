package istiod

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	meshv1alpha1 "istio.io/api/mesh/v1alpha1"
	istiomanifests "istio.io/istio/manifests"
	"istio.io/istio/pilot/pkg/config/kube/crd"
	"istio.io/istio/pilot/pkg/config/kube/gatewaycommon"
	"istio.io/istio/pilot/pkg/config/memory"
	"istio.io/istio/pilot/pkg/features"
	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pkg/config/mesh"
	"istio.io/istio/pkg/config/mesh/meshwatcher"
	"istio.io/istio/pkg/config/schema/collections"
	"istio.io/istio/pkg/kube"
	"istio.io/istio/pkg/kube/inject"
	"istio.io/istio/pkg/kube/kclient"
	"istio.io/istio/pkg/revisions"
	istiotest "istio.io/istio/pkg/test"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	clienttesting "k8s.io/client-go/testing"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// TestWaypointPodMatchesIstiod verifies that the commands predict the proxy and the settings of
// a waypoint. It lets istiod's deployment controller render generated Gateways, and the proxy
// read the pods.
func TestWaypointPodMatchesIstiod(t *testing.T) {
	// istiod lists its classes at startup, before a test can enable ambient mode.
	istiotest.SetForTest(t, &features.EnableAmbientWaypoints, true)
	istiotest.SetForTest(t, &gatewaycommon.ClassInfos, gatewaycommon.GetClassInfos())
	istiotest.SetForTest(t, &gatewaycommon.BuiltinGatewayClasses, gatewaycommon.GetBuiltinGatewayClasses())

	seen := map[string]bool{}
	for seed := range uint64(30) {
		m := generateWaypoints(rand.New(rand.NewPCG(seed, 1)))
		sources := m.yaml()
		fromSources := readManifests(t, sources)
		for namespace, deployment := range m.render(t) {
			waypoint := istio.Object{Namespace: namespace, Name: "waypoint"}
			wantProxy := query.Envoy
			if strings.Contains(deployment.Spec.Template.Spec.Containers[0].Image, "gowaypoint") {
				wantProxy = query.Gowaypoint
			}
			wantGateways := []string(readAsProxy(t, &deployment.Spec.Template).TrustedGateways)

			deploymentYAML := "---\n" + string(testutil.Must(yaml.Marshal(deployment)))
			for input, set := range map[string]*manifest.Set{
				"sources":    fromSources,
				"Deployment": readManifests(t, deploymentYAML),
				"both":       readManifests(t, sources+deploymentYAML),
			} {
				got := set.WaypointRuntime(waypoint)
				if got.Implementation != wantProxy || !slices.Equal(got.TrustedGateways, wantGateways) {
					t.Fatalf("seed %d: %s from %s: got %s with %q, want %s with %q; input:\n%s",
						seed, waypoint, input, got.Implementation, got.TrustedGateways,
						wantProxy, wantGateways, sources)
				}
			}
			origin, _, _ := strings.Cut(strings.Join(wantGateways, ""), ".")
			seen[origin] = true
			seen[string(wantProxy)] = true
		}
	}
	for _, want := range []string{
		"Envoy", "gowaypoint", "", "mesh", "root", "namespace", "root-selected", "selected", "annotation", "infrastructure",
		"defaults", "parameters",
	} {
		if !seen[want] {
			t.Errorf("no waypoint runs or takes its list from %q", want)
		}
	}
}

func readManifests(t *testing.T, text string) *manifest.Set {
	t.Helper()
	set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(text)}}, manifest.Options{})
	testutil.NoError(t, err)
	return set
}

// A waypointMesh has one Gateway in each of its namespaces. Its objects are YAML documents.
type waypointMesh struct {
	random                             *rand.Rand
	meshConfig                         string
	namespaces                         []string
	gateways, configMaps, proxyConfigs []string
}

// istiodNamespace differs from the root namespace, so that a mix-up shows.
const (
	istiodNamespace = "istio-control"
	rootNamespace   = "istio-config"
)

func generateWaypoints(random *rand.Rand) *waypointMesh {
	m := &waypointMesh{random: random}
	m.meshConfig = fmt.Sprintf("{rootNamespace: %s, defaultConfig: {proxyMetadata: %s}}", rootNamespace, m.variables("mesh"))
	for i := range random.IntN(3) {
		const label = "labels: {gateway.istio.io/defaults-for-class: %s}"
		m.addConfigMap(m.pick(istiodNamespace, istiodNamespace, rootNamespace), fmt.Sprint("defaults-", i),
			fmt.Sprintf(label, m.pick("istio-waypoint", "istio-waypoint", "istio")), "defaults")
	}
	m.addProxyConfigs(rootNamespace, "root", "root-selected")

	for i := range 8 {
		namespace := fmt.Sprint("shop-", i)
		m.namespaces = append(m.namespaces, namespace)
		m.addProxyConfigs(namespace, "namespace", "selected")
		var infrastructure []string
		if random.IntN(3) == 0 {
			infrastructure = append(infrastructure, "annotations: "+m.annotations("infrastructure"))
		}
		if random.IntN(3) == 0 {
			infrastructure = append(infrastructure, `parametersRef: {group: "", kind: ConfigMap, name: options}`)
			m.addConfigMap(namespace, "options", "labels: {}", "parameters")
		}
		m.gateways = append(m.gateways, fmt.Sprintf("{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, "+
			"metadata: {name: waypoint, namespace: %s, annotations: %s}, spec: {gatewayClassName: istio-waypoint, "+
			"listeners: [{name: mesh, port: 15008, protocol: HBONE}], infrastructure: {%s}}}",
			namespace, m.annotations("annotation"), strings.Join(infrastructure, ", ")))
	}
	return m
}

func (m *waypointMesh) pick(choices ...string) string { return choices[m.random.IntN(len(choices))] }

// list returns a value for the setting that shows its origin, and differs from all others.
func (m *waypointMesh) list(origin string) string {
	return fmt.Sprintf("%s.example/ns/a/sa/n%d", origin, m.random.Uint32())
}

func (m *waypointMesh) variables(origin string) string {
	set := fmt.Sprintf("{%s: %s}", proxysetting.TrustedGateways, m.list(origin))
	return m.pick("{}", "{OTHER: a}", "{"+proxysetting.TrustedGateways+`: ""}`, set, set)
}

func (m *waypointMesh) image() string {
	return m.pick("registry.example/gowaypoint/waypoint:1", "registry.example/ossm/istio-proxyv2-rhel9:1")
}

func (m *waypointMesh) annotations(origin string) string {
	image := m.pick("a: b", "sidecar.istio.io/proxyImage: 'gowaypoint:1'", "sidecar.istio.io/proxyImage: '"+m.image()+"'")
	config := m.pick("c: d", "proxy.istio.io/config: '"+m.pick("proxyMetadata", "proxy_metadata")+": "+m.variables(origin)+"'")
	return m.pick("{}", "{"+image+", "+config+"}", "{"+image+", "+config+"}")
}

func (m *waypointMesh) metadata(namespace, name string) string {
	return fmt.Sprintf("name: %s, namespace: %s, creationTimestamp: '2027-01-0%dT00:00:00Z'", name, namespace, 1+m.random.IntN(2))
}

func (m *waypointMesh) addConfigMap(namespace, name, labels, origin string) {
	variable := "env: [{name: " + proxysetting.TrustedGateways + ", "
	env := m.pick("env: [{name: OTHER, value: a}]", variable+"value: "+m.list(origin)+"}]", variable+"$patch: delete}]")
	container := m.pick(env, env+", image: '"+m.image()+"'")
	annotations := m.pick("{a: b}", "{a: b}", "{proxy.istio.io/config: null}", m.annotations(origin))
	deployment := "spec: {template: {metadata: {annotations: " + annotations + "}, spec: {containers: [{name: istio-proxy, " + container + "}]}}}"
	data := m.pick(`horizontalPodAutoscaler: "spec: {maxReplicas: 2}"`, fmt.Sprintf("deployment: %q", deployment), fmt.Sprintf("deployment: %q", deployment))
	m.configMaps = append(m.configMaps,
		fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {%s, %s}, data: {%s}}", m.metadata(namespace, name), labels, data))
}

func (m *waypointMesh) addProxyConfigs(namespace, origin, selectedOrigin string) {
	const byName = "selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: %s}}, "
	for i := range m.random.IntN(3) {
		spec := m.pick(
			"environmentVariables: "+m.variables(origin),
			"environmentVariables: "+m.variables(origin),
			fmt.Sprintf(byName, "waypoint")+"environmentVariables: "+m.variables(selectedOrigin),
			m.pick(fmt.Sprintf(byName, "other"), "selector: {}, ", "selector: {matchLabels: {gateway.istio.io/managed: istio.io-mesh-controller}}, ")+
				"environmentVariables: "+m.variables("unselected"))
		m.proxyConfigs = append(m.proxyConfigs, fmt.Sprintf("{apiVersion: networking.istio.io/v1beta1, kind: ProxyConfig, metadata: {%s}, spec: {%s}}",
			m.metadata(namespace, fmt.Sprint("config-", i)), spec))
	}
}

func (m *waypointMesh) yaml() string {
	meshConfig := fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: %s}, data: {mesh: %q}}", istiodNamespace, m.meshConfig)
	return strings.Join(slices.Concat([]string{meshConfig}, m.gateways, m.configMaps, m.proxyConfigs), "\n---\n") + "\n"
}

func decode[T any](t *testing.T, text string) *T {
	t.Helper()
	v := new(T)
	testutil.NoError(t, yaml.Unmarshal([]byte(text), v))
	return v
}

// render runs istiod's controller, and returns the Deployment for each namespace.
func (m *waypointMesh) render(t *testing.T) map[string]*appsv1.Deployment {
	var objects []runtime.Object
	for _, name := range m.namespaces {
		objects = append(objects, decode[corev1.Namespace](t, "metadata: {name: "+name+"}"))
	}
	for _, text := range m.configMaps {
		objects = append(objects, decode[corev1.ConfigMap](t, text))
	}
	client := kube.NewFakeClient(objects...)
	for _, text := range m.gateways {
		_, err := kclient.NewWriteClient[*gatewayv1.Gateway](client).Create(decode[gatewayv1.Gateway](t, text))
		testutil.NoError(t, err)
	}

	var mu sync.Mutex
	deployments := map[string]*appsv1.Deployment{}
	record := func(action clienttesting.Action) (bool, runtime.Object, error) {
		if action.GetResource().Resource != "deployments" {
			return true, &unstructured.Unstructured{}, nil
		}
		d := &appsv1.Deployment{}
		err := json.Unmarshal(action.(clienttesting.PatchAction).GetPatch(), d)
		mu.Lock()
		defer mu.Unlock()
		deployments[action.GetNamespace()] = d
		return true, &unstructured.Unstructured{}, err
	}
	client.Dynamic().(*dynamicfake.FakeDynamicClient).PrependReactor("patch", "*", record)

	meshConfig := testutil.Must(mesh.ApplyMeshConfigDefaults(m.meshConfig))
	tags := revisions.NewTagWatcher(client, "", istiodNamespace)
	controller := gatewaycommon.NewDeploymentController(client, "Kubernetes", m.environment(t, meshConfig),
		injectionConfig(t, meshConfig), func(func()) {}, tags, "", istiodNamespace)
	stop := istiotest.NewStop(t)
	go tags.Run(stop)
	client.RunAndWait(stop)
	go controller.Run(stop)

	var rendered map[string]*appsv1.Deployment
	testutil.WaitFor(t, "a Deployment for each Gateway", func() bool {
		mu.Lock()
		defer mu.Unlock()
		rendered = maps.Clone(deployments)
		return len(rendered) == len(m.gateways)
	})
	return rendered
}

func (m *waypointMesh) environment(t *testing.T, meshConfig *meshv1alpha1.MeshConfig) *model.Environment {
	store := memory.NewController(collections.Pilot, true)
	configs, _, err := crd.ParseInputs(strings.Join(m.proxyConfigs, "\n---\n"))
	testutil.NoError(t, err)
	for _, c := range configs {
		_, err := store.Create(c)
		testutil.NoError(t, err)
	}
	env := model.NewEnvironment()
	env.Watcher = meshwatcher.NewTestWatcher(meshConfig)
	env.PushContext().ProxyConfigs = model.GetProxyConfigs(store, meshConfig)
	env.PushContext().InitDone.Store(true)
	return env
}

func injectionConfig(t *testing.T, meshConfig *meshv1alpha1.MeshConfig) func() inject.WebhookConfig {
	template, err := fs.ReadFile(istiomanifests.FS, "charts/istio-control/istio-discovery/files/waypoint.yaml")
	testutil.NoError(t, err)
	config := inject.WebhookConfig{
		Templates:  testutil.Must(inject.ParseTemplates(map[string]string{"waypoint": string(template)})),
		Values:     testutil.Must(inject.NewValuesConfig("global: {hub: registry.example/istio, tag: test, proxy: {image: proxyv2}}")),
		MeshConfig: meshConfig,
	}
	return func() inject.WebhookConfig { return config }
}

// readAsProxy returns the settings with which gowaypoint would start in pod.
func readAsProxy(t *testing.T, pod *corev1.PodTemplateSpec) *bootstrap.Bootstrap {
	t.Helper()
	env := []string{"POD_NAME=waypoint-1", "POD_NAMESPACE=shop", "SERVICE_ACCOUNT=waypoint", "INSTANCE_IP=10.0.0.1"}
	for _, variable := range pod.Spec.Containers[0].Env {
		if variable.Name == "PROXY_CONFIG" || strings.HasPrefix(variable.Name, "GOWAYPOINT_") {
			env = append(env, variable.Name+"="+variable.Value)
		}
	}
	root := t.TempDir()
	for file, entries := range map[string]map[string]string{"annotations": pod.Annotations, "labels": pod.Labels} {
		var text strings.Builder
		for name, value := range entries {
			fmt.Fprintf(&text, "%s=%q\n", name, value)
		}
		testutil.WriteFile(t, filepath.Join(root, "etc/istio/pod", file), text.String())
	}
	args := []string{"proxy", "waypoint", "--domain", "shop.svc.cluster.local"}
	b, err := bootstrap.Load(bootstrap.Options{Args: args, Env: env, RootDir: root})
	testutil.NoError(t, err)
	return b
}
