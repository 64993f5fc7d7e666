//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// accountFunctions add to stateFunctions. They act on the namespace $NS.
const accountFunctions = `
IMAGE=` + WaypointImage + ` NEXT=` + SlowWaypointImage + `
k() { kubectl -n $NS "$@"; }
w() { waypoint "$@" -n $NS; }
own() { w apply --service-account "$@" --image $IMAGE --verify 0 --yes; }
app() {
	k create serviceaccount $1
	object apps/v1 ${2:-Deployment} $1 "selector: {matchLabels: {app: $1}}, template: {metadata: {labels: {app: $1}},
		spec: {serviceAccountName: $1, containers: [{name: main, image: '` + HelloV1Image + `'}]}}"
	k rollout status ${2:-Deployment}/$1
}
expose() { object v1 Service $1 "selector: {app: $1}, ports: [{name: http, port: 80, targetPort: 5000}]$2"; }
gateway() {
	LABELS=", istio.io/waypoint-for: ${2:-service}" ANNOTATIONS="${ANNOTATIONS-sidecar.istio.io/proxyImage: '$IMAGE'}" \
		object gateway.networking.k8s.io/v1 Gateway $1 \
		"gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]"
	k wait --for=create deployment/$1; k rollout status deployment/$1
}
enroll() { gateway waypoint $1; kubectl label namespace $NS istio.io/use-waypoint=waypoint; }
guard() { policy read "$(on Gateway $1), $GET"; }
printed() { eval "$("$@" | sed -n 's/.*[Rr]un: //p' | sort -u)"; }
exempt() { k label service $1 $(w status $2 | sed -n "s/.*To exempt Service $NS.$1, give it the label \([^ ]*\)\. .*/\1/p"); }
repair() { printed w status $1; w status $1 --wait 1m; }
`

// An accountTest has a namespace of its own, with a client and the Service cart.
type accountTest struct {
	*meshTest
	ctx       context.Context
	t         *testing.T
	namespace string
}

func (mt *meshTest) newAccountTest(ctx context.Context, t *testing.T, namespace string) *accountTest {
	a := &accountTest{mt, ctx, t, namespace}
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace --wait=false "+namespace) })
	a.run("kubectl create namespace $NS; kubectl label namespace $NS istio.io/dataplane-mode=ambient; app client; app cart; expose cart", 0)
	return a
}

// run runs a script, which must exit with the given code and print the texts.
func (a *accountTest) run(script string, code int, texts ...string) string {
	a.t.Helper()
	out, _ := a.RunShellCommand(a.ctx, "(NS="+a.namespace+"\n"+stateFunctions+accountFunctions+script+`); echo "exit code $?."`)
	a.t.Logf("%s\n%s", script, lastBytes(out, 2500))
	for _, want := range append(texts, fmt.Sprintf("exit code %d.", code)) {
		if !strings.Contains(out, want) {
			a.t.Fatalf("%s: the output does not contain %q", script, want)
		}
	}
	return out
}

// client returns a client for a Service, or for pod/NAME.
func (a *accountTest) client(target string, keep bool) *http.Client {
	query := "service " + target + " -o jsonpath={.spec.clusterIP}:80"
	if strings.HasPrefix(target, "pod/") {
		query = target + " -o jsonpath={.status.podIP}:5000"
	}
	address, err := a.RunShellCommand(a.ctx, "kubectl get -n "+a.namespace+" "+query)
	testutil.NoError(a.t, err)
	return a.dialer().HTTPClient(strings.TrimSpace(address), keep)
}

// dialer returns a dialer for the client's pod.
func (a *accountTest) dialer() PodMeshDialer {
	pods, err := a.WaitForReadyPods(a.ctx, a.namespace, "app=client", 1, 0)
	testutil.NoError(a.t, err)
	dialer, err := a.MeshRoutedClient(a.ctx, a.namespace, pods[0].Name)
	testutil.NoError(a.t, err)
	a.t.Cleanup(dialer.Close)
	return dialer
}

