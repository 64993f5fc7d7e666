package rollout

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

const healthyShopNamespaceJSON = `
{"kind":"Namespace","metadata":{"name":"shop","labels":{"istio.io/dataplane-mode":"ambient","istio.io/use-waypoint":"waypoint"}}}
{"kind":"Gateway","metadata":{"name":"waypoint","namespace":"shop","labels":{}},"spec":{"gatewayClassName":"istio-waypoint"}}
{"kind":"Service","metadata":{"name":"waypoint","namespace":"shop","labels":{"gateway.istio.io/managed":"istio.io-mesh-controller"}}}
{"kind":"Service","metadata":{"name":"alias","namespace":"shop"},"spec":{"type":"ExternalName"}}
{"kind":"Service","metadata":{"name":"cart","namespace":"shop"},"spec":{"selector":{"app":"cart"}},"status":{"conditions":[{"type":"istio.io/WaypointBound","status":"True","message":"Successfully attached to waypoint shop/waypoint"}]}}
{"kind":"Pod","metadata":{"name":"cart-0","namespace":"shop","labels":{"app":"cart"},"annotations":{"ambient.istio.io/redirection":"enabled"}},"status":{"phase":"Running"}}
`

// formatFailuresAndWarnings returns the checks of r that did not pass, as
// space-separated name=result pairs.
func formatFailuresAndWarnings(t *testing.T, r *StatusReport) string {
	t.Helper()
	var words []string
	for _, c := range checksExceptBypass(r) {
		if c.Result != Passed {
			words = append(words, fmt.Sprint(c.Name, "=", c.Result))
			if c.Hint == "" {
				t.Errorf("check %q has no hint", c.Message)
			}
		}
	}
	return strings.Join(words, " ")
}

func TestStatusDetectsTrafficBypassingWaypoint(t *testing.T) {
	for _, c := range []struct{ name, from, to, want string }{
		{"healthy", "", "", ""},
		{"namespace left the mesh", `"istio.io/dataplane-mode":"ambient",`, "", "enrollment=failed"},
		{
			"pod opted out", `"labels":{"app":"cart"`, `"labels":{"istio.io/dataplane-mode":"none","app":"cart"`,
			"enrollment=failed",
		},
		{"istio-cni is missing", `"enabled"`, `""`, "enrollment=failed"},
		{"not labeled", `,"istio.io/use-waypoint":"waypoint"`, "", "binding=failed"},
		{"binding rejected", `"status":"True"`, `"status":"False"`, "binding=failed"},
		{"bound elsewhere", "shop/waypoint", "shop/waypoint-2", "binding=failed"},
		{"waypoint for pods", `"labels":{}`, `"labels":{"istio.io/waypoint-for":"workload"}`, "binding=warning"},
		{
			"client outside the mesh", "\n",
			`{"kind":"Pod","metadata":{"name":"client"},"status":{"phase":"Running"}}` + "\n",
			"enrollment=warning",
		},
	} {
		r := &StatusReport{Namespace: "shop", Gateway: "waypoint", OK: true}
		r.checkTrafficUsesWaypoint(parseState(t, strings.Replace(healthyShopNamespaceJSON, c.from, c.to, 1)))
		if got := formatFailuresAndWarnings(t, r); got != c.want || r.OK == strings.Contains(c.want, "failed") {
			t.Errorf("%s: got %q and OK %v, want %q\n%+v", c.name, got, r.OK, c.want, r.Checks)
		}
	}
}

func TestStatusDetectsWrongImage(t *testing.T) {
	outputs := golden.NewCases(t, "")
	for _, c := range []struct {
		name, annotation string
		workload         *waypointWorkload
		want             string
	}{
		{"healthy", "a/new", newTestWorkload(t, "a/new", "a/new", readyStatus), ""},
		{"ignored annotation", "new", newTestWorkload(t, "a/old", "a/old", readyStatus), "image=failed"},
		{
			"failed upgrade", "a/new",
			newTestWorkload(t, "a/new", "a/old", readyStatus, "a/new", imagePullBackOffStatus),
			"pod=failed image=failed",
		},
		{"image in spec.infrastructure", "infrastructure a/new", newTestWorkload(t, "a/old", "a/old", readyStatus), "image=failed"},
		{"the same, but it runs", "infrastructure a/new", newTestWorkload(t, "a/new", "a/new", readyStatus), ""},
		{"no Deployment", "a/new", &waypointWorkload{}, "replicas=failed"},
	} {
		r, gateway := &StatusReport{}, &kubeObject{}
		gateway.Metadata.Annotations = map[string]string{proxyImageAnnotation: c.annotation}
		if image, ok := strings.CutPrefix(c.annotation, "infrastructure "); ok {
			gateway.Metadata.Annotations = nil
			gateway.Spec.Infrastructure = jsonObject{"annotations": jsonObject{proxyImageAnnotation: image}}
		}
		r.checkWaypointPods(gateway, c.workload)
		outputs.Add(c.name, formatReport(r))
		if got := formatFailuresAndWarnings(t, r); got != c.want {
			t.Errorf("%s: failures and warnings = %q, want %q", c.name, got, c.want)
		}
	}
}

