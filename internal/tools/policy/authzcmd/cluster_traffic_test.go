package authzcmd

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These tests cover suggest, replay and ready with --cluster. The lab follows the
// least-privilege guide against a real API server.

const sharedLabels = useWaypointLabels + ", istio.io/use-waypoint-namespace: infra"

// sharedCluster has the Services shop/cart and team/ledger, which share a waypoint.
func sharedCluster(more ...string) []string {
	return append([]string{
		shopNamespaceYAML(sharedLabels),
		objectYAML("v1", "Namespace", "team", sharedLabels, ""),
		gatewayYAML("infra/waypoint", "istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE, "+
			"allowedRoutes: {namespaces: {from: All}}}]", ""),
		serviceYAML("cart", ""),
		livePod("cart", "cart", "{name: app}"),
		objectYAML("v1", "Service", "team/ledger", "", "selector: {app: ledger}, ports: [{name: http, port: 80}]"),
	}, more...)
}

func ownedPod(name, owner, labels, address string) string {
	return "{apiVersion: v1, kind: Pod, metadata: {name: " + name + ", namespace: shop, labels: {" + labels +
		"}, ownerReferences: [{" + owner + "}]}, spec: {serviceAccountName: own, containers: [{name: app}]}, status: {podIP: " + address + "}}"
}

// forbidding returns flags, a result of fakeKubectl, for a user who may not list resource.
func forbidding(t *testing.T, flags, resource, group string) string {
	t.Helper()
	return editKubectl(t, flags, "config*)", fmt.Sprintf(`*%s*)
echo 'cannot list resource "%[1]s" in API group "%s"' >&2; exit 1 ;;
config*)`, resource, group))
}

func TestSuggestReadsCluster(t *testing.T) {
	const onlyGET = ", rules: [{to: [{operation: {methods: [GET]}}]}]"
	call := strings.Replace(waypointCallLine, "shop/waypoint", "infra/waypoint", 1)
	toPods := func(workload string) string {
		return strings.Replace(podCallLine(frontPrincipal), `"service":"cart.shop.svc.cluster.local","workload":"cart"`,
			`"workload":"`+workload+`"`, 1)
	}
	selects := func(app string) string { return "matchLabels:\n      app: " + app + "\n  rules:" }
	pods := fakeKubectl(t, sharedCluster(
		ownedPod("db-0", "kind: StatefulSet, name: db", "app: db, statefulset.kubernetes.io/pod-name: db-0", "10.0.0.1"),
		ownedPod("db-1", "kind: StatefulSet, name: db", "app: db, statefulset.kubernetes.io/pod-name: db-1", "10.0.0.2"),
		ownedPod("a", "kind: ReplicaSet, name: report-7c", "app: report, version: v1, rollouts-pod-template-hash: 7c", "10.0.0.3"),
		ownedPod("b", "kind: ReplicaSet, name: report-8d", "app: report, version: v2, rollouts-pod-template-hash: 8d", "10.0.0.4"),
		ownedPod("c", "kind: ReplicaSet, name: worker", "app: worker", "10.0.0.5"))...)
	route := objectYAML("gateway.networking.k8s.io/v1", "HTTPRoute", "team/r", "",
		"parentRefs: [{kind: Service, group: '', name: ledger}], rules: [{backendRefs: [{name: cart, namespace: shop, port: 80}]}]")
	routed := fakeKubectl(t, sharedCluster(route)...)
	with := func(objects ...string) string { return fakeKubectl(t, sharedCluster(objects...)...) }
	replacement := strings.Replace(policyYAML("cart-as-seen-2", cartTargetRef+onlyFront), "labels: {}",
		"annotations: {gowaypoint.io/replaces: shop/cart-as-seen}", 1)
	fromAddress := `{"method":"GET","path":"/a","code":200,"cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local",` +
		`"downstream_remote_address":"10.0.0.2:4000"}`
	log := func(text string) map[string]string { return oneFile("log", text) }
	runCommandCases(t, []commandCase{
		{"shared waypoint", log(call + "\n" + podCallLine(frontPrincipal)), "suggest log" + pods, exitOK, "- cluster.local/ns/infra/sa/waypoint"},
		{"another team's open Service", log(call), "suggest log" + pods, exitOK, "!ledger"},
		{"StatefulSet", log(toPods("db")), "suggest log" + pods, exitOK, selects("db")},
		{"Rollout with two versions", log(toPods("report")), "suggest log" + pods, exitOK, selects("report")},
		{"ReplicaSet", log(toPods("worker")), "suggest log" + pods, exitOK, selects("worker")},
		{"client's address", log(fromAddress), "suggest log" + pods, exitOK, "- cluster.local/ns/shop/sa/own"},
		{"another team's route is named", log(call), "suggest log" + routed, exitOK, "# policy team/ledger-as-seen is omitted"},
		{"another team's route gets no policy", log(call), "suggest log" + routed, exitOK, "!namespace: team"},
		{"wrong namespace", log(call), "suggest log -n team" + pods, exitError, "!kind:"},
		{"policy on the shared Gateway", log(call), "suggest log" + with(policyYAML("infra/get", waypointTargetRef+onlyGET)), exitOK, "- GET"},
		{"mesh-wide policy", log(call), "suggest log" + with(policyYAML("istio-system/get", gatewayClassTargetRef+onlyGET)), exitOK, "- GET"},
		{"name that was replaced", log(call), "suggest log" + with(replacement), exitOK, "name: cart-as-seen-3\n"},
		{"flag without --cluster", log(call), "suggest log --context lab", exitError, "!kind:"},
	})
}

