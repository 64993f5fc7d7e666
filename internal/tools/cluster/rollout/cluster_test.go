package rollout

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// This file tests the commands from their first kubectl call to their verdict.

const (
	waypointPodJSON = `{"kind":"Pod","apiVersion":"v1","metadata":{"name":"w-0","namespace":"shop","labels":{"gateway.networking.k8s.io/gateway-name":"waypoint","gateway.istio.io/managed":"istio.io-mesh-controller"}},` +
		`"spec":{"serviceAccountName":"waypoint","containers":[{"name":"istio-proxy","image":"a/ours"}]},"status":` + readyStatus + `}`
	shopResourcesJSON = waypointPodJSON + `,
{"kind":"Gateway","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":"waypoint","namespace":"shop","annotations":{` + requestsOurs + `}},"spec":{"gatewayClassName":"istio-waypoint"},"status":{"conditions":[{"type":"Programmed","status":"True"}]}},
{"kind":"Pod","apiVersion":"v1","metadata":{"name":"cart-0","namespace":"shop","labels":{"app":"cart"},"annotations":{"ambient.istio.io/redirection":"enabled"}},"spec":{"nodeName":"n1","serviceAccountName":"cart","containers":[{"name":"a"}]},"status":{"phase":"Running"}}`
	cartServiceJSON = `{"kind":"Service","apiVersion":"v1","metadata":{"name":"cart","namespace":"shop"},"spec":{"selector":{"app":"cart"},"ports":[{"name":"http","port":80}]},"status":{"conditions":[{"type":"istio.io/WaypointBound","status":"True","message":"attached to waypoint shop/waypoint"}]}}`

	workloadCall  = "deployments,pods -n shop -l " + gatewayNameLabel + "=waypoint"
	ztunnelCall   = "in (ztunnel,istio-cni)"
	listenerCall  = "config_dump?resource=dynamic_listeners&mask=active_state"
	rejectionCall = "config_dump?resource=dynamic_listeners&mask=error_state.details"
	cartHost      = "cart.shop.svc.cluster.local"
)

// noRejection is Envoy's response to rejectionCall if it has accepted its listener.
const noRejection = `{"configs":[{"@type":"type.googleapis.com/envoy.admin.v3.ListenersConfigDump.DynamicListener"}]}`

// A fakeCluster is a healthy namespace shop, as kubectl shows it.
type fakeCluster struct {
	objects    []string          // additional ones
	edits      []string          // pairs of old and new text in any output
	cartLabels string            // of the Service; see withLabels
	forbidden  []string          // calls that are denied
	outputs    map[string]string // of further calls
	// top holds further members of the replica's /top. Each # in it is the number of
	// the call.
	top string
}

