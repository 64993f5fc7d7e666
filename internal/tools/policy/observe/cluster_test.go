package observe

import (
	"slices"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestCheckWithCluster covers the evidence that only a live cluster has, and Services
// that have moved since their metrics were recorded.
func TestCheckWithCluster(t *testing.T) {
	const (
		second = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: second, namespace: shop}, " +
			"spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}}\n"
		routeToCart = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: r, namespace: shop}, " +
			"spec: {parentRefs: [{kind: Service, group: '', name: front}], rules: [{backendRefs: [{name: cart, port: 80}]}]}}\n"
		moved = "istio.io/use-waypoint: second"
	)
	service := func(name, labels string) string {
		return strings.Replace(serviceYAML(name, httpPort), "namespace: shop", "namespace: shop, labels: {"+labels+"}", 1)
	}
	cart := service("cart", "")
	unusedAlias := strings.Replace(service("alias", moved), "app: alias", "app: cart", 1)
	standard := []string{"scrape", "http", "scrape pod=second-6f-a", "ztunnel", "pod-opened"}
	measured := append(slices.Clone(standard), "policies", "measured")
	byClient, byPods := dryRun(onCart+fromFront), dryRun(onPods+fromProxy)
	admitsBoth := strings.Replace(byPods, "sa/waypoint", "sa/waypoint, cluster.local/ns/shop/sa/second", 1)
	withMetrics := strings.Replace(service("cart", moved), httpPort, httpPort+", {name: http-metrics, port: 9090}", 1)
	admitsScrapes := dryRun(onPods + strings.TrimSuffix(fromProxy, "]") + `, {to: [{operation: {ports: ["9090"]}}]}]`)
	headless := strings.Replace(cart, "spec: {", "spec: {clusterIP: None, ", 1)
	sidecar := "---\n{apiVersion: v1, kind: Pod, metadata: {name: front, namespace: web}, " +
		"spec: {serviceAccountName: front, containers: [{name: a}, {name: istio-proxy}]}}\n"
	direct := []string{"scrape", "ztunnel", "pod-opened source_principal=web/front"}
	otherDryRun := strings.Replace(dryRun(onGateway+"rules: [{}]"), "try", "other", 1)
	otherTeam := strings.ReplaceAll("---\n"+strings.Replace(shopYAML, "TRAFFIC", "service", 1)+cart+byClient, "shop", "team")
	const inTeam = " namespace=team destination_service=cart.team.svc.cluster.local"
	teamFiles := []manifest.SourceFile{{Name: "team.yaml", Data: []byte(otherTeam)}}
	version := " policy_version=" + policyVersionIn("team", testutil.Must(manifest.Read(teamFiles, manifest.Options{})))
	otherTeamsSeries := []string{"scrape" + inTeam, "policies" + version + inTeam, "measured" + version + inTeam}
	for _, c := range []struct {
		name, cluster, files string
		series               []string
		want                 string
	}{
		{"enforced DENY on methods", cart + enforced("a", onCart+"action: DENY, "+onlyGET), byClient, standard, "cart READY 1"},
		{"a dry run that stays one", cart + otherDryRun, byClient, append(standard, "http source_principal=web/batch"), "cart NOT YET 1 denied"},
		{"the waypoint measures that dry run too", cart + otherDryRun, byClient, measured, "cart READY 1"},
		{"another team's measurements", cart + otherTeam, byClient, slices.Concat(standard, otherTeamsSeries), "cart READY 1"},

		{"move", service("cart", moved), byPods, standard, "cart NOT YET 1 denied"},
		{"move that the pods admit", service("cart", moved), admitsBoth, standard, "cart READY 1"},
		{"move of a Service with a metrics port", withMetrics, admitsScrapes, standard, "cart NOT YET 1 denied"},
		{"first waypoint", cart, dryRun(onPods + fromFront), direct, "cart NOT YET 1 denied"},
		{"headless Service", headless, dryRun(onPods + fromFront), direct, "cart READY 1"},
		{"caller with a sidecar", cart + sidecar, dryRun(onPods + fromFront), direct, "cart READY 1"},
		{"canary", service("cart", "istio.io/use-waypoint-canary: second"), byPods, standard, "cart NOT YET 1 denied"},
		{"move of a route's Service", cart + service("front", moved) + routeToCart, byPods, standard, "front NOT YET 0 denied"},
		{"move of an unused Service", cart + unusedAlias, byPods, standard, "alias READY"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var o manifest.Options
			o.Coverage.Complete = []manifest.Extent{{}}
			objects := strings.Replace(shopYAML, "TRAFFIC", "service", 1) + second + deploymentYAML("cart") + c.cluster
			for text := range strings.SplitSeq(objects, "---\n") {
				o.Cluster = append(o.Cluster, testutil.Must(yaml.YAMLToJSON([]byte(text))))
			}
			cluster, err := manifest.Read([]manifest.SourceFile{{Name: "policies.yaml", Data: []byte(c.files)}}, o)
			testutil.NoError(t, err)
			namespaces := cluster.ReachOfFiles()
			report, err := Check(newHistory(t, policyVersion(cluster), c.series...), Options{
				Manifests:  cluster.LimitedTo(namespaces),
				Cluster:    cluster,
				Namespaces: namespaces,
				StableFor:  5 * time.Minute,
			})
			testutil.NoError(t, err)
			if notes := strings.Join(report.Notes, "\n"); strings.Contains(notes, "team/") {
				t.Errorf("the notes mention another team:\n%s", notes)
			}
			if got := formatReport(report); !strings.Contains(got, c.want) {
				t.Errorf("the report is %q, want %q in it:\n%s", got, c.want, formatMessages(report))
			}
		})
	}
}
