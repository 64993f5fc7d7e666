//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// stateFunctions are the shell functions with which the states are written.
// Whatever they create has the label state=extra.
const stateFunctions = `set -e
k() { kubectl -n states "$@"; }
manifest() {
	echo "{apiVersion: $1, kind: $2, metadata: {name: $3, namespace: ${NS:-states}, labels: {state: extra$LABELS},
		annotations: {$ANNOTATIONS}}, spec: {$4}}"
}
object() { manifest "$@" | kubectl apply -f -; }
# The commands would not edit a policy that "kubectl apply" has deployed.
policy() {
	set -- security.istio.io/v1 AuthorizationPolicy "$@"
	manifest "$@" | kubectl create -f - 2>/dev/null || manifest "$@" | kubectl replace -f -
}
service() { object v1 Service "$1" "selector: {app: cart}, ports: [{name: ${3:-http}, port: 80, targetPort: 5000}]$2"; }
on() { echo "targetRefs: [{kind: $1, group: '$([ $1 = Service ] || echo gateway.networking.k8s.io)', name: $2}]"; }
pods() { policy pods "selector: {matchLabels: {app: cart}}, action: $1, rules: [{from: [{source: {$2}}]}]"; }
plugin() { object extensions.istio.io/v1alpha1 WasmPlugin plugin "$(on Service cart), $1"; }
use() {
	kubectl label namespace states --overwrite istio.io/use-waypoint=$1 \
		istio.io/use-waypoint-namespace${2:+=}${2:--}
}
share() {
	kubectl patch gateway shared -n infra --type merge -p \
		'{"spec":{"listeners":[{"name":"mesh","port":15008,"protocol":"HBONE","allowedRoutes":{"namespaces":'$1'}}]}}'
}
move() { waypoint "$@" --service-account default -n states --yes; }
GET='rules: [{to: [{operation: {methods: [GET]}}]}]'
SA=cluster.local/ns/states/sa
ALL='{"from":"All"}'
canary() {
	k annotate service cart --overwrite istio.io/use-waypoint-canary-weight=$1
	k label service cart istio.io/use-waypoint-canary=second
}
declare_port() { k patch service cart -p '{"spec":{"ports":[{"port":80,"name":"'$1'"}]}}'; }
read_only() { policy read "$(on Service cart), $GET"; }
# istiod writes a route's status only if the route belongs to its revision.
route() {
	revision=${2:-$(k get gateway waypoint -o jsonpath='{.metadata.labels.istio\.io/rev}')}
	LABELS=${revision:+, istio.io/rev: $revision} object gateway.networking.k8s.io/v1 HTTPRoute route \
		"parentRefs: [{kind: Service, group: '', name: cart}], rules: [{backendRefs: [{name: $1, port: 80}]}]"
}
# A sync applies the unchanged policy after the move.
synced() {
	service other; policy read "$(on Gateway waypoint), $GET"
	move canary 100% --name second --verify 0; policy read "$(on Gateway waypoint), $GET"
}
reset() {
	k delete authorizationpolicy,requestauthentication,httproute,wasmplugin,service -l state=extra
	kubectl label namespace states --overwrite istio.io/dataplane-mode=ambient istio.io/use-waypoint=waypoint \
		istio.io/use-waypoint-namespace-
	k label service cart istio.io/use-waypoint- istio.io/use-waypoint-canary-
	k annotate service cart istio.io/use-waypoint-canary-weight- gowaypoint.io/moved-
}
`

