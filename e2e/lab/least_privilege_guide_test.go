//go:build lab

package lab

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// leastPrivilegeMesh has a called Service, an unused alias of it, and three workloads
// without a Service. The ReplicaSet report-5d8f stands for that of an Argo Rollout.
const leastPrivilegeMesh = `
kubectl create namespace $NS
kubectl label namespace $NS istio.io/dataplane-mode=ambient
app cart; expose cart; service cart-v1
pods_of() {
	object apps/v1 $1 $2 "selector: {matchLabels: {app: $3}}, template: {
		metadata: {labels: {app: $3$4}, annotations: {prometheus.io/port: '9090'}},
		spec: {containers: [{name: main, image: '` + HelloV1Image + `', args: [pause]}]}}, replicas: 2"
	k wait --for=jsonpath={.status.replicas}=2 $1/$2
}
pods_of StatefulSet db db
pods_of ReplicaSet worker worker
pods_of ReplicaSet report-5d8f report ", rollouts-pod-template-hash: 5d8f"
`

// sharedWaypoint makes $NS use a waypoint in $NS-infra, together with the Service
// ledger of $NS-team.
const sharedWaypoint = `
for name in $NS-infra $NS-team; do
	kubectl create namespace $name
	kubectl label namespace $name istio.io/dataplane-mode=ambient
done
(NS=$NS-infra; object gateway.networking.k8s.io/v1 Gateway waypoint "gatewayClassName: istio-waypoint,
	listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {from: All}}}]")
kubectl label namespace $NS $NS-team istio.io/use-waypoint=waypoint istio.io/use-waypoint-namespace=$NS-infra
(NS=$NS-team; app ledger; expose ledger)
`

// getFromWeb is the rule of an existing policy, whose restriction must survive.
const getFromWeb = `rules: [{from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [GET]}}]}]`

// A guideLayout is a cluster on which a reader follows the least-privilege guide.
type guideLayout struct {
	namespace string
	setup     string // runs after leastPrivilegeMesh
	isShared  bool
	// check runs after step 2, and may be nil. follow runs the rest of the guide.
	check, follow func(*guideReader)
}

func (l guideLayout) waypointNamespace() string {
	if l.isShared {
		return l.namespace + "-infra"
	}
	return l.namespace
}

// testLeastPrivilegeGuide runs the commands of docs/guides/least-privilege.md. The
// simulated ztunnel has no metrics, so Prometheus gets a generated history.
func (mt *meshTest) testLeastPrivilegeGuide(ctx context.Context, t *testing.T) {
	layouts := []guideLayout{
		{
			namespace: "own-waypoint",
			setup:     "enroll",
			check:     (*guideReader).checkCronJob,
			follow:    (*guideReader).finishAndRollBack,
		},
		{
			namespace: "shared-gateway",
			setup:     sharedWaypoint + `(NS=$NS-infra; policy read "$(on Gateway waypoint), ` + getFromWeb + `")`,
			isShared:  true,
			check:     (*guideReader).checkRestrictedUser,
			follow:    (*guideReader).finish,
		},
		{
			namespace: "mesh-wide",
			setup: `enroll; (NS=istio-system; policy mesh-wide "$(on GatewayClass istio-waypoint), ` + getFromWeb + `"
				policy mesh-wide-ports "rules: [{from: [{source: {namespaces: [mesh-wide]}}], to: [{operation: {ports: ['5000']}}]},
					{to: [{operation: {ports: ['9090']}}]}]")`,
			follow: (*guideReader).finish,
		},
		{
			namespace: "second-team",
			setup:     sharedWaypoint,
			isShared:  true,
			check:     (*guideReader).checkOtherTeam,
			follow:    (*guideReader).finish,
		},
		{
			namespace: "second-attempt",
			setup:     `enroll; policy read "$(on Service cart), ` + getFromWeb + `"`,
			follow:    (*guideReader).repeat,
		},
	}
	startPrometheusWithCalls(t, layouts)
	page := testutil.ReadFile(t, "../../docs/guides/least-privilege.md")
	for _, l := range layouts {
		t.Run(l.namespace, func(t *testing.T) {
			g := &guideReader{
				accountTest: &accountTest{mt, ctx, t, l.namespace},
				layout:      l,
				page:        strings.ReplaceAll(page, "shop", l.namespace),
				dir:         t.TempDir(),
			}
			t.Cleanup(func() {
				g.run("kubectl delete authorizationpolicy -n istio-system -l state=extra\n"+
					"kubectl delete namespace --wait=false --ignore-not-found $NS $NS-infra $NS-team", 0)
			})
			g.run("set -e\n"+leastPrivilegeMesh+l.setup, 0)
			g.allowed = g.decide()
			g.generate()
			if l.check != nil {
				l.check(g)
			}
			l.follow(g)
		})
	}
}