// TestStatusFailsIfAnyReplicaIsUnhealthy verifies that one unhealthy replica
// fails the status even if another replica is healthy.
func TestStatusFailsIfAnyReplicaIsUnhealthy(t *testing.T) {
	certs := func(validFor time.Duration) string {
		return fmt.Sprintf(`{"certificates":[{"cert_chain":[{"expiration_time":%q}]}]}`,
			time.Now().Add(validFor).Format(time.RFC3339))
	}
	healthy := map[string]string{
		"server_info": `{"version":"0/0.1.0/Clean/RELEASE/go1.27"}`, "top": `{"control":{"connected":true}}`,
		"certs": certs(time.Hour), "stats/prometheus": `istio_requests_total{a="b"} 3`,
	}
	for _, c := range []struct{ path, body, want string }{
		{"", "", ""},
		{"top", `{"control":{"connected":false}}`, "istiod=failed"},
		{"top", `{"control":{"connected":true},"problems":[{"kind":"config_behind"}]}`, "configuration=failed"},
		{"top", `{"control":{"connected":true},"problems":[{"kind":"config_not_exactly"}]}`, "configuration=warning"},
		{"top", "not JSON", "proxy=failed"},
		{"certs", certs(-time.Hour), "certificate=failed"},
		{"certs", "{}", "certificate=failed"},
		{"server_info", `{"version":"abc/1.36.0/Clean/RELEASE/BoringSSL"}`, "proxy=warning"},
	} {
		proxies := []*proxyStatus{{pod: "a", ready: true}, {pod: "b", ready: true}}
		for i, p := range proxies {
			p.err = p.readAdminEndpoints(func(path string) ([]byte, error) {
				if path, _, _ = strings.Cut(path, "?"); i == 1 && path == c.path {
					return []byte(c.body), nil
				}
				return []byte(healthy[path]), nil
			})
		}
		r := &StatusReport{}
		r.checkProxies(proxies)
		if got := formatFailuresAndWarnings(t, r); got != c.want {
			t.Errorf("/%s is %s: got %q, want %q", c.path, c.body, got, c.want)
		}
	}
}

func TestStatusListsOtherWaypoints(t *testing.T) {
	for percent, want := range map[int]int{0: 0, 10: 1, 100: 1} {
		sn := shopNamespaceState(t, "waypoint", "")
		o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: percent}
		steps, _, err := Apply(sn, o)
		if err != nil {
			t.Fatal(err)
		}
		r := &StatusReport{Namespace: "shop", Gateway: "waypoint"}
		r.listOtherWaypoints(stateAfterSteps(t, sn, steps))
		if r.NotChecked != want {
			t.Errorf("with %d%% at another waypoint, the checks are %+v, want %d not checked", percent, r.Checks, want)
		}
	}
}

// TestHintsSelectCluster verifies that a pasted hint does not act on the current
// context if the command had another.
func TestHintsSelectCluster(t *testing.T) {
	k := kubectl.Command{"kubectl", "--context", "prod"}
	r := &StatusReport{Namespace: "shop", Gateway: "waypoint", kubectl: k}
	const running = `{"containerStatuses":[{"state":{"running":{}}}]}`
	r.checkWaypointPods(&annotatedWaypoint(t, requestsOurs, "").gateways[0],
		newTestWorkload(t, "a/ours", "a/ours", crashingStatus, "a/ours", creatingStatus, "a/ours", running))
	r.checkTrafficUsesWaypoint(parseState(t, strings.Replace(healthyShopNamespaceJSON, "ambient", "none", 1)))
	r.checkProxies([]*proxyStatus{{pod: "q", ready: true, err: errors.New("down")}})
	hints := fmt.Sprint(r.Checks)
	for _, args := range []string{
		"describe deployment", "logs -n shop p --previous", "describe pod -n shop p", "logs -n shop p ", "rollout status",
		"label namespace shop", "logs -n shop q",
	} {
		if want := "kubectl --context prod " + args; !strings.Contains(hints, want) {
			t.Errorf("no hint contains %q:\n%s", want, hints)
		}
	}
}

func TestStatusKnowsWhenPodsAreReplaced(t *testing.T) {
	draining := newTestWorkload(t, "a/new", "a/new", readyStatus)
	draining.pods = append(draining.pods, terminatingPod(t))
	for name, w := range map[string]*waypointWorkload{
		"steady":   newTestWorkload(t, "a/new", "a/new", readyStatus),
		"starting": newTestWorkload(t, "a/new", "a/old", readyStatus, "a/new", creatingStatus),
		"draining": draining,
	} {
		r := &StatusReport{OK: true}
		r.checkWaypointPods(nil, w)
		if want := name != "steady"; r.RolloutInProgress != want {
			t.Errorf("%s: RolloutInProgress = %v, want %v", name, r.RolloutInProgress, want)
		}
		if !r.OK {
			t.Errorf("%s: a check failed: %v", name, r.Checks)
		}
	}
}

func TestChooseWaypoint(t *testing.T) {
	shared := withLabels(cartService, "istio.io/use-waypoint: shared, istio.io/use-waypoint-namespace: infra")
	type list = []edit
	noGateways := list{withSpec(firstGateway, "gatewayClassName: istio"), withSpec(secondGateway, "gatewayClassName: istio")}
	for _, c := range []struct {
		name  string
		edits list
		want  string
	}{
		{"", list{shared}, "shop/waypoint"},
		{"shared", list{shared}, "infra/shared"},
		{"typo", list{shared}, "shop/typo"},
		{"", append(noGateways, shared), "infra/shared"},
		{"", noGateways, "shop/waypoint"},
		{"", list{withSpec(firstGateway, "gatewayClassName: istio")}, "shop/second"},
	} {
		if got := twoWaypoints(t, nil, c.edits...).chooseWaypoint(c.name); got.String() != c.want {
			t.Errorf("chooseWaypoint(%q) with %q = %v, want %s", c.name, c.edits, got, c.want)
		}
	}
	sn := parseState(t, strings.Replace(waypointPodJSON, `name":"waypoint"`, `name":"edge"`, 1))
	sn.unread = map[string]error{gatewayKind: errors.New("forbidden")}
	if got := sn.chooseWaypoint(""); got.name != "edge" {
		t.Errorf("without the Gateways, chooseWaypoint = %v, want the pod's waypoint edge", got)
	}
}