// await waits until a GET and a POST to target get the wanted statuses.
func (a *accountTest) await(target, want string) {
	a.t.Helper()
	client := a.client(target, false)
	testutil.Within(a.t, 30*time.Second, func() error {
		got := fmt.Sprint(sendHello(client, http.MethodGet).status, sendHello(client, http.MethodPost).status)
		if got != want {
			return fmt.Errorf("GET and POST to %s: got %s, want %s", target, got, want)
		}
		return nil
	})
}

// awaitEcho waits until port 9000 of the named Service echoes a line.
func (a *accountTest) awaitEcho(service string) {
	a.t.Helper()
	address, err := a.VIP(a.ctx, a.namespace, service, 9000)
	testutil.NoError(a.t, err)
	dialer := a.dialer()
	testutil.Within(a.t, 30*time.Second, func() error {
		// Until ztunnel knows a new Service, a connection to it hangs.
		ctx, cancel := context.WithTimeout(a.ctx, 5*time.Second)
		defer cancel()
		conn, err := dialer.Connect(ctx, address)
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		return checkEcho(conn)
	})
}

// testAccounts makes later changes around the waypoints of service accounts.
func (mt *meshTest) testAccounts(ctx context.Context, t *testing.T) {
	for namespace, test := range map[string]func(*accountTest){
		"later-service":  (*accountTest).laterService,
		"only-accounts":  (*accountTest).onlyAccounts,
		"stateful":       (*accountTest).statefulSet,
		"new-account":    (*accountTest).newAccount,
		"kept":           (*accountTest).keptConnections,
		"default-image":  (*accountTest).defaultImage,
		"second-service": (*accountTest).secondService,
		"by-name":        (*accountTest).gatewayMadeByHand,
		"tcp-cache":      (*accountTest).tcpCache,
		"admin-service":  (*accountTest).adminService,
		"tightened":      (*accountTest).tightenedService,
		"held":           (*accountTest).heldService,
		"held-move":      (*accountTest).heldServiceStays,
		"held-envoy":     (*accountTest).envoyWithRejectedListener,
		"from-envoy":     (*accountTest).denialAfterEnvoy,
		"admitted":       (*accountTest).podsAdmitWaypoint,
		"routed":         (*accountTest).backendOfOtherAccount,
		"routed-away":    (*accountTest).backendInOtherNamespace,
	} {
		t.Run(namespace, func(t *testing.T) { test(mt.newAccountTest(ctx, t, namespace)) })
	}
}

func (a *accountTest) laterService() {
	a.run("own cart; guard cart-waypoint; service api", 0)
	a.await("cart", enforced)
	a.await("api", unenforced)
	a.run("w status", 1, "/api of service account cart does not use", "it allows")
	a.run("repair", 0)
	a.await("api", enforced)

	a.run(`pods ALLOW "principals: [cluster.local/ns/$NS/sa/cart-waypoint]"; service admin`, 0)
	a.await("admin", "0 0")
	a.run("w status", 1, "/admin of service account cart does not use", "unreachable")
	a.run("repair", 0)
	a.await("admin", enforced)
	a.run("w delete cart-waypoint --yes", 2, "unsafe: ")
}

// secondService exposes the pods again, without the policy of their first Service.
func (a *accountTest) secondService() {
	const warning = "Service second-service/api reaches the pods of Service second-service/cart without AuthorizationPolicy read: it allows POST"
	a.run("enroll; read_only; own cart; service api", 0)
	a.await("cart", enforced)
	a.await("api", unenforced)
	a.run("w status cart-waypoint", 0, warning)
	a.run("repair cart-waypoint", 0, "Service api uses the waypoint", warning)
	a.run(`policy read "$(on Service "cart}, {kind: Service, group: '', name: api"), $GET"`, 0)
	a.await("api", enforced)
	if out := a.run("w status cart-waypoint --wait 30s", 0); strings.Contains(out, "reaches the pods") {
		a.t.Error("status still warns after the policy has got both Services")
	}
}