// kubectl returns the fake, and the file in which it lists its calls.
func (c *fakeCluster) kubectl(t *testing.T) (_ kubectl.Command, log string) {
	items := func(objects ...string) string { return `{"items":[` + strings.Join(objects, ",") + `]}` }
	cart := cartServiceJSON
	if c.cartLabels != "" {
		cart = applyEdits(t, cart, []edit{withLabels(cartService, c.cartLabels)})[0]
	}
	outputs := map[string]string{
		"namespace shop": `{"kind":"Namespace","apiVersion":"v1","metadata":{"name":"shop","labels":{"istio.io/dataplane-mode":"ambient","istio.io/use-waypoint":"waypoint"}}}`,
		strings.Join(namespaceKinds, ",") + " --show-managed-fields -n shop": items(append([]string{shopResourcesJSON, cart}, c.objects...)...),
		"pods --show-managed-fields -n shop":                                 items(waypointPodJSON),
		"pods -n shop":                                                       items(waypointPodJSON),
		"-n istio-system":                                                    `{"items":[],"data":{"mesh":""}}`,
		waypointNamespaceLabel + "=shop":                                     items(),
		canaryNamespaceLabel + "=shop":                                       items(),
		"envoyfilters.networking.istio.io -n shop":                           items(),
		workloadCall: items(waypointPodJSON, `{"kind":"Deployment","metadata":{"name":"waypoint"},"spec":{"replicas":1,"template":`+waypointPodJSON+
			`},"status":{"replicas":1,"updatedReplicas":1,"availableReplicas":1}}`),
		ztunnelCall:            items(`{"metadata":{"labels":{"app.kubernetes.io/name":"ztunnel"}},"spec":{"nodeName":"n1"},"status":{"conditions":[{"type":"Ready","status":"True"}]}}`),
		"server_info":          `{"version":"0/0.1.0/Clean/RELEASE/go1.27"}`,
		"certs":                `{"certificates":[{"cert_chain":[{"expiration_time":"2999-01-01T00:00:00Z"}]}]}`,
		listenerCall:           `{}`,
		rejectionCall:          noRejection,
		"clusters?format=json": `{"cluster_statuses":[{"name":"inbound-vip|80|http|` + cartHost + `"}]}`,
		"stats/prometheus?filter=istio_requests_total":               "",
		"stats/prometheus?filter=" + url.QueryEscape(trafficMetrics): `istio_requests_total{a="b"} 3`,
	}
	for call, output := range maps.Clone(outputs) {
		outputs[call] = strings.NewReplacer(c.edits...).Replace(output)
	}
	maps.Copy(outputs, c.outputs)
	for _, call := range c.forbidden {
		delete(outputs, call)
	}
	log = filepath.Join(t.TempDir(), "calls")
	top := strings.NewReplacer(c.edits...).Replace(`{"control":{"connected":true}` + c.top + `}`)
	script := fmt.Sprintf(`echo "$*" >>%[1]s
case "$*" in
*" top") echo '%[2]s' | sed "s/#/$(grep -c ' top$' %[1]s)/g" ;;
annotate*|label*|patch*|wait*) ;;
*) %[3]s ;;
esac`, log, top, kubectltest.CaseStatement(outputs))
	return kubectltest.Script(t, script), log
}

// traffic returns members of /top in which cart's counters grow with each call.
// Each count is "0", or "#0" for ten per call.
func traffic(requests, failed, cause string) string {
	return fmt.Sprintf(`,"routes":[{"service":%q,"requests":%s,"errors":%s}],"failures":[{"service":%[1]q,"cause":%[4]q,"count":%[3]s}]`,
		cartHost, requests, failed, cause)
}