// TestRolloutWithCanary covers an Argo Rollout, whose Services each select one revision.
func TestRolloutWithCanary(t *testing.T) {
	revision := func(service, hash string) string {
		label := "rollouts-pod-template-hash: " + hash
		return objectYAML("v1", "Service", service, "", "selector: {app: cart, "+label+"}, ports: [{name: http, port: 80}]") +
			"---\n" + ownedPod(service, "kind: ReplicaSet, name: cart-"+hash, "app: cart, tier: back, "+label, "10.0.0.1")
	}
	mesh := []string{
		shopNamespaceYAML(useWaypointLabels), gatewayYAML("waypoint", "istio-waypoint", ""),
		revision("cart", "7c"), revision("cart-canary", "8d"),
	}
	closed := append(slices.Clone(mesh), policyYAML("back", "selector: {matchLabels: {tier: back}}"))
	files := oneFile("log", waypointCallLine+podCallLine(shopWaypointPrincipal))
	runCommandCases(t, []commandCase{
		{"selector", files, "suggest log" + fakeKubectl(t, mesh...), exitOK, "matchLabels:\n      app: cart\n  rules:"},
		{"pods of the canary", files, "check --for shop/cart-canary --source web/front" + fakeKubectl(t, closed...), exitDenied, "DENY"},
	})
}

func TestReplayReadsCluster(t *testing.T) {
	denies := policyYAML("infra/d", waypointTargetRef+denyAllSpec)
	files := map[string]string{
		"log":       waypointLogLine("cart"),
		"open.yaml": policyYAML("infra/d", waypointTargetRef+denyAdminSpec),
	}
	cluster := fakeKubectl(t, sharedCluster(denies)...)
	restricted := forbidding(t, fakeKubectl(t, sharedCluster()...), "authorizationpolicies", "security.istio.io")
	runCommandCases(t, []commandCase{
		{"policy in another namespace", files, "replay log" + cluster, exitDenied, "1 denied"},
		{"file over the cluster", files, "replay log -f open.yaml" + cluster, exitOK, "1 allowed"},
		{"unreadable policies", files, "replay log -f open.yaml" + restricted, exitDenied, "could not be read"},
	})
}

// emptyPrometheus returns the flag for a server without series, and a function that
// returns the queries since its last call.
func emptyPrometheus(t *testing.T) (flag string, takeQueries func() []string) {
	var mu sync.Mutex
	var queries []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		queries = append(queries, r.FormValue("query"))
		fmt.Fprint(w, `{"status":"success","data":{"resultType":"matrix","result":[]}}`)
	}))
	t.Cleanup(server.Close)
	return " --prometheus " + server.URL + " --stable-for 1h", func() []string {
		mu.Lock()
		defer mu.Unlock()
		taken := queries
		queries = nil
		return taken
	}
}

func asDryRun(policy string) string {
	return strings.Replace(policy, "labels: {}", "annotations: {istio.io/dry-run: 'true'}", 1)
}