// statesYAML returns two waypoints for the Service cart, and one that can be shared.
func (mt *meshTest) statesYAML() string {
	labels := "{}"
	if mt.release != "" {
		labels = "{istio.io/rev: " + mt.revision + "}"
	}
	yaml := `
{apiVersion: v1, kind: Namespace, metadata: {name: infra, labels: {istio.io/dataplane-mode: ambient}}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: states, labels: {istio.io/dataplane-mode: ambient}}}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: states}
spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 5000}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: dev, namespace: states}
rules: [{apiGroups: ["*"], resources: ["*"], verbs: ["*"]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: dev, namespace: states}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: dev}
subjects: [{kind: User, name: dev}]
` + strings.NewReplacer("namespace: default", "namespace: states", "serviceAccountName: cart",
		"serviceAccountName: default").Replace(deploymentYAML("cart", "cart", "v1", HelloV1Image)+
		deploymentYAML("client", "client", "v1", HelloV1Image, "pause"))
	for _, name := range []string{"waypoint, namespace: states", "second, namespace: states", "shared, namespace: infra"} {
		yaml += `---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: ` + name + `, labels: ` + labels + `,
  annotations: {sidecar.istio.io/proxyImage: "` + WaypointImage + `"}}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
`
	}
	return yaml
}

// A meshState is one row of [meshTest.testStates].
type meshState struct {
	name string
	// setup starts from a namespace that uses a waypoint and has no policy. undo
	// reverts what the shell function reset does not.
	setup, undo string
	// before and after are the statuses of a GET, which is meant to be allowed,
	// and of a POST, which is not. after defaults to before.
	before, after string
	command       string // defaults to status
	exit          int
	output        string
	headless      bool // the client calls a pod's address
	outsideMesh   bool // so does a client without ztunnel, after kube-proxy
}

const (
	enforced   = "200 403"
	unenforced = "200 200"
	outage     = "503 403"
)

