//go:build multicluster

package multicluster

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/e2e/chart"
	"github.com/gowaypoint/gowaypoint/e2e/lab"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// testChart installs the Helm chart in both clusters, while the pods of cart are
// only in West. It does not restore the waypoints that istiod manages.
func (m *mesh) testChart(t *testing.T) {
	cartIn(m.East).remove(t)
	t.Run("unrelated Service", func(t *testing.T) {
		// Retries would hide a single waypoint that istiod takes for a gateway.
		for _, c := range m.Clusters() {
			run(t, c, "kubectl create namespace team")
			installChart(t, c, "team", "first", "second", "third")
		}
		waypointIn(m.East).restart(t) // it then has istiod's latest list of gateways
		m.expectEveryCallFromWest(t, "east")
	})
	t.Run("global Service", func(t *testing.T) {
		for _, c := range m.Clusters() {
			run(t, c, "kubectl delete gateway.gateway.networking.k8s.io waypoint -n shop")
			expectOutput(t, c, "kubectl get deployment,service,serviceaccount,pod -n shop -l "+waypointSelector+" 2>&1", "No resources found")
			installChart(t, c, "shop", "waypoint")
		}
		m.expectEveryCallFromWest(t, "east")
		expectOutput(t, m.East, "waypoint status -n shop waypoint", "is healthy")

		for _, c := range m.Clusters() {
			run(t, c, "kubectl label service waypoint -n shop istio.io/global=true") // as the chart's README says
		}
		waypointIn(m.East).remove(t)
		m.expectEveryCallFromWest(t, "west")
	})
}

// installChart installs the named waypoints with the values that the chart's README
// requires for c, and waits until they are ready.
func installChart(t *testing.T, c *lab.Cluster, namespace string, waypoints ...string) {
	t.Helper()
	repository, tag, _ := strings.Cut(lab.WaypointImage, ":")
	values := fmt.Sprintf("istio: {network: %s, clusterName: %[1]s}\ndefaults: {image: {repository: %s, tag: %s}}\nwaypoints:\n",
		c.Name, repository, tag)
	for _, name := range waypoints {
		values += "- name: " + name + "\n"
	}
	rendered, err := chart.Render(t.Context(), charts.WaypointChartFS(), "waypoint", namespace, values)
	testutil.NoError(t, err)
	// Helm creates the Gateways last, so istiod can resolve their addresses at once.
	var gateways []string
	for _, manifest := range rendered.Manifests {
		if strings.Contains(manifest, "\nkind: Gateway\n") {
			gateways = append(gateways, manifest)
		} else {
			testutil.NoError(t, c.Apply(t.Context(), manifest))
		}
	}
	testutil.NoError(t, c.Apply(t.Context(), strings.Join(gateways, "\n---\n")))
	for _, name := range waypoints {
		run(t, c, "kubectl wait --for=condition=Programmed gateway.gateway.networking.k8s.io/"+name+" -n "+namespace)
		readyPod(t, c, namespace, "gateway.networking.k8s.io/gateway-name="+name)
	}
}

// expectEveryCallFromWest waits until requests pass the waypoint of the cluster hop.
// From then on, West must serve every request and connection that the policy allows.
func (m *mesh) expectEveryCallFromWest(t *testing.T, hop string) {
	t.Helper()
	const calls = 100
	get, served := m.get(80).showingHop(), "200 west X-Hop="+hop
	m.front.expect(t, get, served)
	m.front.expect(t, get.withMethod(http.MethodPost), "403")
	m.other.expect(t, get, "403")
	for want, r := range map[string]request{served: get, "west": m.get(90)} {
		got := map[string]int{}
		for range calls {
			got[m.front.once(r)]++
		}
		t.Logf("%s: %v", r.url, got)
		if got[want] != calls {
			t.Errorf("%s: got %v, want %q %d times", r.url, got, want, calls)
		}
	}
}
