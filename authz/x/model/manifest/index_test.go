package manifest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestWorkloadsWithLabelsUsesIndex verifies that workloads are matched on all
// labels of a selector and returned in input order, without scanning the rest
// of the namespace.
func TestWorkloadsWithLabelsUsesIndex(t *testing.T) {
	var text strings.Builder
	for i := range 500 {
		fmt.Fprintf(&text,
			"---\napiVersion: v1\nkind: Pod\nmetadata: {name: p%d, labels: {team: a, app: a%d, version: v%d}}\n",
			i, i/2, i%2)
	}
	set, err := Read([]SourceFile{{Name: "pods.yaml", Data: []byte(text.String())}}, Options{})
	testutil.NoError(t, err)
	for want, selector := range map[string]labels{
		"p6 p7 ": {"team": "a", "app": "a3"}, "p7 ": {"app": "a3", "version": "v1"}, "": {"team": "a", "app": "none"},
	} {
		got := ""
		for _, w := range set.WorkloadsWithLabels("default", selector) {
			got += w.Name + " "
		}
		looked := len(candidateIndexesForLabels(set.lazyLookupTables().workloadsByLabel, "default", selector))
		if got != want || looked > 2 {
			t.Errorf("%v: %q after a look at %d, want %q", selector, got, looked, want)
		}
	}
}

// TestWaypointsForUsesIndex verifies that shared and local waypoints are returned in
// input order, without scanning the local waypoints of other namespaces.
func TestWaypointsForUsesIndex(t *testing.T) {
	var text strings.Builder
	add := func(namespace, name, allowed string) {
		fmt.Fprintf(&text, `---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: %s, namespace: %s}
spec:
  gatewayClassName: istio-waypoint
  listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {%s}}}]
`, name, namespace, allowed)
	}
	add("infra", "all", "from: All")
	for i := range 100 {
		add(fmt.Sprint("team-", i), "default", "")
		add(fmt.Sprint("team-", i), "same", "from: Same")
	}
	add("infra", "selector", "from: Selector, selector: {matchLabels: {tier: web}}")
	text.WriteString("---\napiVersion: v1\nkind: Namespace\nmetadata: {name: team-1, labels: {tier: web}}\n")
	text.WriteString("---\napiVersion: v1\nkind: Namespace\nmetadata: {name: team-2}\n")
	set, err := Read([]SourceFile{{Name: "gateways.yaml", Data: []byte(text.String())}}, Options{})
	testutil.NoError(t, err)

	for namespace, want := range map[string]string{
		"team-1": "infra/all team-1/default team-1/same infra/selector",
		"team-2": "infra/all team-2/default team-2/same",
		"other":  "infra/all infra/selector", // its labels are unknown
	} {
		var names []string
		for _, w := range set.WaypointsFor(namespace, "service") {
			names = append(names, w.Namespace+"/"+w.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("WaypointsFor(%q) = %q, want %q", namespace, got, want)
		}
		if n := len(set.lazyLookupTables().getCachedWaypoints().candidates(namespace)); n > 4 {
			t.Errorf("%s has %d candidates, want at most 4", namespace, n)
		}
	}
}