// gatewayMadeByHand has a waypoint for one Service that merely has the name of an
// account's.
func (a *accountTest) gatewayMadeByHand() {
	const pod = "k get pods -l gateway.networking.k8s.io/gateway-name=cart-waypoint -o name"
	const restart = "waypoint by-name/cart-waypoint will restart"
	const patched = "/cart-waypoint patched"
	a.run("gateway cart-waypoint; guard cart-waypoint; service internal; k label service cart istio.io/use-waypoint=cart-waypoint", 0)
	a.await("cart", enforced)
	a.await("internal", unenforced)
	a.run("w status cart-waypoint --wait 30s", 0, "/internal of service account cart does not use", "The repair restarts waypoint")

	// The notice comes first, and exactly if the pod is replaced.
	out := a.run(`old=$(`+pod+`); printed w status cart-waypoint; k wait --for=delete $old --timeout 2m`, 0, restart, patched)
	if strings.Index(out, restart) > strings.Index(out, patched) {
		a.t.Error("apply announces the restart after it has changed the Gateway")
	}
	a.await("internal", enforced)
	out = a.run(`old=$(`+pod+`); own cart; k rollout status deployment/cart-waypoint; [ "$old" = "$(`+pod+`)" ]`, 0)
	if strings.Contains(out, restart) {
		a.t.Error("a repeated apply announces a restart")
	}
	// This label is from the manifest that "kubectl apply" has deployed.
	a.run("k get gateway.gateway.networking.k8s.io cart-waypoint --show-labels", 0, "state=extra")
}

// tcpCache adds a TCP Service, which the waypoint's policy on methods would close.
func (a *accountTest) tcpCache() {
	const closed = "port 9000 of Service tcp-cache/cache is closed to every client"
	a.run(`enroll; own cart; guard cart-waypoint
		object v1 Service cache "selector: {app: cart}, ports: [{name: tcp, port: 9000, targetPort: 5001}]"`, 0)
	a.await("cart", enforced)
	a.awaitEcho("cache")
	a.run("w status cart-waypoint", 1, "The repair needs --force", closed)
	a.run("own cart", 2, closed, "give it the label istio.io/use-waypoint=waypoint")
	a.awaitEcho("cache")
	a.run("exempt cache cart-waypoint; own cart; w status cart-waypoint --wait 30s", 0, "left out: Service tcp-cache/cache")
	a.awaitEcho("cache")
	a.await("cart", enforced)
}

// adminService adds a Service for one client, which the waypoint's policy would
// open to all.
func (a *accountTest) adminService() {
	const opened, denied = "Service admin-service/admin: DENIED -> ALLOWED", "403 403"
	a.run(`enroll; own cart; guard cart-waypoint; service admin
		policy admin "$(on Service admin), rules: [{from: [{source: {principals: [cluster.local/ns/$NS/sa/ops]}}]}]"`, 0)
	a.await("admin", denied)
	a.run("w status cart-waypoint", 0, "The repair needs --force", opened)
	a.run("repair cart-waypoint", 0)
	a.run("own cart", 2, "unsafe: "+opened)
	a.run("w canary 100% --service-account cart --yes", 2, "unsafe: "+opened)
	a.await("admin", denied)
	a.run("exempt admin cart-waypoint; own cart; w status cart-waypoint --wait 30s", 0, "left out: Service admin-service/admin")
	a.await("admin", denied)
	a.await("cart", enforced)
}

// tightenedService takes a policy away from the account's waypoint on purpose.
func (a *accountTest) tightenedService() {
	const team = `policy team "$(on Gateway waypoint), rules: [{from: [{source: {namespaces: [$NS]}}]}]"`
	const opened = "Service tightened/cart: DENIED -> ALLOWED"
	a.run("enroll; "+team+"; own cart; read_only; "+team, 0)
	a.await("cart", enforced)
	a.run("w status cart-waypoint", 1, "The repair needs --force: "+opened)
	a.run("own cart", 2, "unsafe: "+opened, "use --force", "gowaypoint.io/moved=false")
	a.run("k annotate service cart --overwrite gowaypoint.io/moved=false; own cart; w status cart-waypoint --wait 30s", 0)
	a.await("cart", enforced)
}