func TestStatusOfCluster(t *testing.T) {
	t.Parallel()
	type list = []string
	const programmed = `"Programmed","status":"True"`
	problem := func(kind string) fakeCluster { return fakeCluster{top: `,"problems":[{"kind":"` + kind + `"}]`} }
	service := func(spec string) string { return objectJSON("v1", "Service", "more", spec) }
	loaded := `{"ns[shop]-policy[a]-rule[0]":{}}`
	dry := strings.Replace(gatewayPolicy("a", onlyGET, "waypoint"), `"shop"`, `"shop","annotations":{"istio.io/dry-run":"true"}`, 1)
	route := func(parent string) string {
		ref := `{"group":"","kind":"Service","name":"` + parent + `"}`
		return strings.TrimSuffix(objectJSON(gatewayAPI, "HTTPRoute", "r", `"parentRefs":[`+ref+`]`), "}") +
			`,"status":{"parents":[{"parentRef":` + ref + `,"conditions":[{"type":"Accepted","status":"True"}]}]}}`
	}
	insert := func(name string) string {
		return `{"applyTo":"HTTP_FILTER","patch":{"operation":"INSERT_FIRST","value":{"name":"` + name + `"}}}`
	}
	envoyFilter := func(patches string) fakeCluster {
		const target = `"targetRefs":[{"group":"gateway.networking.k8s.io","kind":"Gateway","name":"waypoint"}]`
		return fakeCluster{
			objects: list{objectJSON("networking.istio.io/v1alpha3", "EnvoyFilter", "f", target+`,"configPatches":[`+patches+`]`)},
			edits:   list{`{}`, `{"name":"present"}`, `go1.27"`, `go1.27","node":{"metadata":{"ISTIO_VERSION":"1.32.0"}}`},
		}
	}
	outputs := golden.NewCases(t, "healthy")
	for _, c := range []struct {
		name, gateway string
		fakeCluster
		want, text, failing string
	}{
		{name: "healthy", text: "ztunnel is ready"},
		{name: "unknown name", gateway: "typo", want: "gateway=failed", text: "existing waypoints: waypoint"},
		{name: "not a waypoint", gateway: "waypoint", fakeCluster: fakeCluster{edits: list{`"istio-waypoint"`, `"istio"`}}, want: "gateway=failed", text: "its class is istio"},
		{name: "not programmed", fakeCluster: fakeCluster{edits: list{programmed, `"Programmed","status":"False"`}}, want: "gateway=failed"},
		{name: "no condition", fakeCluster: fakeCluster{edits: list{programmed, `"Accepted"`}}, want: "gateway=failed", text: "not confirmed"},
		{name: "missing replica", fakeCluster: fakeCluster{edits: list{`"spec":{"replicas":1`, `"spec":{"replicas":2`}}, want: "replicas=failed image=warning"},
		{
			name:        "quota",
			want:        "replicas=failed",
			text:        "pods cannot be created",
			fakeCluster: fakeCluster{edits: list{`"availableReplicas":1`, `"availableReplicas":1,"conditions":[{"type":"ReplicaFailure","status":"True"}]`}},
		},
		{name: "unreadable Deployment", fakeCluster: fakeCluster{forbidden: list{workloadCall}}, want: "replicas=warning", text: "runs gowaypoint"},
		{name: "unreadable replica", fakeCluster: fakeCluster{forbidden: list{"server_info"}}, want: "proxy=failed"},
		{name: "unreadable namespace", fakeCluster: fakeCluster{forbidden: list{"namespace shop"}}, want: "binding=warning policy=warning"},
		{
			name:        "shadowed annotation",
			want:        "gateway=warning",
			text:        "proxy.istio.io/config has no effect",
			fakeCluster: fakeCluster{edits: list{requestsOurs, requestsOurs + `,"proxy.istio.io/config":"{}"`, `"istio-waypoint"`, `"istio-waypoint","infrastructure":{"annotations":{"a":"b"}}`}},
		},
		{name: "only the image beside other annotations", fakeCluster: fakeCluster{edits: list{`"istio-waypoint"`, `"istio-waypoint","infrastructure":{"annotations":{"a":"b"}}`}}},
		{name: "image with a digest from a webhook", fakeCluster: fakeCluster{edits: list{`"image":"a/ours"`, `"image":"mirror/a/ours@sha256:0"`}}},
		{name: "misspelled parent", fakeCluster: fakeCluster{objects: list{route("crat")}}, want: "route=warning", text: "parent Service shop/crat"},
		{name: "existing parent", fakeCluster: fakeCluster{objects: list{route("cart")}}},
		{name: "EnvoyFilter for another version", fakeCluster: envoyFilter(`{"match":{"proxy":{"proxyVersion":"^1.20"}}}`), want: "policy=warning", text: "no patch of"},
		{name: "EnvoyFilter for gateways", fakeCluster: envoyFilter(`{"match":{"context":"GATEWAY"}}`), want: "policy=warning", text: "context GATEWAY"},
		{name: "EnvoyFilter that matches no listener", fakeCluster: envoyFilter(insert("absent")), want: "policy=warning", text: "has no filter absent"},
		{name: "EnvoyFilter with one applied patch", fakeCluster: envoyFilter(insert("absent") + "," + insert("present"))},
		{name: "unreadable ztunnel", fakeCluster: fakeCluster{forbidden: list{ztunnelCall}}, want: "ztunnel=warning"},
		{name: "ztunnel on another node", fakeCluster: fakeCluster{edits: list{`"nodeName":"n1"}`, `"nodeName":"n2"}`}}, want: "ztunnel=failed", text: "ztunnel: n1"},
		{name: "only istio-cni", fakeCluster: fakeCluster{edits: list{`"ztunnel"`, `"istio-cni"`}}, want: "ztunnel=failed"},
		{
			name:        "short grace period",
			want:        "pod=warning",
			text:        "killed after 1s",
			fakeCluster: fakeCluster{edits: list{`"serviceAccountName":"waypoint"`, `"terminationGracePeriodSeconds":1,"serviceAccountName":"waypoint"`, `go1.27"`, `go1.27","node":{"metadata":{"PROXY_CONFIG":{"terminationDrainDuration":"5s"}}}`}},
		},
		{name: "no traffic", fakeCluster: fakeCluster{edits: list{`} 3`, `} 0`}}, want: "traffic=warning"},
		{name: "replica is not ready", fakeCluster: fakeCluster{top: `,"waiting":"no listener"`}, want: "proxy=failed"},
		{name: "rejected configuration", fakeCluster: problem("config_refused"), want: "configuration=failed", text: "fails closed"},
		{name: "skipped plugin", fakeCluster: problem("extension_skipped"), want: "extension=failed"},
		{name: "certificate", fakeCluster: problem("certificate"), want: "certificate=failed"},
		{name: "one bad client", fakeCluster: problem("clients_refused"), want: "proxy=warning"},
		{name: "no client can connect", fakeCluster: fakeCluster{top: `,"problems":[{"kind":"clients_refused","all_clients":true,"look_at":"Restart this pod."}]`}, want: "proxy=failed"},
		{name: "expired revocation list", fakeCluster: fakeCluster{top: `,"problems":[{"kind":"clients_refused","lacks_revocation_list":true}]`}, want: "proxy=failed"},
		{name: "replaced root without traffic", fakeCluster: fakeCluster{top: `,"root_replaced":true`}, want: "certificate=warning", text: "the mesh has replaced"},
		{name: "istiod was away", fakeCluster: problem("istiod_away")},
		{name: "waypoint fails requests", fakeCluster: fakeCluster{top: traffic("#0", "#0", "tls_name")}, want: "failures=failed", failing: cartHost},
		{name: "all requests fail elsewhere", fakeCluster: fakeCluster{top: traffic("#0", "#0", "empty_subset")}, want: "failures=warning", failing: cartHost},
		{name: "some requests fail", fakeCluster: fakeCluster{top: traffic("#00", "#0", "endpoint_error")}, want: "failures=warning"},
		{name: "failures have stopped", fakeCluster: fakeCluster{top: traffic("#0", "5", "tls_name")}, want: "failures=warning"},
		{
			name:        "denial that a setting would lift",
			want:        "failures=warning",
			text:        "If the request is legitimate, add the setting",
			fakeCluster: fakeCluster{top: `,"liftable_denials":` + encodeJSON(liftable("web", "cart", "GOWAYPOINT_KEEP_ESCAPED_SLASHES").LiftableDenials)},
		},
		{name: "label with a typo", fakeCluster: fakeCluster{cartLabels: "istio.io/use-waypoint: typo"}, want: "binding=failed binding=warning", text: "shop/typo, which does not exist"},
		{name: "canary with a typo", fakeCluster: fakeCluster{cartLabels: "istio.io/use-waypoint-canary: typo"}, want: "binding=warning"},
		{name: "headless Service", fakeCluster: fakeCluster{objects: list{service(`"clusterIP":"None","selector":{"app":"db"}`)}}, want: "binding=warning", text: "is headless"},
		{
			name:        "headless Service that evades a policy",
			want:        "binding=failed",
			fakeCluster: fakeCluster{objects: list{service(`"clusterIP":"None","selector":{"app":"db"}`), gatewayPolicy("a", onlyGET, "waypoint")}, edits: list{`{}`, loaded}},
		},
		{
			name: "headless database beside a policy for another port",
			want: "binding=warning",
			text: "istio.io/use-waypoint=none",
			fakeCluster: fakeCluster{
				objects: list{
					service(`"clusterIP":"None","selector":{"app":"db"},"ports":[{"name":"tcp","port":5432}]`),
					gatewayPolicy("a", strings.Replace(denyPOST, `"methods"`, `"ports":["80"],"methods"`, 1), "waypoint"),
				},
				edits: list{`{}`, loaded},
			},
		},
		{
			name:        "headless companion",
			want:        "binding=warning",
			text:        "policy a applies to gateway waypoint",
			fakeCluster: fakeCluster{objects: list{service(`"clusterIP":"None","selector":{"app":"cart"}`), gatewayPolicy("a", onlyGET, "waypoint")}, edits: list{`{}`, loaded}},
		},
		{name: "pod labeled for a Service waypoint", fakeCluster: fakeCluster{edits: list{`"labels":{"app":"cart"`, `"labels":{"istio.io/use-waypoint":"waypoint","app":"cart"`}}, want: "binding=failed", text: "does not accept pods"},
		{name: "waypoint for pods too", fakeCluster: fakeCluster{edits: list{`"annotations":{"sidecar`, `"labels":{"istio.io/waypoint-for":"all"},"annotations":{"sidecar`}}, text: "to their IPs: 1"},
		{name: "pod with a sidecar", fakeCluster: fakeCluster{edits: list{"ambient.istio.io/redirection", "sidecar.istio.io/status"}}, want: "enrollment=warning", text: "pods with sidecars"},
		{name: "ztunnel with other labels", fakeCluster: fakeCluster{edits: list{`{"metadata":{"labels":{"app.kubernetes.io/name":"ztunnel"}},"spec":{"nodeName":"n1"},"status":{"conditions":[{"type":"Ready","status":"True"}]}}`, ""}}, want: "ztunnel=warning", text: "nothing has the label"},
		{
			name: "unreadable users of a shared waypoint",
			want: "binding=warning",
			text: "other namespaces that use",
			fakeCluster: fakeCluster{
				edits:     list{`"istio-waypoint"`, `"istio-waypoint","listeners":[{"protocol":"HBONE","allowedRoutes":{"namespaces":{"from":"All"}}}]`},
				forbidden: list{waypointNamespaceLabel + "=shop"},
			},
		},
		{name: "east-west gateway", gateway: "waypoint", fakeCluster: fakeCluster{edits: list{`"istio-waypoint"`, `"istio-east-west","listeners":[{"protocol":"HBONE"}]`}}, want: "network=failed services=warning"},
		{
			name:        "label for an ingress gateway",
			gateway:     "waypoint",
			want:        "binding=warning",
			text:        "shop/edge, which is not a waypoint",
			fakeCluster: fakeCluster{objects: list{objectJSON(gatewayAPI, "Gateway", "edge", `"gatewayClassName":"istio"`)}, cartLabels: "istio.io/use-waypoint-canary: edge"},
		},
		{
			name:    "rejected canary",
			gateway: "waypoint",
			want:    "binding=failed",
			text:    "Canary waypoint not attached",
			fakeCluster: fakeCluster{
				cartLabels: "istio.io/use-waypoint: a, istio.io/use-waypoint-namespace: b, istio.io/use-waypoint-canary: waypoint",
				edits:      list{"attached to waypoint shop/waypoint", "Canary waypoint not attached", `,"istio.io/use-waypoint":"waypoint"`, ""},
			},
		},
		{
			name: "annotation on a chart's Gateway",
			want: "image=warning",
			text: "annotation has no effect",
			fakeCluster: fakeCluster{edits: list{
				`"istio-waypoint"`, `"istio-waypoint","addresses":[{"type":"Hostname"}]`, requestsOurs, requestsMirror,
			}},
		},
		{
			name: "Envoy without a certificate",
			want: "proxy=warning certificate=warning",
			text: "istioctl proxy-status",
			fakeCluster: fakeCluster{edits: list{
				"go1.27", "BoringSSL", `{"expiration_time":"2999-01-01T00:00:00Z"}`, "",
			}},
		},
		{name: "scope of a problem", want: "extension=failed", text: "(cart)", fakeCluster: fakeCluster{top: `,"problems":[{"kind":"extension_skipped","affects":"cart"}]`}},
		{name: "dry run", fakeCluster: fakeCluster{objects: list{dry}, edits: list{`{}`, `{"shadow_rules":` + loaded + `}`}}, text: "as a dry run"},
		{name: "dry run that is not loaded", fakeCluster: fakeCluster{objects: list{dry}}, want: "policy=warning"},
		{name: "unreadable policies", fakeCluster: fakeCluster{objects: list{dry}, forbidden: list{listenerCall}}, want: "policy=warning policy=warning"},
		{
			name:        "pods may deny the waypoint",
			want:        "policy=warning",
			text:        "may deny",
			fakeCluster: fakeCluster{objects: list{policyJSON("pods", `"selector":{"matchLabels":{"app":"cart"}},"rules":[{"from":[{"source":{"ipBlocks":["192.168.0.0/16"]}}]}]`)}},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			k, _ := c.kubectl(t)
			r, err := Status(t.Context(), k, "shop", c.gateway)
			testutil.NoError(t, err)
			outputs.Add(c.name, strings.ReplaceAll(formatReport(r), k.CommandLine(), "kubectl"))
			got := formatFailuresAndWarnings(t, r)
			if got != c.want || !strings.Contains(fmt.Sprint(r.Checks), c.text) {
				t.Errorf("got %q, want %q and the text %q\n%+v", got, c.want, c.text, r.Checks)
			}
			if r.OK == strings.Contains(c.want, "failed") {
				t.Errorf("OK = %v with the checks %q", r.OK, c.want)
			}
			if want := strings.Count(fmt.Sprint(r.Checks), "not checked: "); r.NotChecked != want {
				t.Errorf("NotChecked = %d, want %d", r.NotChecked, want)
			}
			expectLine(t, "failing Services", r.FailingServices, c.failing)
		})
	}
}