// statusStates holds the states in which status must exit with 0 exactly if the
// client gets what the policies specify.
var statusStates = []meshState{
	{
		name:   "policy on the Service",
		setup:  "read_only",
		before: enforced,
		output: "is healthy",
	},
	{name: "route to the Service itself", setup: "read_only; route cart", before: enforced, output: "is healthy"},
	{
		name:   "policy on the Gateway",
		setup:  `policy read "$(on Gateway waypoint), $GET"`,
		before: enforced,
		output: "policy read applies to gateway waypoint",
	},
	{
		name:   "mesh-wide policy",
		setup:  `NS=ROOT policy read "$(on GatewayClass istio-waypoint), $GET"`,
		undo:   "kubectl delete authorizationpolicy read -n ROOT",
		before: enforced,
		output: "/read applies to gateway",
	},
	{name: "pods admit the waypoint", setup: `read_only; pods ALLOW "principals: [$SA/waypoint]"`, before: enforced},
	{
		name:    "Service overrides the namespace",
		setup:   "read_only; k label service cart istio.io/use-waypoint=second",
		before:  enforced,
		command: "waypoint status -n states second",
	},
	{
		name:   "stale Gateway among the targets",
		before: enforced,
		output: "gone does not exist",
		setup:  `policy read "$(on Gateway 'waypoint}, {kind: Gateway, group: gateway.networking.k8s.io, name: gone'), $GET"`,
	},
	{
		name:   "headless companion",
		before: enforced,
		output: "is headless",
		setup:  `service peers ', clusterIP: None'; policy read "$(on Gateway waypoint), $GET"`,
	},
	{
		name:    "headless database beside a policy for another port",
		before:  enforced,
		command: "waypoint status -n states waypoint && waypoint conformance -n states waypoint",
		output:  "the headless Service states/db bypass",
		setup: `object v1 Service db "clusterIP: None, selector: {app: client}, ports: [{name: tcp, port: 5432}]"
			policy read "$(on Gateway waypoint), action: DENY, rules: [{to: [{operation: {methods: [POST], ports: ['80']}}]}]"`,
	},
	{
		name:    "policy for an idle CronJob",
		before:  enforced,
		command: "waypoint status -n states waypoint && waypoint conformance -n states waypoint",
		output:  "states/report: it is enforced by ztunnel",
		undo:    "k delete cronjob report",
		setup: `read_only; policy report "selector: {matchLabels: {app: report}}"
			object batch/v1 CronJob report "schedule: '@yearly', suspend: true, jobTemplate: {spec: {template: {
				metadata: {labels: {app: report}}, spec: {restartPolicy: Never, containers: [{name: app, image: report}]}}}}"`,
	},
	{
		name:   "TCP Service with a policy",
		before: enforced,
		output: "policy db applies to service db",
		setup:  `read_only; service db '' tcp; policy db "$(on Service db), rules: [{from: [{source: {namespaces: [a]}}]}]"`,
	},
	{
		name:   "dry run",
		before: enforced,
		output: "as a dry run",
		setup:  `read_only; ANNOTATIONS='istio.io/dry-run: "true"' policy try "$(on Service cart), action: DENY, $GET"`,
	},
	{
		name:   "enforced after a dry run",
		before: enforced,
		setup:  `ANNOTATIONS='istio.io/dry-run: "true"' read_only; k annotate authorizationpolicy read istio.io/dry-run-`,
	},
	{
		name:   "pods deny all but the waypoint",
		before: enforced,
		setup:  `read_only; pods DENY "notPrincipals: [$SA/waypoint]"`,
	},
	{
		name:   "canary with a policy for each waypoint",
		before: enforced,
		output: "decide alike",
		setup:  `policy read "$(on Gateway waypoint), $GET"; policy copy "$(on Gateway second), $GET"; canary 50`,
	},
	{
		name:    "canary",
		setup:   "read_only; move canary 50% --name second --verify 0",
		before:  enforced,
		command: "waypoint status -n states second",
		output:  "sends 50%",
	},
	{
		name:    "user of one namespace",
		setup:   "read_only",
		before:  enforced,
		command: "waypoint status -n states --kubectl kubectl,--as,dev",
		output:  "passed the checks that could run",
	},
	{
		name:    "shared waypoint",
		setup:   "read_only; use shared infra",
		before:  enforced,
		command: "waypoint status -n infra",
		output:  "policy states/read applies to service cart",
	},
	{
		name:    "shared waypoint from its user",
		setup:   "read_only; use shared infra",
		before:  enforced,
		command: "waypoint status -n states shared",
		output:  "infra/shared is healthy",
	},
	{
		name:    "shared waypoint that the user cannot read",
		setup:   "read_only; use shared infra",
		before:  enforced,
		command: "waypoint status -n states shared --kubectl kubectl,--as,dev",
		output:  "uses the waypoint",
	},

	{
		name:        "user of a shared waypoint left the mesh",
		command:     "waypoint status -n infra",
		before:      unenforced,
		exit:        1,
		outsideMesh: true,
		setup:       "read_only; use shared infra; kubectl label namespace states istio.io/dataplane-mode-",
		output:      "not in the ambient mesh",
	},
	{
		undo:    "share $ALL",
		name:    "no allowedRoutes",
		setup:   `read_only; share '{"from":"Same"}'; use shared infra`,
		before:  unenforced,
		command: "waypoint status -n infra",
		exit:    1,
		output:  "in namespace states uses the waypoint: no",
	},
	{
		name:   "typo in the Service's label",
		before: unenforced,
		exit:   1,
		output: "states/waypiont, which does not exist",
		setup:  `service other; policy read "$(on Gateway waypoint), $GET"; k label service cart istio.io/use-waypoint=waypiont`,
	},
	{
		name:   "Service opts out",
		setup:  "service other; read_only; k label service cart istio.io/use-waypoint=none",
		before: unenforced,
		exit:   1,
		output: "does not use a waypoint",
	},
	{
		name:   "typo in the target",
		setup:  `policy read "$(on Service carts), $GET"`,
		before: unenforced,
		exit:   1,
		output: "carts does not exist",
	},
	{
		name:   "policy on a deleted Gateway",
		setup:  `policy read "$(on Gateway gone), $GET"`,
		before: unenforced,
		exit:   1,
		output: "gone does not exist",
	},
	{
		name:   "policy on an unused Gateway",
		setup:  `policy read "$(on Gateway second), $GET"`,
		before: unenforced,
		exit:   1,
		output: "No Service or workload uses",
	},
	{
		name:   "GatewayClass outside the root",
		setup:  `policy read "$(on GatewayClass istio-waypoint), $GET"`,
		before: unenforced,
		exit:   1,
		output: "must be in the root namespace",
	},
	{
		name:   "selector for the waypoint",
		before: unenforced,
		exit:   1,
		output: "Waypoints ignore policies with a selector",
		setup:  `policy read "selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: waypoint}}, $GET"`,
	},
	{
		name:   "pods deny a client that they cannot see",
		setup:  `pods DENY "principals: [$SA/client]"`,
		before: unenforced,
		exit:   1,
		output: "can still connect",
	},
	{
		name:   "pods deny a hidden client, and the waypoint has a policy",
		before: unenforced,
		exit:   1,
		output: "can still connect",
		setup:  `policy all "$(on Service cart), rules: [{}]"; pods DENY "principals: [$SA/client]"`,
	},
	{
		name:   "canary without the policy",
		before: unenforced,
		exit:   1,
		output: "decide differently",
		setup:  `policy read "$(on Gateway waypoint), $GET"; canary 50`,
	},
	{
		name:    "policy only on the canary",
		before:  unenforced,
		exit:    1,
		output:  "decide differently",
		setup:   `policy read "$(on Gateway second), $GET"; canary 50`,
		command: "waypoint status -n states second",
	},
	{
		name:   "policy left on the old waypoint",
		before: unenforced,
		exit:   1,
		output: "allows POST",
		setup:  `policy read "$(on Gateway waypoint), $GET"; k label service cart istio.io/use-waypoint=second`,
	},
	{
		name:    "sync after a move",
		setup:   "synced",
		before:  unenforced,
		exit:    1,
		output:  "without AuthorizationPolicy read",
		command: "waypoint status -n states second",
	},
	{name: "route to a missing Service", setup: "read_only; route gone", before: "500 403", exit: 1, output: "BackendNotFound"},
	{
		name:   "route whose parent lacks its group",
		before: enforced,
		output: `must be "" for a Service`,
		setup: `read_only; object gateway.networking.k8s.io/v1 HTTPRoute route \
			"parentRefs: [{kind: Service, name: cart}], rules: [{backendRefs: [{name: gone, port: 80}]}]"`,
	},
	{
		name:   "route of another revision",
		setup:  "read_only; route gone other",
		before: enforced,
		output: "not checked: whether HTTPRoute route",
	},
	{
		name:   "tokens verified by a selector",
		before: "403 403",
		exit:   1,
		output: "requires a RequestAuthentication",
		setup: `object security.istio.io/v1 RequestAuthentication login "selector: {matchLabels: {app: cart}}"
			policy jwt "$(on Service cart), rules: [{from: [{source: {requestPrincipals: ['*']}}]}]"`,
	},
	{
		name:   "HTTP policy on a TCP port",
		setup:  "read_only; declare_port tcp",
		undo:   "declare_port http",
		before: "0 0",
		exit:   1,
		output: "closed to every client",
	},
	{
		name:     "headless Service",
		setup:    `service peers ', clusterIP: None'; policy read "$(on Service peers), $GET"`,
		headless: true,
		before:   unenforced,
		exit:     1,
		output:   "is headless",
	},
	{
		name:   "pods deny the waypoint",
		setup:  `read_only; pods ALLOW "principals: [$SA/second]"`,
		before: outage,
		exit:   1,
		output: "deny the waypoint's connections",
	},
	{
		name:   "HTTP policy with a selector",
		setup:  `policy read "selector: {matchLabels: {app: cart}}, $GET"`,
		before: "503 503",
		exit:   1,
		output: "ztunnel cannot inspect HTTP",
	},
	{
		name:   "unknown CUSTOM provider",
		before: "403 403",
		exit:   1,
		output: "cannot use its provider",
		setup:  `policy custom "$(on Service cart), action: CUSTOM, provider: {name: missing}, rules: [{}]"`,
	},
	{
		name:   "skipped plugin",
		before: unenforced,
		exit:   1,
		output: "WasmPlugin states/plugin: pluginConfig",
		setup:  `plugin "url: 'oci://gowaypoint.invalid/ratelimit', failStrategy: FAIL_OPEN, pluginConfig: {per: x}"`,
	},
	{
		name:    "no replicas",
		setup:   "read_only; k scale deployment second --replicas 0; use second",
		before:  "0 0",
		undo:    "k scale deployment second --replicas 1; k rollout status deployment/second",
		command: "waypoint status -n states second",
		exit:    1,
		output:  "ready pods: 0",
	},
	{
		name:    "waypoint for workloads",
		before:  unenforced,
		exit:    1,
		output:  "waypoint-for: workload",
		setup:   "read_only; use shared infra; kubectl label gateway shared -n infra istio.io/waypoint-for=workload",
		undo:    "kubectl label gateway shared -n infra istio.io/waypoint-for-",
		command: "waypoint status -n infra",
	},
}