// discountFunctions set a header in the route of the Service cart. hold makes its
// value invalid, and waits until the named waypoint reports that.
const discountFunctions = `
discount() { object gateway.networking.k8s.io/v1 HTTPRoute cart "parentRefs: [{kind: Service, group: '', name: cart}],
	rules: [{filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-discount, value: '$1'}]}}],
	backendRefs: [{name: cart, port: 80}]}]"; }
hold() { discount 50%; for i in $(seq 30); do grep -A1 "are held" <(w status $1) && return; sleep 1; done; return 1; }
`

// heldService upgrades a waypoint that serves the version of a route from before
// a mistake.
func (a *accountTest) heldService() {
	const mistake, restart = "unsafe: HTTPRoute held/cart: ", "would replace the pods of waypoint held/cart-waypoint"
	a.run(discountFunctions+"own cart; discount half", 0)
	a.await("cart", unenforced)
	a.run(discountFunctions+"hold cart-waypoint", 0, "NO   HTTPRoute held/cart: ")
	if out := a.run("w switch cart-waypoint --image $NEXT", 2, mistake, restart); strings.Count(out, "x-discount") != 1 {
		a.t.Error("switch does not report the mistake exactly once")
	}
	a.run("w switch cart-waypoint --revert", 2, mistake, restart)
	a.run("IMAGE=$NEXT own cart", 2, mistake, restart)
	a.run("own cart", 0)
	a.await("cart", unenforced)
	a.run(discountFunctions+"discount half; w status cart-waypoint --wait 30s; w switch cart-waypoint --image $NEXT --verify 0", 0)
	a.await("cart", unenforced)
}

// heldServiceStays tries to move a held Service to its own waypoint, and back. A
// Service whose name is a prefix of the held one's can move.
func (a *accountTest) heldServiceStays() {
	const mistake, move = "unsafe: HTTPRoute held-move/cart: ", "would move Service held-move/cart away from waypoint held-move/"
	a.run(discountFunctions+"enroll; app car; expose car; discount half; w status --wait 30s", 0)
	a.await("cart", unenforced)
	a.run(discountFunctions+"hold waypoint", 0)
	a.run("own cart", 2, mistake, move+"waypoint")
	a.run("own cart --canary 10%", 2, mistake, move+"waypoint")
	a.run("w delete waypoint --yes", 2, mistake, move+"waypoint")
	a.run("own car", 0)
	a.await("car", unenforced)
	a.await("cart", unenforced)

	a.run(discountFunctions+"discount half; w status waypoint --wait 30s; own cart; hold cart-waypoint", 0)
	a.run("w canary 0% --service-account cart --yes", 2, mistake, move+"cart-waypoint")
	a.run("w canary 50% --service-account cart --yes", 2, mistake, move+"cart-waypoint")
	a.run("w delete cart-waypoint --yes", 2, mistake, move+"cart-waypoint")
	a.await("cart", unenforced)
	a.run("w canary 0% --service-account cart --yes --force", 0)
	a.await("cart", "500 500")
}