func TestRunVerifiesMove(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		fakeCluster
		watch       time.Duration
		interrupted bool
		want        string
	}{
		{name: "healthy", fakeCluster: fakeCluster{top: traffic("#0", "0", "endpoint_error")}, watch: 1, want: "verified: waypoint shop/waypoint handled 10 "},
		{name: "failing", fakeCluster: fakeCluster{top: traffic("#0", "#0", "endpoint_denied")}, watch: 1, want: "The labels were restored"},
		{name: "no watch", want: "because --verify is 0"},
		{name: "no counters", fakeCluster: fakeCluster{top: "?"}, watch: 1, want: "not verified: cannot read the counters"},
		{name: "interrupted", interrupted: true, want: "run the command again"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.cartLabels = "istio.io/use-waypoint: none"
			k, log := c.kubectl(t)
			sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
			testutil.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if c.interrupted {
				cancel()
			}
			steps := []KubectlStep{labelStep(&sn.Services[0], jsonObject{useWaypointLabel: "waypoint"})}
			verdict, err := sn.Run(ctx, k, "waypoint", steps, c.watch, io.Discard, io.Discard)
			if got := fmt.Sprint(verdict, err); !strings.Contains(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
			calls := string(testutil.Must(os.ReadFile(log)))
			if restored := strings.Contains(calls, `"istio.io/use-waypoint":"none"`); restored != (c.name == "failing") {
				t.Errorf("the label was restored = %v; calls:\n%s", restored, calls)
			}
		})
	}
}