// startPrometheusWithCalls starts Prometheus on the guide's port, with 15 days of calls
// for each layout. The lab has a network of its own, so the port is free.
func startPrometheusWithCalls(t *testing.T, layouts []guideLayout) {
	var samples strings.Builder
	add := func(format string, args ...any) {
		// The last samples are in the future, so that they stay current during the test.
		start := time.Now().Add(-15*24*time.Hour + time.Hour)
		for i := range 15 * 24 * 6 {
			fmt.Fprintf(&samples, format, args...)
			fmt.Fprintf(&samples, " %d %d\n", i+1, start.Add(time.Duration(i)*10*time.Minute).Unix())
		}
	}
	add(`istio_build{component="ztunnel"}`)
	for _, l := range layouts {
		pod := fmt.Sprintf(`namespace=%q,pod="waypoint-6f-a"`, l.waypointNamespace())
		waypoint := "spiffe://cluster.local/ns/" + l.waypointNamespace() + "/sa/waypoint"
		cart := "spiffe://cluster.local/ns/" + l.namespace + "/sa/cart"
		request := func(client, service, namespace string) {
			add(`istio_requests_total{reporter="waypoint",source_principal="spiffe://cluster.local/ns/web/sa/%s",`+
				`destination_service="%s.%s.svc.cluster.local",destination_service_namespace=%[3]q,`+
				`destination_workload=%[2]q,destination_workload_namespace=%[3]q,response_code="200",response_flags="-",%s}`,
				client, service, namespace, pod)
		}
		connection := func(principal, client, service, workload string) {
			add(`istio_tcp_connections_opened_total{reporter="destination",source_principal=%q,source_workload=%q,`+
				`source_workload_namespace="web",destination_service=%q,destination_workload=%q,`+
				`destination_workload_namespace=%q,response_flags="-"}`, principal, client, service, workload, l.namespace)
		}
		add(`istio_build{component="proxy",%s}`, pod)
		request("front", "cart", l.namespace)
		connection(waypoint, "waypoint", "cart."+l.namespace+".svc.cluster.local", "cart")
		connection(cart, "cart", "unknown", "db")
		connection(cart, "cart", "unknown", "worker")
		connection("unknown", "prometheus", "unknown", "report")
		if l.isShared {
			request("accountant", "ledger", l.namespace+"-team")
		}
	}
	dir := t.TempDir()
	testutil.WriteFile(t, filepath.Join(dir, "samples.txt"), samples.String()+"# EOF\n")
	testutil.WriteFile(t, filepath.Join(dir, "prometheus.yml"), "")
	command := func(line string) *exec.Cmd {
		words := strings.Fields(line)
		cmd := exec.CommandContext(t.Context(), words[0], words[1:]...)
		cmd.Dir = dir
		return cmd
	}
	if out, err := command("promtool tsdb create-blocks-from openmetrics --max-block-duration=500h samples.txt data").CombinedOutput(); err != nil {
		t.Fatalf("promtool: %v\n%s", err, out)
	}
	server := command("prometheus --config.file=prometheus.yml --storage.tsdb.path=data --storage.tsdb.retention.time=60d " +
		"--web.listen-address=127.0.0.1:9090")
	testutil.NoError(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() }) // the test's context has killed it
	testutil.Eventually(t, "Prometheus to become ready", func() error { return command("curl -sf http://localhost:9090/-/ready").Run() })
}

// A guideReader follows the guide in one namespace.
type guideReader struct {
	*accountTest
	layout    guideLayout
	page, dir string
	// allowed holds the latest decision for each call.
	allowed map[string]bool
}