// envoyWithRejectedListener tries to move a Service from and to an Envoy that has
// rejected a route. Once the route is reverted or corrected, the Service can move.
func (a *accountTest) envoyWithRejectedListener() {
	const unsafe = "unsafe: waypoint held-envoy/waypoint runs Envoy, which has rejected"
	// rejections waits until Envoy has the given number of rejected listeners.
	const functions = discountFunctions + `
rejections() {
	for i in $(seq 30); do
		dump=$(k exec deploy/waypoint -- pilot-agent request GET config_dump?resource=dynamic_listeners)
		[ "$(grep -c '"error_state"' <<<"$dump")" = $1 ] && return
		sleep 1
	done
	return 1
}
`
	image, err := EnvoyImage(a.ctx)
	testutil.NoError(a.t, err)
	defer a.PodRunner.AddImage(a.defaultProxyImage, image)()
	a.run(functions+"IMAGE="+a.defaultProxyImage+" enroll; app web; expose web; discount half; w status --wait 1m", 0, "runs Envoy")
	a.await("cart", unenforced)

	a.run(functions+"discount 50%; rejections 1", 0)
	out := a.run("own cart", 2, unsafe, "waypoint preflight waypoint -n held-envoy")
	_, preflight, _ := strings.Cut(out, "this command names: ")
	preflight, _, _ = strings.Cut(preflight, "\n")
	a.run(preflight, 1, "x-discount")
	a.run("own cart --canary 10%", 2, unsafe)
	a.await("cart", unenforced)

	a.run(functions+"discount half; rejections 0; own web; discount 50%; rejections 1", 0)
	a.run("w canary 0% --service-account web --yes", 2, unsafe)
	a.run("w delete web-waypoint --yes", 2, unsafe)
	a.await("web", unenforced)
	a.await("cart", unenforced)

	a.run(functions+"discount 50%%; rejections 0; w canary 0% --service-account web --yes", 0)
	a.await("web", unenforced)
	a.await("cart", unenforced)
}

// podsAdmitWaypoint follows the hint of status for pods that deny their first waypoint.
func (a *accountTest) podsAdmitWaypoint() {
	const warning = "warn the waypoint enforces no ALLOW policy for Service admitted/cart."
	a.run(`pods ALLOW "principals: [cluster.local/ns/web/sa/front]"; enroll`, 0)
	a.run("w status", 1, "Admit the principal cluster.local/ns/admitted/sa/waypoint", "first copy their policies' rules")
	a.run(`pods ALLOW "principals: [cluster.local/ns/web/sa/front, cluster.local/ns/$NS/sa/waypoint]"`, 0)
	a.await("cart", unenforced)
	a.run("w status --wait 30s", 0, warning)
	a.run(`policy callers "$(on Service cart), rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]}]"`, 0)
	a.await("cart", "403 403")
	if out := a.run("w status --wait 30s", 0); strings.Contains(out, warning) {
		a.t.Error("status still warns after the Service has got a policy")
	}
}

func (a *accountTest) onlyAccounts() {
	a.run("enroll; guard waypoint; app pay; expose pay; own cart; own pay", 0)
	a.run("w switch --image $NEXT --verify 0", 0, "run: waypoint switch cart-waypoint", "run: waypoint switch pay-waypoint")
	a.run("w status cart-waypoint", 0, "running image: "+WaypointImage)
	a.run("w canary 0% --service-account pay --yes; w status pay-waypoint --wait 30s; repair pay-waypoint", 0)
	a.run("w delete waypoint --yes; w status", 0, "Waypoint only-accounts/cart-waypoint", "Waypoint only-accounts/pay-waypoint")
	a.run("w switch --image $NEXT", 2, "has no default waypoint")
	a.run("printed w switch --image $NEXT; w status pay-waypoint", 0, "running image: "+SlowWaypointImage)
	a.run("w delete cart-waypoint --yes", 2, "unsafe: ")
	a.await("cart", enforced)
	a.await("pay", enforced)
	a.run("guard waypoint; w status", 1)
}

func (a *accountTest) statefulSet() {
	a.run(`enroll all; guard waypoint; app db StatefulSet; expose db ", clusterIP: None"; own db --for all; k rollout status statefulset/db`, 0)
	a.await("pod/db-0", enforced)
	a.run("IMAGE=$NEXT own db", 0) // keeps the traffic type
	a.await("pod/db-0", enforced)
	if out := a.run("own db --for service", 2, "pass --for all"); strings.Contains(out, "delete the policies") {
		a.t.Error("apply with a narrower --for advises deleting the policies")
	}
	a.run("guard waypoint", 0)
	a.await("pod/db-0", unenforced)
	a.run("w status db-waypoint", 1, "Workload stateful/db has moved")
	a.run("w status", 1, "Workload stateful/db has moved")
	a.run("repair db-waypoint", 0)
	a.await("pod/db-0", enforced)
	a.run("k scale statefulset/db --replicas 0; k wait --for=delete pod/db-0; own db --for all", 0, "left out: StatefulSet db has no pods")
	a.run("w delete db-waypoint --yes; k scale statefulset/db --replicas 1; k rollout status statefulset/db", 0)
	a.await("pod/db-0", enforced)
}