func TestSwitchVerifiesImageThatIsInPlace(t *testing.T) {
	t.Parallel()
	k, _ := (&fakeCluster{top: traffic("#00", "0", "endpoint_error")}).kubectl(t)
	sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
	testutil.NoError(t, err)
	verdict, err := sn.PlanSwitch("waypoint", "a/ours", false).Run(t.Context(), k, SwitchOptions{Watch: 1, Log: io.Discard})
	if want := "verified: waypoint shop/waypoint runs gowaypoint in 1 of 1 pods"; fmt.Sprint(verdict) != want {
		t.Errorf("got %q and error %v, want %q", verdict, err, want)
	}
	sn.PodWaitTimeout = 1
	_, err = sn.PlanRevert("waypoint", false).Run(t.Context(), k, SwitchOptions{Log: io.Discard})
	for _, want := range []string{"its Deployment still has image a/ours", "The previous image was restored"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("a revert that istiod ignores: got error %v, want %q", err, want)
		}
	}
}

func TestSwitchReadsAgainAfterItsEdit(t *testing.T) {
	t.Parallel()
	k, log := (&fakeCluster{}).kubectl(t)
	ctx := kubectl.WithCache(t.Context())
	sn, err := ReadNamespace(ctx, k, installation.Options{Namespace: "shop"})
	testutil.NoError(t, err)
	plan := sn.PlanSwitch("waypoint", "a/ours", false)
	_, err = plan.Run(ctx, k, SwitchOptions{Log: io.Discard})
	testutil.NoError(t, err)

	calls := testutil.ReadFile(t, log)
	for _, call := range []string{"namespace shop", ztunnelCall, "server_info"} {
		if got := strings.Count(calls, call+"\n"); got < 2 {
			t.Errorf("%q was read %d times, want it before and after the change; calls:\n%s", call, got, calls)
		}
	}
}