// TestReadyIgnoresOtherTeams compares the report and the queries for a cluster with
// those for the files of one namespace.
func TestReadyIgnoresOtherTeams(t *testing.T) {
	prometheus, takeQueries := emptyPrometheus(t)
	others := []string{
		asDryRun(policyYAML("team/nothing", "")),
		asDryRun(policyYAML("infra/nothing", waypointTargetRef)),
		policyYAML("team/invalid", "action: CUSTOM, rules: [{}]"),
	}
	for i := range 1000 {
		others = append(others, objectYAML("v1", "Service", fmt.Sprintf("team-%d/s%d", i%100, i), "", "ports: [{port: 80}]"))
	}
	own := slices.DeleteFunc(sharedCluster(), func(object string) bool { return strings.Contains(object, "team") })
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "mesh.yaml", strings.Replace(strings.Join(own, "\n---\n"), "newField: 1, ", "", 1))
	testutil.WriteFile(t, "p.yaml", asDryRun(policyYAML("front", cartTargetRef+onlyFront)))
	ready := func(flags string) string {
		return expectAuthzOutput(t, exitError, "CANNOT TELL  Service/shop/cart", strings.Fields("ready p.yaml"+prometheus+flags)...)
	}
	ready(" mesh.yaml")
	wantQueries := takeQueries()
	got := ready(fakeKubectl(t, sharedCluster(others...)...))
	if queries := takeQueries(); !slices.Equal(queries, wantQueries) {
		t.Errorf("the queries with --cluster are:\n%q\nwant those with files:\n%q", queries, wantQueries)
	}
	if want := ready(fakeKubectl(t, own...)); got != want {
		t.Errorf("the report beside other teams is:\n%s\nwant:\n%s", got, want)
	}
}

func TestReadyReadsCluster(t *testing.T) {
	prometheus, takeQueries := emptyPrometheus(t)
	cronJob := func(name string) string {
		return objectYAML("batch/v1", "CronJob", name, "",
			"schedule: '@monthly', jobTemplate: {spec: {template: {spec: {containers: [{name: job}]}}}}")
	}
	files := map[string]string{
		"cart.yaml":    asDryRun(policyYAML("front", cartTargetRef+onlyFront)),
		"gateway.yaml": asDryRun(policyYAML("infra/front", waypointTargetRef+onlyFront)),
		"root.yaml":    asDryRun(policyYAML("istio-system/front", gatewayClassTargetRef+onlyFront)),
		"job.yaml":     cronJob("team/job"),
	}
	cluster := fakeKubectl(t, sharedCluster(cronJob("job"), cronJob("team/job"))...)
	noPolicies := forbidding(t, fakeKubectl(t, sharedCluster()...), "authorizationpolicies", "security.istio.io")
	noCronJobs := forbidding(t, fakeKubectl(t, sharedCluster(policyYAML("front", cartTargetRef+onlyFront))...), "cronjobs", "batch")
	ready := "ready" + prometheus + " "
	runCommandCases(t, []commandCase{
		{"no files", files, ready + cluster, exitError, "!CANNOT TELL"},
		{"policy on the shared Gateway", files, ready + "gateway.yaml" + cluster, exitError, "CANNOT TELL  Service/team/ledger"},
		{"mesh-wide policy", files, ready + "root.yaml" + cluster, exitError, "CANNOT TELL  Service/team/ledger"},
		{"own CronJob", files, ready + "cart.yaml" + cluster, exitError, "CronJob shop/job"},
		{"another team's CronJob", files, ready + "cart.yaml" + cluster, exitError, "!CronJob team/job"},
		{"such a CronJob in a file", files, ready + "cart.yaml job.yaml" + cluster, exitError, "CronJob team/job"},
		{"unreadable CronJobs", files, ready + "cart.yaml" + noCronJobs, exitError, "CronJobs of namespace shop were not checked"},
		{"unreadable policies", files, ready + "cart.yaml" + noPolicies, exitError, "namespace istio-system could not be read"},
		{"no advice to accept those", files, ready + "cart.yaml" + noPolicies, exitError, "!--allow-widening"},
		{"accepted", files, ready + "cart.yaml --allow-widening" + noPolicies, exitError, "!could not be read"},
	})
	if out := runForStderr(strings.Fields("lint" + noCronJobs)...); strings.Contains(out, "permission") {
		t.Errorf("lint warns a user who may not list CronJobs:\n%s", out)
	}

	// The metrics of a routed call name only its backend.
	route := httpRouteYAML("r", "kind: Service, group: '', name: cart", "{backendRefs: [{name: ledger, namespace: team, port: 80}]}")
	takeQueries()
	runCommandCases(t, []commandCase{
		{"route to another team", files, ready + "cart.yaml" + fakeKubectl(t, sharedCluster(route)...), exitError, "!Service/team/ledger"},
	})
	if query := takeQueries()[0]; !strings.Contains(query, "shop|team") {
		t.Errorf("the query lacks the namespace of the route's backend: %s", query)
	}
}