// commandStates holds the states in which a command may exit with 0 only if the
// client then gets what the policies specify.
var commandStates = []meshState{
	{
		name:    "move with a policy on the Gateway",
		setup:   `policy read "$(on Gateway waypoint), $GET"`,
		before:  enforced,
		command: "move canary 100% --name second",
		output:  "verified: waypoint states/second handled",
	},
	{
		name:    "move to a waypoint that the pods deny",
		setup:   `read_only; pods ALLOW "principals: [$SA/waypoint]"`,
		before:  enforced,
		command: "move canary 100% --name second",
		exit:    2,
		output:  "to fix: kubectl patch",
	},
	{
		name:    "move to a denied waypoint with the printed fix",
		setup:   `read_only; pods ALLOW "principals: [$SA/waypoint]"`,
		before:  enforced,
		output:  "verified: waypoint",
		command: `eval "$(move canary 100% --name second | sed -n 's/^# to fix: //p')"; move canary 100% --name second`,
	},
	{
		name:    "move to a denied waypoint with force",
		setup:   `read_only; pods ALLOW "principals: [$SA/waypoint]"`,
		before:  enforced,
		command: "move canary 100% --name second --force",
		exit:    255,
		output:  "The labels were restored",
	},
	{
		name:    "rollback from an outage",
		before:  outage,
		after:   enforced,
		command: "move canary 0% --name second",
		setup:   `read_only; pods ALLOW "principals: [$SA/waypoint]"; k label service cart istio.io/use-waypoint=second`,
	},
	{
		name:    "move that restores a policy",
		before:  unenforced,
		after:   enforced,
		output:  `"intended"`,
		setup:   `policy read "$(on Gateway waypoint), $GET"; canary 50`,
		command: "move canary 100% --name second --verify 0 -o json",
	},
	{
		name:    "repair after a sync",
		setup:   "synced",
		before:  unenforced,
		after:   enforced,
		output:  "intended: ",
		command: "move canary 100% --name second",
	},
	{
		name:    "rollback after a sync",
		setup:   "synced",
		before:  unenforced,
		after:   enforced,
		output:  "intended: ",
		command: "move canary 0% --name second",
	},
	{
		name:    "delete a waypoint with a route",
		setup:   "route cart",
		before:  unenforced,
		exit:    2,
		command: "waypoint delete waypoint -n states --yes",
		output:  "stop applying HTTPRoute route",
	},
	{
		name:    "first waypoint",
		setup:   "read_only; use none",
		before:  unenforced,
		after:   enforced,
		command: "move canary 100% --name second --verify 0 -o json",
		output:  `"intended"`,
	},
	{
		name:    "first waypoint hides a denied client",
		setup:   `pods DENY "principals: [$SA/client]"; use none`,
		before:  "0 0",
		command: "move canary 100% --name second",
		exit:    2,
		output:  "DENIED -> ALLOWED",
	},
	{
		name:    "delete a shared waypoint",
		setup:   "read_only; use shared infra",
		before:  enforced,
		command: "waypoint delete shared -n infra --yes",
		exit:    2,
		output:  "stop enforcing AuthorizationPolicy states/read",
	},
	{
		name:    "move as the user of one namespace",
		setup:   "read_only",
		before:  enforced,
		output:  "not checked: mesh-wide",
		command: "move canary 100% --name second --verify 0 --kubectl kubectl,--as,dev",
	},
}