func TestRevertWatchesCountersOfEnvoy(t *testing.T) {
	t.Parallel()
	k, _ := (&fakeCluster{edits: []string{"go1.27", "BoringSSL"}}).kubectl(t)
	sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
	testutil.NoError(t, err)
	verdict, err := sn.PlanRevert("waypoint", true).Run(t.Context(), k, SwitchOptions{Watch: 1, Log: io.Discard})
	// The fake has /top, but not Envoy's /stats.
	const want = "partly verified: waypoint shop/waypoint runs Envoy in 1 of 1 pods; not verified: the traffic could not be " +
		"watched: missing permission to get this"
	if fmt.Sprint(verdict) != want {
		t.Errorf("got %q and error %v, want %q", verdict, err, want)
	}
	_, err = sn.PlanSwitch("waypoint", "a/ours", true).Run(t.Context(), k, SwitchOptions{Log: io.Discard})
	if want := "does not run gowaypoint"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("an image of Envoy: got error %v, want %q", err, want)
	}
}

func TestPlansAreRejected(t *testing.T) {
	type list = []edit
	ingress := list{withSpec(secondGateway, "gatewayClassName: istio")}
	for _, c := range []struct {
		command, gateway, trafficType, image string
		percent                              int
		edits                                list
		unread, want                         string
	}{
		{command: "apply", trafficType: "pods", want: "invalid --for"},
		{command: "apply", image: "waypoint", want: "must contain a slash"},
		{command: "apply", unread: serviceKind, want: "forbidden"},
		{command: "apply", edits: ingress, want: "is not a waypoint"},
		{command: "apply", edits: list{withSpec(secondGateway, "addresses: [{type: Hostname}]")}, want: "does not manage"},
		{command: "apply", edits: list{withSpec(cartService, "selector: {app: web}")}, want: "no Service selects"},
		{command: "apply", percent: 10, edits: list{withLabels(cartService, "istio.io/use-waypoint-canary: third")}, want: "already sends canary traffic to shop/third"},
		{command: "apply", percent: 100, edits: list{withLabels(cartService, "istio.io/use-waypoint: a, istio.io/use-waypoint-namespace: b")}, want: "a rollback could not restore"},
		{command: "canary", gateway: "typo", percent: 100, want: "not found"},
		{command: "canary", edits: list{withSpec(cartPod, "serviceAccountName: web")}, want: "no pod in namespace shop"},
		{
			command: "canary",
			percent: 10,
			want:    "does not handle Services",
			edits:   list{withLabels(secondGateway, "istio.io/waypoint-for: workload")},
		},
		{command: "delete", unread: gatewayKind, want: "forbidden"},
		{command: "delete", edits: ingress, want: "is not a waypoint"},
	} {
		sn := twoWaypoints(t, nil, c.edits...)
		sn.unread = map[string]error{c.unread: fmt.Errorf("forbidden: %s", c.unread)}
		o := DedicatedWaypointOptions{
			ServiceAccount: "cart",
			WaypointName:   cmp.Or(c.gateway, "second"),
			TrafficType:    cmp.Or(c.trafficType, "service"),
			TrafficPercent: c.percent,
			Image:          c.image,
		}
		var err error
		switch c.command {
		case "apply":
			_, _, err = Apply(sn, o)
		case "canary":
			_, _, err = PlanCanaryTrafficShift(sn, o)
		default:
			_, _, err = DeleteSteps(sn, o.WaypointName)
		}
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got error %v, want %q", c.command, err, c.want)
		}
	}
}
