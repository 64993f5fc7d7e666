//go:build lab

package lab

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// testDefaults runs commands without optional flags, in states in which a wrong default
// would leave a Service open or broken.
func (mt *meshTest) testDefaults(ctx context.Context, t *testing.T) {
	for namespace, test := range map[string]func(*accountTest){
		"opted-out":       (*accountTest).optedOutService,
		"first-waypoint":  (*accountTest).firstWaypointRejectsClient,
		"context":         (*accountTest).namespaceOfContext,
		"repeated":        (*accountTest).repeatedApply,
		"database":        (*accountTest).databasePort,
		"inherited":       (*accountTest).inheritedWaypoint,
		"viewer":          (*accountTest).statusAsViewer,
		"on-delete":       (*accountTest).podsThatDoNotRestart,
		"everybody-reads": (*accountTest).policyForEveryClient,
	} {
		t.Run(namespace, func(t *testing.T) { test(mt.newAccountTest(ctx, t, namespace)) })
	}
}

func (a *accountTest) optedOutService() {
	a.run(`enroll; guard waypoint; LABELS=", istio.io/use-waypoint: none" service direct`, 0)
	a.run("own cart", 0, "left out: Service "+a.namespace+"/direct has the label istio.io/use-waypoint=none")
	a.await("cart", enforced)
	a.await("direct", unenforced)
}

// firstWaypointRejectsClient has a client that speaks HTTP/1.0, as nginx does by default.
func (a *accountTest) firstWaypointRejectsClient() {
	address, err := a.VIP(a.ctx, a.namespace, "cart", 80)
	testutil.NoError(a.t, err)
	a.await("cart", unenforced)
	dialer := a.dialer()
	traffic, stop := context.WithCancel(a.ctx)
	defer stop()
	go func() {
		for tick := time.Tick(50 * time.Millisecond); traffic.Err() == nil; <-tick {
			sendHTTP10(traffic, dialer, address)
		}
	}()
	a.run("w apply --service-account cart --image $IMAGE --yes", 255, "bad_request", "The labels were restored")
	stop()
	a.run(`k get service cart -o 'jsonpath=[{.metadata.labels.istio\.io/use-waypoint}]'`, 0, "[]")
	a.run("printed own cart", 0, "deployment.apps/cart restarted")
}

// sendHTTP10 sends one request. It ignores errors, which the command's verdict shows.
func sendHTTP10(ctx context.Context, dialer PodMeshDialer, address string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := dialer.Connect(ctx, address)
	if err != nil {
		return
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	_, _ = io.WriteString(conn, "GET /hello HTTP/1.0\r\nHost: cart\r\n\r\n")
	_, _ = conn.Read(make([]byte, 1024))
}

func (a *accountTest) namespaceOfContext() {
	const inContext = `export KUBECONFIG=$(f=$(mktemp); kubectl config view --raw >$f; echo $f)
		kubectl config set-context --current --namespace $NS
		`
	a.run(inContext+"waypoint switch --image $NEXT", 2, "Using namespace "+a.namespace)
	a.run("enroll; k scale deployment/waypoint --replicas 0", 0)
	a.run(inContext+"waypoint status", 1, "Using namespace "+a.namespace)
}

func (a *accountTest) repeatedApply() {
	const state = `k get gateway.gateway.networking.k8s.io/cart-waypoint deployment/cart-waypoint -o jsonpath='{..generation}'
		k get service/cart -o jsonpath='{.metadata.labels} {.metadata.annotations}'`
	a.run("enroll; own cart --canary 10%; w apply --service-account cart --image $NEXT --verify 0 --yes", 0)
	before := a.run(state, 0, `"istio.io/use-waypoint-canary-weight":"10"`, `"istio.io/use-waypoint-canary":"cart-waypoint"`)
	a.run("w apply --service-account cart --verify 0 --yes", 0)
	if after := a.run(state, 0); after != before {
		a.t.Errorf("a repeated apply changes the state from\n%s\nto\n%s", before, after)
	}
}

func (a *accountTest) databasePort() {
	a.run(`enroll; object v1 Service db "selector: {app: cart}, ports: [{name: postgres, port: 5432, targetPort: 5001}]"
		policy admin "$(on Gateway waypoint), action: DENY, rules: [{to: [{operation: {paths: ['/admin*']}}]}]"`, 0)
	a.run("w status", 1, "port 5432 of Service "+a.namespace+"/db is closed to every client")
	a.run("w authz check --cluster --source deploy/client --for Service/$NS/db", 1, "DENY")
	a.run("w authz lint --cluster", 1, "[l7-on-tcp-port]")
}

func (a *accountTest) inheritedWaypoint() {
	a.run("enroll; own cart; kubectl label namespace $NS --overwrite istio.io/use-waypoint=cart-waypoint", 0)
	out := a.run("w canary 0% --service-account cart --yes", 2, "would still use waypoint cart-waypoint")
	next := strings.Split(out, `"`)[1]
	a.run(next+" --verify 0 --yes; w status waypoint --wait 1m", 0, "Service cart uses the waypoint")
}

func (a *accountTest) statusAsViewer() {
	a.run(`enroll; k create role viewer --verb=get,list --resource='pods,services,deployments,*.gateway.networking.k8s.io,*.security.istio.io'
		k create rolebinding viewer --role=viewer --user=viewer`, 0)
	a.run("w status --kubectl kubectl,--as,viewer", 1, "cannot query the replicas", "pods/portforward")
}

func (a *accountTest) podsThatDoNotRestart() {
	a.run(`enroll; guard waypoint; app db StatefulSet; expose db
		k patch statefulset db -p '{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}'`, 0)
	if out := a.run("own db --for all", 0, "kubectl delete pod db-0"); strings.Contains(out, "the pods will restart") {
		a.t.Error("apply announces a restart")
	}
	a.await("pod/db-0", enforced)
	a.run("w status db-waypoint --wait 1m; w canary 0% --service-account db --force --timeout 30s --yes", 0)
	a.await("pod/db-0", unenforced)
}

func (a *accountTest) policyForEveryClient() {
	a.run(`enroll; guard waypoint; policy nothing "$(on Gateway waypoint)"; pods ALLOW "principals: [cluster.local/ns/$NS/sa/waypoint]"`, 0)
	a.run("w status --wait 1m", 0, "leaves Service "+a.namespace+"/cart open to every client")
}
