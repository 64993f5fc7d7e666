package chart

import (
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	meshv1 "istio.io/api/mesh/v1alpha1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// bootstrapFromPod resolves the environment, arguments and downward API files
// of d's pod as the kubelet would. It returns the bootstrap configuration that
// the agent loads from them.
func bootstrapFromPod(t *testing.T, d *appsv1.Deployment) *bootstrap.Bootstrap {
	t.Helper()
	pod := d.Spec.Template
	c := pod.Spec.Containers[0]
	fields := map[string]string{
		"metadata.name": d.Name + "-5d9c-x7", "metadata.namespace": d.Namespace,
		"spec.serviceAccountName": pod.Spec.ServiceAccountName,
		"spec.nodeName":           "node-1", "status.podIP": "10.244.1.7", "status.hostIP": "172.18.0.2",
		"metadata.labels['zone']": "a",
	}
	resources := map[string]string{
		"limits.cpu":    fmt.Sprint(c.Resources.Limits.Cpu().Value()),
		"limits.memory": fmt.Sprint(c.Resources.Limits.Memory().Value()),
	}
	o := bootstrap.Options{
		RootDir:        t.TempDir(),
		Version:        "0.1.0",
		InterfaceAddrs: func() ([]net.Addr, error) { return nil, nil },
	}
	env := map[string]string{}
	for _, e := range c.Env {
		value := e.Value
		if from := e.ValueFrom; from != nil {
			var ok bool
			if from.FieldRef != nil {
				value, ok = fields[from.FieldRef.FieldPath]
			} else if from.ResourceFieldRef != nil {
				value, ok = resources[from.ResourceFieldRef.Resource]
			}
			if !ok {
				t.Fatalf("variable %s has the unsupported source %+v", e.Name, from)
			}
		}
		env[e.Name] = value
		o.Env = append(o.Env, e.Name+"="+value)
	}
	for _, arg := range c.Args {
		for k, v := range env {
			arg = strings.ReplaceAll(arg, "$("+k+")", v)
		}
		o.Args = append(o.Args, arg)
	}
	info := mountPath(t, pod.Spec, "istio-podinfo")
	for _, item := range findVolume(t, pod.Spec, "istio-podinfo").DownwardAPI.Items {
		var text strings.Builder
		source := map[string]map[string]string{
			"metadata.labels": pod.Labels, "metadata.annotations": pod.Annotations,
		}[item.FieldRef.FieldPath]
		for k, v := range source {
			fmt.Fprintf(&text, "%s=%q\n", k, v)
		}
		file := filepath.Join(o.RootDir, info, item.Path)
		testutil.WriteFile(t, file, text.String())
	}
	b, err := bootstrap.Load(o)
	if err != nil {
		t.Fatalf("bootstrap.Load() for the rendered pod failed: %v", err)
	}
	return b
}

func mountPath(t *testing.T, pod corev1.PodSpec, volume string) string {
	t.Helper()
	for _, m := range pod.Containers[0].VolumeMounts {
		if m.Name == volume {
			return m.MountPath
		}
	}
	t.Fatalf("volume %s is not mounted", volume)
	return ""
}

func findVolume(t *testing.T, pod corev1.PodSpec, name string) corev1.Volume {
	t.Helper()
	for _, v := range pod.Volumes {
		if v.Name == name {
			return v
		}
	}
	t.Fatalf("the pod has no volume %s", name)
	return corev1.Volume{}
}

// TestAgentAcceptsRenderedPod renders the Helm chart with each example values
// file. It verifies that the waypoint's startup code accepts the resulting
// pod's environment and arguments without warnings, and derives the identity
// that the chart specifies.
func TestAgentAcceptsRenderedPod(t *testing.T) {
	for name, values := range exampleValues(t) {
		t.Run(name, func(t *testing.T) {
			_, objects := mustRender(t, values)
			for _, d := range objects.Deployments {
				b := bootstrapFromPod(t, d)
				account := d.Spec.Template.Spec.ServiceAccountName
				want := fmt.Sprintf("waypoint~10.244.1.7~%s-5d9c-x7.%s~%s.svc.cluster.local", d.Name, d.Namespace,
					d.Namespace)
				if b.Node.GetId() != want {
					t.Errorf("node %s, want %s", b.Node.GetId(), want)
				}
				if b.Node.GetCluster() != account+"."+d.Namespace {
					t.Errorf("node cluster = %s, want %v.%v", b.Node.GetCluster(), account, d.Namespace)
				}
				if c := b.Identity.CSR; c.Namespace != d.Namespace || c.ServiceAccount != account {
					t.Errorf("CSR identity = %s/%s, want %v/%v", c.Namespace, c.ServiceAccount, d.Namespace, account)
				}
				for _, r := range b.UnsupportedSettings {
					if r.ShouldLogAsWarning {
						t.Errorf("unexpected bootstrap warning: %+v", r)
					}
				}
				token := mountPath(t, d.Spec.Template.Spec, "istio-token") + "/" +
					findVolume(t, d.Spec.Template.Spec, "istio-token").Projected.Sources[0].ServiceAccountToken.Path
				if strings.TrimPrefix(b.Discovery.TokenFile, b.RootDir) != token {
					t.Errorf("the agent reads the token from %s, want the pod's mount %s", b.Discovery.TokenFile, token)
				}
				grace := time.Duration(*d.Spec.Template.Spec.TerminationGracePeriodSeconds) * time.Second
				if b.Drain.Termination >= grace || b.Drain.Minimum >= grace {
					t.Errorf("the drain %+v does not end before the pod is killed after %s", b.Drain, grace)
				}
				checkProxyConfig(t, d)
			}
		})
	}
}

// checkProxyConfig fails the test if PROXY_CONFIG is missing or has an unknown
// field, which the agent would report.
func checkProxyConfig(t *testing.T, d *appsv1.Deployment) {
	t.Helper()
	for _, e := range d.Spec.Template.Spec.Containers[0].Env {
		if e.Name == "PROXY_CONFIG" {
			if err := protojson.Unmarshal([]byte(e.Value), &meshv1.ProxyConfig{}); err != nil {
				t.Errorf("PROXY_CONFIG: %v in %s", err, e.Value)
			}
			return
		}
	}
	t.Error("the container has no PROXY_CONFIG variable")
}

// TestHelmValuesAppearInAgentConfig verifies that the chart's mesh, drain and
// logging values appear in the agent's configuration.
func TestHelmValuesAppearInAgentConfig(t *testing.T) {
	_, objects := mustRender(t, `
istio: {revision: canary, namespace: mesh, trustDomain: example.org, meshID: m, clusterName: east, network: n1, caAddress: "ca.example:443"}
waypoints:
  - name: waypoint
    serviceAccount: proxy
    drain: {exitOnZeroActiveConnections: true, minimumDrainSeconds: 7, terminationDrainSeconds: 11, terminationGracePeriodSeconds: 60}
    connections: {maxAge: 10m, maxStreams: 100000}
    trustedGateways: [cluster.local/ns/ingress/sa/gateway, "example.org/ns/edge/*"]
    keepEscapedSlashes: [shop/gitlab, egress/registry.npmjs.org]
    resources: {limits: {cpu: 2500m}}
    logging: {json: true, component: "", agent: "all:debug"}
    podLabels: {team: mesh}
    podAnnotations: {note: 'a "quoted" one: {}'}
`)
	d := objects.Deployments["shop/waypoint"]
	b := bootstrapFromPod(t, d)
	meta := b.Node.GetMetadata().GetFields()
	for setting, pair := range map[string][2]string{
		"xDS":           {b.Discovery.Address, "istiod-canary.mesh.svc:15012"},
		"server name":   {b.Discovery.ServerName, "istiod-canary.mesh.svc"},
		"CA":            {b.Identity.CSR.Address, "ca.example:443"},
		"trust domain":  {b.Identity.CSR.TrustDomain, "example.org"},
		"account":       {b.Identity.CSR.ServiceAccount, "proxy"},
		"cluster":       {b.Discovery.ClusterID, "east"},
		"MESH_ID":       {meta["MESH_ID"].GetStringValue(), "m"},
		"NETWORK":       {meta["NETWORK"].GetStringValue(), "n1"},
		"WORKLOAD_NAME": {meta["WORKLOAD_NAME"].GetStringValue(), "waypoint"},
		"ENABLE_HBONE":  {meta["ENABLE_HBONE"].GetStringValue(), "true"},
		"label":         {b.Labels["team"], "mesh"},
		"annotation":    {b.Annotations["note"], `a "quoted" one: {}`},
		"revision":      {b.Annotations["istio.io/rev"], "canary"},
		"drain": {
			fmt.Sprintf("%t %s %s", b.Drain.ExitOnZero, b.Drain.Minimum, b.Drain.Termination), "true 7s 11s",
		},
		"connections": {fmt.Sprint(b.ConnectionLifetime), "{10m0s 20 100000}"},
		"slashes":     {fmt.Sprint(b.KeepEscapedSlashes), "[shop/gitlab egress/registry.npmjs.org]"},
		"gateways":    {fmt.Sprint(b.TrustedGateways), "[cluster.local/ns/ingress/sa/gateway example.org/ns/edge/*]"},
		"threads":     {fmt.Sprint(b.Concurrency), "3"}, // the CPU limit, rounded up
		"log": {
			fmt.Sprintf("%t %q %q", b.Flags.LogAsJSON, b.Flags.LogOutputLevel, b.Flags.ProxyComponentLogLevel),
			`true "all:debug" ""`,
		},
	} {
		if pair[0] != pair[1] {
			t.Errorf("%s: the agent has %q, want %q", setting, pair[0], pair[1])
		}
	}
	if g := objects.Gateways["shop/waypoint"]; g.Labels["istio.io/rev"] != "canary" {
		t.Errorf(`Gateway revision = %q, want "canary"`, g.Labels["istio.io/rev"])
	}
}

// TestRevisionTag verifies that a tag selects the Gateway's istiod, while the
// pods connect to the Service of the revision. A tag has no such Service.
func TestRevisionTag(t *testing.T) {
	_, objects := mustRender(t, "istio: {revision: 1-27-3, revisionTag: prod}")
	b := bootstrapFromPod(t, objects.Deployments["shop/waypoint"])
	if want := "istiod-1-27-3.istio-system.svc:15012"; b.Discovery.Address != want || b.Identity.CSR.Address != want {
		t.Errorf("the xDS and CA addresses are %s and %s, want %s", b.Discovery.Address, b.Identity.CSR.Address, want)
	}
	if got := objects.Gateways["shop/waypoint"].Labels["istio.io/rev"]; got != "prod" {
		t.Errorf("the Gateway's istio.io/rev label is %q, want prod", got)
	}
}