// The calls are flags of "waypoint authz check".
var (
	observedCalls = []string{
		"--for Service/$NS/cart --source web/front",
		"--for Workload/$NS/db --source $NS/cart --port 5000",
		"--for Workload/$NS/worker --source $NS/cart --port 5000",
		"--for Workload/$NS/report --port 9090",
	}
	strangersCalls = []string{
		"--for Service/$NS/cart --source stranger/default",
		"--for Workload/$NS/cart --source stranger/default --port 5000",
		"--for Workload/$NS/db --source stranger/default --port 5000",
		"--for Workload/$NS/worker --source stranger/default --port 5000",
		"--for Workload/$NS/report --source stranger/default --port 5000",
	}
	// An existing policy may deny these.
	restrictedCalls = []string{
		"--for Service/$NS/cart --source web/front --method POST",
		"--for Workload/$NS/db --source $NS/cart --port 5001",
	}
)

const (
	strangerAtAlias = "--for Service/$NS/cart-v1 --source stranger/default"
	otherTeamsCall  = "--for Service/$NS-team/ledger --source web/accountant"
)

// decide reports for each call whether the cluster allows it.
func (g *guideReader) decide() map[string]bool {
	g.t.Helper()
	calls := slices.Concat(observedCalls, strangersCalls, restrictedCalls, []string{strangerAtAlias})
	if g.layout.isShared {
		calls = append(calls, otherTeamsCall)
	}
	allowed := map[string]bool{}
	for _, call := range calls {
		out, err := g.RunShellCommand(g.ctx, "NS="+g.namespace+"; waypoint authz check --cluster "+call)
		if err != nil && !strings.HasPrefix(out, "DENY") {
			g.t.Fatalf("check %s: %v\n%s", call, err, out)
		}
		allowed[call] = err == nil
	}
	return allowed
}

// verify checks that the cluster allows every observed call, none of denied, and nothing
// that it denied at the previous check.
func (g *guideReader) verify(stage string, denied ...string) {
	g.t.Helper()
	before := g.allowed
	g.allowed = g.decide()
	for call, isAllowed := range g.allowed {
		switch {
		case isAllowed && !before[call]:
			g.t.Errorf("%s, this call is newly allowed: %s", stage, call)
		case isAllowed && slices.Contains(denied, call):
			g.t.Errorf("%s, a stranger's call is allowed: %s", stage, call)
		case !isAllowed && (slices.Contains(observedCalls, call) || call == otherTeamsCall):
			g.t.Errorf("%s, an observed call is denied: %s", stage, call)
		}
	}
}

// find returns the first submatch of pattern in the guide.
func (g *guideReader) find(pattern string) string {
	g.t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(g.page)
	if m == nil {
		g.t.Fatalf("the guide has no match for %q", pattern)
	}
	return m[1]
}

// block returns the guide's code block that contains text.
func (g *guideReader) block(language, text string) string {
	g.t.Helper()
	return strings.TrimSpace(g.find("```" + language + "\n([^`]*" + regexp.QuoteMeta(text) + "[^`]*)```"))
}

// runInDir runs a script in the reader's directory.
func (g *guideReader) runInDir(script string, code int, texts ...string) string {
	g.t.Helper()
	return g.run("cd "+g.dir+"\n"+script, code, texts...)
}

func (g *guideReader) ready(flags string, code int, texts ...string) string {
	g.t.Helper()
	return g.runInDir(g.block("sh", "authz ready")+" "+flags+" 2>/dev/null", code, texts...)
}

// generate runs steps 1 and 2.
func (g *guideReader) generate() {
	g.runInDir(g.block("sh", "authz observe"), 0)
	g.runInDir(g.block("sh", "authz suggest"), 0)
	g.runInDir(g.find("Apply them with `([^`]*)`"), 0)
}