// testStates compares the exit code of a command in each state with what a
// client gets.
func (mt *meshTest) testStates(ctx context.Context, t *testing.T) {
	mt.applyManifests(ctx, t, mt.statesYAML())
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace states infra --wait=false") })
	shell := func(t *testing.T, script string) {
		t.Helper()
		out, err := mt.RunShellCommand(ctx, stateFunctions+strings.ReplaceAll(script, "ROOT", mt.istioNamespace))
		if err != nil {
			t.Fatalf("command %q failed: %v\n%s", script, err, out)
		}
	}
	shell(t, `for d in states/{waypoint,second,cart,client} infra/shared; do
		kubectl wait -n ${d%/*} --for=create deployment/${d#*/}; kubectl rollout status -n ${d%/*} deployment/${d#*/}; done`)
	shell(t, "share $ALL")
	for _, state := range slices.Concat(statusStates, commandStates) {
		t.Run(state.name, func(t *testing.T) {
			defer shell(t, state.undo)
			shell(t, "reset; "+state.setup)
			mt.checkState(ctx, t, &state)
		})
	}
}

func (mt *meshTest) checkState(ctx context.Context, t *testing.T, state *meshState) {
	probe := mt.newStateProbe(ctx, t, state)
	await := func(want string) {
		t.Helper()
		testutil.Within(t, 30*time.Second, func() error {
			if got := probe(); got != want {
				return fmt.Errorf("GET and POST: got %s, want %s", got, want)
			}
			return nil
		})
	}
	await(state.before)
	command := state.command
	if command == "" {
		command = "waypoint status -n states waypoint"
	}
	run := func() error {
		out, _ := mt.RunShellCommand(ctx, stateFunctions+"set +e; "+command+`; echo "exit code $?."`)
		if !strings.Contains(out, fmt.Sprintf("exit code %d.", state.exit)) || !strings.Contains(out, state.output) {
			return fmt.Errorf("%s: want exit code %d and %q, got:\n%s", command, state.exit, state.output, out)
		}
		return nil
	}
	if strings.HasPrefix(command, "waypoint status") {
		if healthy := state.before == enforced; healthy != (state.exit == 0) {
			t.Fatalf("the client gets %s, which contradicts exit code %d", state.before, state.exit)
		}
		testutil.Within(t, 15*time.Second, run) // the client may have seen the previous state
	} else {
		traffic, stop := context.WithCancel(ctx)
		done := make(chan struct{})
		go func() {
			defer close(done)
			for tick := time.Tick(50 * time.Millisecond); traffic.Err() == nil; <-tick {
				probe()
			}
		}()
		if err := run(); err != nil {
			t.Error(err)
		}
		stop()
		<-done
	}
	if state.after != "" {
		await(state.after)
	} else {
		await(state.before)
	}
}