func (a *accountTest) newAccount() {
	a.run(`enroll; own cart; guard cart-waypoint; k create serviceaccount basket
		k set serviceaccount deployment/cart basket; k rollout status deployment/cart
		own basket; w delete cart-waypoint --yes; w status basket-waypoint --wait 30s`, 0)
	a.await("cart", enforced)
	a.run("k delete authorizationpolicy read; w delete basket-waypoint --yes; w status --wait 30s", 0, "Service cart uses the waypoint")
	a.await("cart", unenforced)
}

// keptConnections sends POSTs, which a client does not retry, between moves.
func (a *accountTest) keptConnections() {
	a.run("enroll; gateway other; guard other", 0)
	clients := []*http.Client{a.client("cart", true), a.client("cart", true), a.client("cart", true)}
	for i := range 5 {
		waypoint, old, want := "waypoint", "other", unenforced
		if i%2 == 1 {
			waypoint, old = old, waypoint
			want = enforced
		}
		a.run("k label service cart --overwrite istio.io/use-waypoint="+waypoint, 0)
		a.run("while k exec deploy/"+old+" -- pilot-agent request GET config_dump?resource=dynamic_listeners | grep -q cart.$NS; do sleep 1; done", 0)
		a.await("cart", want)
		for _, client := range clients {
			if r := sendHello(client, http.MethodPost); r.err != nil || !strings.HasSuffix(want, fmt.Sprint(r.status)) {
				a.t.Errorf("POST after move %d: got %s, want the second status of %s", i, r, want)
			}
		}
	}
}

func (a *accountTest) defaultImage() {
	a.run("enroll; guard waypoint", 0)
	page := testutil.ReadFile(a.t, "../../docs/getting-started/install.md")
	configMap := docManifestPattern.FindStringSubmatch(page)[1]
	const older = "kubectl -n istio-system %s configmap defaults"
	a.run(fmt.Sprintf(older+"; "+older+" gateway.istio.io/defaults-for-class=istio-waypoint", "create", "label"), 0)
	a.applyManifestsWithCleanup(a.ctx, a.t, strings.ReplaceAll(configMap, "registry.example/gowaypoint/waypoint:0.1.0", SlowWaypointImage))
	a.run("w apply --service-account cart", 2, "--image is required")
	a.run("w switch --image $NEXT --dry-run; w status --wait 30s", 0, "running image: "+WaypointImage)

	a.run(fmt.Sprintf(older, "delete")+"; k wait deployment/waypoint --for=jsonpath={.spec.template.spec.containers[0].image}=$NEXT", 0)
	const overridden = "ConfigMap istio-system/gowaypoint overrides"
	// The Gateway is deployed with kubectl apply, so the hint is an edit of its manifest.
	const hint = `merge {"metadata":{"annotations":{"sidecar.istio.io/proxyImage":null}}} into the manifest of Gateway waypoint`
	a.run("w status --wait 2m", 0, overridden, hint)
	if out := a.run("ANNOTATIONS= gateway waypoint; w status --wait 2m", 0); strings.Contains(out, overridden) {
		a.t.Error("status still warns after the edit that it suggested")
	}
	a.run("own cart", 2, "would have no effect")
	if out := a.run("w apply --service-account cart --verify 0 --yes", 0); strings.Contains(out, "runs Envoy") {
		a.t.Error("apply takes the default image for Envoy")
	}
	a.await("cart", enforced)
}
