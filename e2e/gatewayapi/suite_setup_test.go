//go:build lab

package gatewayapi

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/gateway-api/conformance/utils/suite"
	"sigs.k8s.io/gateway-api/pkg/features"

	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/images"
	"github.com/gowaypoint/gowaypoint/e2e/lab"
)

// supportedFeatures returns the Gateway API conformance features to test. These
// are the features that Istio claims to support in ambient mode, without
// gateway support. That leaves all features except SupportGateway and consumer
// routes.
func supportedFeatures() []features.FeatureName {
	return features.SetsToNamesSet(features.AllFeatures).Delete(features.SupportGateway,
		features.SupportMeshConsumerRoute).UnsortedList()
}

// upgradeCRDs applies the suite's version of the Gateway API. The lab installs
// the minor version that istiod was written for, which can be older.
func upgradeCRDs(ctx context.Context, t *testing.T, l *lab.Lab) {
	dir, err := images.PathInModule(ctx, "sigs.k8s.io/gateway-api", "config/crd/experimental")
	if err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(dir, "gateway.*.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Apply(ctx, string(text)); err != nil {
			t.Fatalf("%s: %v", file, err)
		}
	}
}

// installWaypoint creates a waypoint in the namespace of the Gateway API
// conformance suite, with the commands that a user would run. It waits until
// the waypoint is in use. The argument image is the proxy's container image,
// which is set through an annotation.
func installWaypoint(ctx context.Context, t *testing.T, l *lab.Lab, image string) {
	for _, line := range []string{
		"istioctl waypoint apply --namespace %[1]s --name %[2]s --for all",
		"kubectl annotate --namespace %[1]s gateway %[2]s sidecar.istio.io/proxyImage=%[3]s",
		"kubectl label namespace %[1]s istio.io/use-waypoint=%[2]s",
		"kubectl wait --namespace %[1]s gateway/%[2]s --for=condition=Programmed --timeout=90s",
		"kubectl rollout status --namespace %[1]s deployment/%[2]s --timeout=90s",
		"kubectl wait --namespace %[1]s service/echo --for=condition=istio.io/WaypointBound --timeout=30s",
	} {
		line = fmt.Sprintf(line, suite.MeshNamespace, waypointName, image)
		out, err := l.RunShellCommand(ctx, line)
		t.Logf("%s\n%s", line, out)
		if err != nil {
			logDiagnostics(ctx, t, l)
			t.Fatal(err)
		}
	}
}

// checkTrafficUsedWaypoint verifies that the echo pods received traffic only
// from the waypoint. Most tests would also pass without a waypoint.
func checkTrafficUsedWaypoint(ctx context.Context, t *testing.T, l *lab.Lab) {
	pods, err := l.WaitForReadyPods(ctx, suite.MeshNamespace, "app=echo", 2, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, pod := range pods {
		peers, err := l.PeerIdentities(pod.Status.PodIP)
		if err != nil {
			t.Error(err)
		}
		all = append(all, peers...)
	}
	want := lab.FormatSPIFFEID(suite.MeshNamespace, waypointName)
	if !slices.Equal(slices.Compact(all), []string{want}) {
		t.Errorf("the pods saw %q as their peers, want the waypoint alone", all)
	}
}

// logDiagnostics logs the output of istiod and of the pods in the suite's
// namespace, including the waypoint.
func logDiagnostics(ctx context.Context, t *testing.T, l *lab.Lab) {
	t.Logf("istiod:\n%s", l.IstiodLog())
	pods, err := l.KubeClient.CoreV1().Pods(suite.MeshNamespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		t.Error(err)
		return
	}
	for _, pod := range pods.Items {
		if pod.Labels["app"] == "echo" { // the suite hides its client's output
			out, err := l.Exec(ctx, pod.Namespace, pod.Name, "client", "http://echo/")
			t.Logf("client http://echo/ in pod %s: %v\n%s", pod.Name, err, out)
		}
		log, err := l.PodLog(pod.Namespace, pod.Name)
		if len(log) > 20000 {
			log = "…" + log[len(log)-20000:]
		}
		t.Logf("pod %s, %s %s, %v:\n%s", pod.Name, pod.Status.Phase, pod.Status.Message, err, log)
	}
}