// enforce runs steps 3 and 4.
func (g *guideReader) enforce() {
	g.ready("", 0, "READY        Service/"+g.namespace+"/cart (callers seen: 1)", "READY        Workload/"+g.namespace+"/report ")
	g.runInDir(g.block("sh", "sed "), 0)
	policies := testutil.ReadFile(g.t, filepath.Join(g.dir, "policies", g.namespace+".yaml"))
	for _, m := range regexp.MustCompile(`# Replaces [^/]*/(\S+)`).FindAllStringSubmatch(policies, -1) {
		g.runInDir(strings.ReplaceAll(g.block("sh", "NAME"), "NAME", m[1]), 0)
	}
	g.verify("after step 4", strangersCalls...)
}

// finish runs steps 3 to 5.
func (g *guideReader) finish() {
	g.enforce()
	closeServices := "allow-nothing-at-waypoint"
	if g.layout.isShared {
		closeServices = "allow-nothing-at-services"
	}
	for _, name := range []string{closeServices, "allow-nothing-at-pods"} {
		testutil.WriteFile(g.t, filepath.Join(g.dir, "policies", name+".yaml"), g.block("yaml", name))
	}
	g.runInDir(g.find("1. Run `([^`]*)`, and wait"), 0)
	unused := "CANNOT TELL  Service/" + g.namespace + "/cart-v1 "
	out := g.ready("", 2, unused)
	if strings.Count(out, "CANNOT TELL") != 1 || strings.Contains(out, "NOT YET") || strings.Contains(out, "open to every client") {
		g.t.Errorf("ready reports more than the unused Service:\n%s", out)
	}
	g.runInDir(g.block("sh", "sed "), 0)
	g.verify("after step 5", append([]string{strangerAtAlias}, strangersCalls...)...)
}

// rollBack runs the guide's rollback, which must restore the given decisions.
func (g *guideReader) rollBack(want map[string]bool) {
	g.runInDir(g.block("sh", "kubectl delete -f policies/"), 0)
	if g.allowed = g.decide(); !maps.Equal(g.allowed, want) {
		g.t.Errorf("after the rollback, the decisions are %v, want %v", g.allowed, want)
	}
}

func (g *guideReader) finishAndRollBack() {
	original := g.allowed
	g.finish()
	g.rollBack(original)
}

// repeat rolls back after the last step, and follows the guide again. Later attempts
// replace the generated policies, and are rolled back too.
func (g *guideReader) repeat() {
	g.finishAndRollBack()
	g.generate()
	g.finish()
	closed := g.allowed
	for range 2 {
		g.dir = g.t.TempDir()
		g.generate()
		g.verify("in the dry run of a later attempt")
		g.enforce()
	}
	g.rollBack(closed)
}

// checkCronJob verifies that only the namespace's own rare CronJob affects the status.
func (g *guideReader) checkCronJob() {
	const create = "kubectl create cronjob monthly --image=job --schedule='0 3 1 * *' -n "
	g.run(create+"default; "+create+"$NS", 0)
	g.t.Cleanup(func() { g.run("kubectl delete cronjob monthly -n default", 0) })
	g.ready("", 2, "CronJob "+g.namespace+"/monthly")
	g.run("k delete cronjob monthly", 0)
}

// checkRestrictedUser verifies the report for a user who may read only the namespace.
func (g *guideReader) checkRestrictedUser() {
	const asReader = "--kubectl kubectl,--as,reader"
	g.run("k create role reader --verb=get,list --resource='*.*'; k create rolebinding reader --role=reader --user=reader", 0)
	g.ready(asReader, 2, "CANNOT TELL  Service/"+g.namespace+"/cart ",
		"namespace istio-system could not be read", "namespace "+g.namespace+"-infra could not be read")
	// The generated rule on methods cannot be decided without the policy that it keeps.
	g.ready(asReader+" --allow-widening", 2, "READY        Workload/"+g.namespace+"/db ")
}

// checkOtherTeam verifies that another team's dry run, which would deny its own caller,
// does not change the report.
func (g *guideReader) checkOtherTeam() {
	before := g.ready("", 0)
	g.run(`NS=$NS-team; ANNOTATIONS="istio.io/dry-run: 'true'" policy nothing "$(on Service ledger)"`, 0)
	if after := g.ready("", 0); after != before || strings.Contains(after, "ledger") {
		g.t.Errorf("the report with the other team's dry run is:\n%s\nwant:\n%s", after, before)
	}
}
