package rollout

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// stateWithVersionedFilter returns a namespace whose waypoint has an EnvoyFilter
// with the given proxyVersion. An empty version of istiod is unknown.
func stateWithVersionedFilter(t *testing.T, version, expression string) *Snapshot {
	sn := shopNamespaceState(t, "waypoint")
	sn.istio = installation.Istio{Version: version, RootNamespace: "shop"}
	if version == "" {
		sn.istio.VersionErr = errors.New("forbidden")
	}
	k := kubectltest.Fake(t, map[string]string{"-n shop": `{"items":[{"metadata":{"name":"auth","namespace":"shop"},
"spec":{"targetRefs":[{"kind":"Gateway","name":"waypoint"}],
"configPatches":[{"match":{"proxy":{"proxyVersion":"` + expression + `"}}}]}}]}`})
	sn.readEnvoyFilters = func() (envoyfilter.Set, error) { return envoyfilter.Read(t.Context(), k, &sn.istio, "shop") }
	return sn
}

func TestStatusDetectsSkippedEnvoyFilter(t *testing.T) {
	outputs := golden.NewCases(t, "")
	for _, c := range []struct{ istiod, expression, reported, want string }{
		{"1.27.9", "^1.27", "1.32.0", "policy=failed"},
		{"", "^1.27", "1.32.0", "policy=failed"},
		{"1.27.9", "^1.27", "1.27.9", ""},
		{"", "^1.27", "1.27.9", ""},
		{"1.27.9", "^1", "1.32.0", ""},
		{"1.27.9", "^1.26", "1.32.0", ""},
		{"1.28.0", "^1.27", "1.27.9", "policy=warning"},
	} {
		r := &StatusReport{Namespace: "shop", Gateway: "waypoint"}
		replica := &proxyStatus{topSnapshot: &admin.TopResponse{}, istioVersion: c.reported}
		r.checkEnvoyFilterVersions(stateWithVersionedFilter(t, c.istiod, c.expression),
			[]*proxyStatus{replica, replica}, func(string) string { return "pin" })
		outputs.Add(fmt.Sprintf("istiod %q, proxyVersion %s, reports %s", c.istiod, c.expression, c.reported), formatReport(r))
		if got := formatFailuresAndWarnings(t, r); got != c.want {
			t.Errorf("%+v: failures and warnings = %q, want %q", c, got, c.want)
		}
	}
}

func TestApplyDependsOnRelease(t *testing.T) {
	outputs := golden.NewCases(t, "")
	for _, c := range []struct {
		istiod, expression string
		percent            int
		want               string // in the manifest, a note or the error
	}{
		{"1.27.9", "^1.27", 100, `"ISTIO_META_ISTIO_VERSION":"1.27.9"`},
		{"", "^1.27", 100, "would not get the same patches"},
		{"1.27.9", "^1", 100, "annotations:\n    gowaypoint.io/service-accounts: cart\n    sidecar.istio.io/proxyImage: a/b\n"},
		{"1.30.4", "^1", 50, "requires Istio 1.31 or later"},
		{"1.31.0", "^1", 50, "kind: Gateway"},
		{"", "^1", 50, "not checked: a canary gets no traffic"},
	} {
		steps, notes, err := Apply(stateWithVersionedFilter(t, c.istiod, c.expression), DedicatedWaypointOptions{
			ServiceAccount: "cart",
			TrafficType:    "service",
			TrafficPercent: c.percent,
			Image:          "a/b",
		})
		outputs.Add(fmt.Sprintf("istiod %q, proxyVersion %s, %d%%", c.istiod, c.expression, c.percent), formatList("note", notes)+fmt.Sprintln("error:", err))
		got := fmt.Sprintln(notes, err)
		for _, s := range steps {
			got += s.StdinManifest
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%+v: Apply() = %s, want it to contain %q", c, got, c.want)
		}
	}
}

func TestStatusDetectsIgnoredCanary(t *testing.T) {
	objects := strings.NewReplacer(`"istio.io/use-waypoint":"waypoint"`, `"istio.io/use-waypoint":"old"`,
		`"name":"cart",`, `"name":"cart","labels":{"istio.io/use-waypoint-canary":"waypoint"},`,
	).Replace(healthyShopNamespaceJSON) +
		`{"kind":"Gateway","metadata":{"name":"old"},"spec":{"gatewayClassName":"istio-waypoint"}}`
	for version, want := range map[string]string{"1.27.9": "binding=failed", "1.31.0": ""} {
		sn, r := parseState(t, objects), &StatusReport{Namespace: "shop", Gateway: "waypoint"}
		sn.istio.Version = version
		r.checkTrafficUsesWaypoint(sn)
		if got := formatFailuresAndWarnings(t, r); got != want {
			t.Errorf("Istio %s: got %q, want %q", version, got, want)
		}
	}
}

func TestStatusWarnsAboutShortGracePeriod(t *testing.T) {
	for seconds, want := range map[int]string{2: "pod=warning", 5: ""} {
		r := &StatusReport{}
		r.checkGracePeriod([]*proxyStatus{
			{topSnapshot: &admin.TopResponse{}, drain: 5 * time.Second, gracePeriod: &seconds},
		})
		if got := formatFailuresAndWarnings(t, r); got != want {
			t.Errorf("grace period of %d s: got %q, want %q", seconds, got, want)
		}
	}
}

func TestDeleteFindsPoliciesInRootNamespace(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint", `{"kind":"AuthorizationPolicy","apiVersion":"security.istio.io/v1",`+
		`"metadata":{"name":"mesh-wide","namespace":"policies"},"spec":{"targetRefs":[{"group":"gateway.networking.k8s.io",`+
		`"kind":"GatewayClass","name":"istio-waypoint"}],"rules":[{"to":[{"operation":{"methods":["GET"]}}]}]}}`)
	sn.istio.RootNamespace = "policies"
	steps, _, err := DeleteSteps(sn, "waypoint")
	if err != nil {
		t.Fatal(err)
	}
	lost := sn.Effects(nil, "cart-waypoint", steps).Unsafe
	if err != nil || !strings.Contains(fmt.Sprint(lost), "policies/mesh-wide") {
		t.Errorf("deleting the waypoint stops enforcing %v (error %v), want policies/mesh-wide among them", lost, err)
	}
}