// newStateProbe returns a function that returns the statuses of a GET and a
// POST from the client to cart. A failed connection has status 0.
func (mt *meshTest) newStateProbe(ctx context.Context, t *testing.T, state *meshState) func() string {
	pods := map[string]string{}
	list, err := mt.KubeClient.CoreV1().Pods("states").List(ctx, metav1.ListOptions{LabelSelector: "app"})
	testutil.NoError(t, err)
	address, err := mt.VIP(ctx, "states", "cart", 80)
	testutil.NoError(t, err)
	for _, p := range list.Items {
		pods[p.Labels["app"]] = p.Name
		if p.Labels["app"] == "cart" && (state.headless || state.outsideMesh) {
			address = p.Status.PodIP + ":5000"
		}
	}
	dialer, err := mt.MeshRoutedClient(ctx, "states", pods["client"])
	testutil.NoError(t, err)
	t.Cleanup(dialer.Close)
	if state.outsideMesh {
		sandbox, err := mt.PodRunner.Sandbox("states", pods["client"])
		testutil.NoError(t, err)
		dialer = realZtunnelClient{sandbox} // a plain connection
	}
	client := dialer.HTTPClient(address, false)
	client.Timeout = 2 * time.Second
	return func() string {
		return fmt.Sprint(sendHello(client, http.MethodGet).status, sendHello(client, http.MethodPost).status)
	}
}
