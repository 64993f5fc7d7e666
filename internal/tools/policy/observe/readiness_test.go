package observe

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dryrun"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// shopYAML is a namespace whose waypoint serves the Service cart.
const shopYAML = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop, labels: {istio.io/waypoint-for: TRAFFIC}}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
`

func serviceYAML(name, ports string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {name: %s, namespace: shop}, spec: {selector: {app: %[1]s}, ports: [%s]}}\n",
		name, ports)
}

func deploymentYAML(name string) string {
	return fmt.Sprintf(`---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %s, namespace: shop}
spec: {template: {metadata: {labels: {app: %[1]s}}, spec: {serviceAccountName: %[1]s, containers: [{name: a}]}}}
`, name)
}

func enforced(name, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: %s, namespace: shop}, spec: {%s}}\n",
		name, spec)
}

func dryRun(spec string) string {
	return strings.Replace(enforced("try", spec), "namespace: shop", `namespace: shop, annotations: {istio.io/dry-run: "true"}`, 1)
}

// replacing returns a policy for cart and a dry-run policy that replaces it.
func replacing(oldRules, newRules string) string {
	return enforced("old", onCart+oldRules) +
		strings.Replace(dryRun(onCart+newRules), "annotations: {", "annotations: {gowaypoint.io/replaces: shop/old, ", 1)
}

const (
	httpPort  = "{name: http, port: 80, targetPort: 8080}"
	onCart    = `targetRefs: [{kind: Service, group: "", name: cart}], `
	onGateway = `targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}], `
	onPods    = `selector: {matchLabels: {app: cart}}, `
	fromFront = `rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]}]`
	fromProxy = `rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]`
	onlyGET   = `rules: [{to: [{operation: {methods: [GET]}}]}]`
)

// policyVersion returns the version that the waypoint reports for cart.
func policyVersion(set *manifest.Set) string { return policyVersionIn("shop", set) }

func policyVersionIn(namespace string, set *manifest.Set) string {
	p, _ := newPolicies(set, Options{}.PathOptions)
	proxy := p.waypointOf(istio.Object{Kind: "Service", Namespace: namespace, Name: "cart"}, "", false)
	if proxy == nil {
		return ""
	}
	target := proxy.Target.Target
	rules := testutil.Must(istio.Compile(set.PoliciesFor(&target), target))
	var filters []dryrun.Digest
	for _, pair := range []istio.Pair{rules.Deny, rules.Allow} {
		if d, ok := dryrun.Sum(pair.Enforced, pair.Shadow); ok {
			filters = append(filters, d)
		}
	}
	return dryrun.Version(filters)
}

// formatReport returns each result with its number of callers and the kinds of
// its reasons, followed by the unprotected destinations.
func formatReport(r *Report) string {
	var parts []string
	for _, result := range r.Results {
		text := fmt.Sprint(result.Target[strings.LastIndexByte(result.Target, '/')+1:], " ", result.Status, " ", result.Callers)
		for _, reason := range result.Reasons {
			text += " " + reason.Kind
		}
		parts = append(parts, text)
	}
	for _, name := range r.Unprotected {
		parts = append(parts, "unprotected "+name)
	}
	return strings.Join(parts, "; ")
}

// formatMessages returns all text of r.
func formatMessages(r *Report) string {
	var b strings.Builder
	for _, result := range r.Results {
		fmt.Fprintf(&b, "%s: %s\n", result.Target, result.Status)
		for _, reason := range result.Reasons {
			fmt.Fprintf(&b, "  %s\n", reason.Message)
		}
	}
	for _, note := range r.Notes {
		fmt.Fprintf(&b, "note: %s\n", note)
	}
	return b.String()
}

func TestCheck(t *testing.T) {
	type list = []string
	standard, measured := list{"scrape", "http"}, list{"scrape", "http", "policies", "measured"}
	atPods := list{"scrape", "http", "ztunnel", "pod-opened"}
	with := func(base list, more ...string) list { return slices.Concat(base, more) }
	const (
		batch   = " source_principal=web/batch"
		second  = " pod=waypoint-6f-b"
		noPod   = " namespace= pod="
		toWeb   = " destination_service=web.shop.svc.cluster.local destination_workload=web"
		toEntry = " destination_service=a.example destination_workload=unknown"
		entry   = "---\n{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: e, namespace: shop}, " +
			"spec: {hosts: [a.example], ports: [{number: 80, name: http, protocol: HTTP}]}}\n"
		toFar       = " destination_service=far.other.svc.cluster.local destination_service_namespace=other destination_workload=far destination_workload_namespace=other"
		podAddress  = " destination_service=unknown destination_service_namespace=unknown"
		plaintext   = " source_principal=unknown connection_security_policy=unknown source_workload=old source_workload_namespace=web"
		refused     = " response_code=403 destination_workload=unknown"
		refusedGRPC = " grpc_response_status=7 destination_workload=unknown"
		nightly     = "---\n{apiVersion: batch/v1, kind: CronJob, metadata: {name: job, namespace: web}, spec: {schedule: '0 3 * * *', " +
			"jobTemplate: {spec: {template: {spec: {serviceAccountName: job, containers: [{name: a}]}}}}}}\n"
		strict  = "---\n{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: a, namespace: shop}, spec: {mtls: {mode: STRICT}}}\n"
		ingress = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: ingress, namespace: shop}, " +
			"spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}}\n"
		routeToWeb = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: r, namespace: shop}, " +
			"spec: {parentRefs: [{kind: Service, group: '', name: cart}], rules: [{backendRefs: [{name: web, port: 80}]}]}}\n"
	)
	web := serviceYAML("web", httpPort) + deploymentYAML("web")
	byClient, byMethod, byPods := dryRun(onCart+fromFront), dryRun(onCart+onlyGET), dryRun(onPods+fromProxy)
	oldWaypoint := strings.Replace(ingress, "ingress", "old", 1)
	oldWaypoint = strings.Replace(oldWaypoint, "istio,", "istio-waypoint,", 1) +
		strings.Replace(dryRun(strings.Replace(onGateway, "waypoint", "old", 1)+"action: DENY, "+fromFront), "try", "deny", 1)
	tcpPort := ", {name: tcp, port: 90}"
	cartAlias := strings.Replace(serviceYAML("alias", httpPort), "app: alias", "app: cart", 1)
	onAlias := strings.Replace(onCart, "cart", "alias", 1)
	annotated := strings.Replace(deploymentYAML("web"), "metadata: {labels", `metadata: {annotations: {prometheus.io/port: "9090"}, labels`, 1)
	onWebPods := strings.Replace(onPods, "cart", "web", 1)
	scraper := "pod-opened destination_workload=web" + podAddress + plaintext + " source_workload=prometheus-k8s"
	gatewayPods := strings.ReplaceAll(serviceYAML("edge", httpPort)+deploymentYAML("edge"), "app: edge", "istio: ingressgateway")
	cartOf := func(labels string) string {
		return strings.NewReplacer("name: alias", "name: own, labels: "+labels).Replace(cartAlias)
	}
	onPort := func(port string) string { return `rules: [{to: [{operation: {ports: ["` + port + `"]}}]}]` }
	widened := map[istio.Object][]string{{Kind: "Workload", Namespace: "shop", Name: "cart"}: {"a POST"}}
	outputs := golden.NewCases(t, "")
	for _, c := range []struct {
		name, input string
		ports       string // of cart
		waypointFor string
		series      list
		options     Options
		want, text  string // text is in a message or a note
	}{
		// Istio's standard metrics.
		{name: "known caller", input: byClient, series: standard, want: "cart READY 1"},
		{name: "unknown caller", input: byClient, series: with(standard, "http"+batch), want: "cart NOT YET 1 denied", text: "sa/batch would be denied"},
		{name: "caller that is denied today", input: byClient, series: with(standard, "http"+batch+refused), want: "cart READY 1"},
		{name: "gRPC caller that is denied today", input: byClient, series: with(standard, "http"+batch+refusedGRPC), want: "cart READY 1"},
		{name: "new caller", input: byClient, series: list{"scrape", "http @15-19"}, want: "cart NOT YET 1 new-caller"},
		{name: "caller from the start of the stable period", input: byClient, series: list{"scrape", "http @14-19"}, want: "cart READY 1"},
		{name: "young Prometheus", input: byClient, series: list{"scrape @16-19", "http @16-19"}, want: "cart CANNOT TELL 1 gap"},
		{name: "no traffic", input: byClient, series: list{"scrape"}, want: "cart CANNOT TELL 0 no-traffic"},
		{name: "no metrics", input: byClient, want: "cart CANNOT TELL 0 gap no-traffic", text: "no metrics from the waypoint shop/waypoint"},
		{name: "no istio_build", input: byClient, series: list{"http"}, want: "cart READY 1"},
		{name: "old gap", input: byClient, series: list{"scrape @0-9", "scrape @14-19", "http"}, want: "cart READY 1"},
		{name: "gap", input: byClient, series: list{"scrape @0-14", "scrape @17-19", "http"}, want: "cart CANNOT TELL 1 gap", text: "12:14:00Z to 2026-01-05T12:16"},
		{name: "two gaps", input: byClient, series: list{"scrape @0-14", "scrape @16-16", "scrape @18-19", "http"}, want: "cart CANNOT TELL 1 gap", text: "for 2 periods"},
		{name: "last step is not scraped yet", input: byClient, series: list{"scrape @0-18", "http"}, want: "cart READY 1"},
		{name: "replica fails one scrape", input: byClient, series: with(standard, "down @16-16"+second), want: "cart READY 1"},
		{name: "replica keeps failing", input: byClient, series: with(standard, "down @16-17"+second), want: "cart CANNOT TELL 1 gap", text: "pod waypoint-6f-b"},
		{
			name: "dry-run series without pod labels", input: byClient,
			series: list{"scrape" + noPod, "http" + noPod, "policies" + noPod, "measured dry_run_result=denied" + batch + noPod},
			want:   "cart CANNOT TELL 1 labels", text: "lack the labels namespace and pod",
		},
		{name: "standard series without pod labels", input: byClient, series: list{"scrape" + noPod, "http" + noPod}, want: "cart READY 1"},
		{name: "second scrape job without pod labels", input: byClient, series: with(measured, "policies"+noPod, "measured"+noPod), want: "cart READY 1"},
		{name: "another Service without pod labels", input: byClient, series: with(standard, "policies"+noPod+toFar), want: "cart READY 1"},
		{name: "two clusters", input: byClient, series: with(standard, "scrape cluster=a", "scrape cluster=b"), want: "cart CANNOT TELL 1 incomplete"},
		{name: "dropped label", input: byClient, series: list{"scrape", "http source_principal="}, want: "cart CANNOT TELL 0 labels"},
		{name: "rule on methods", input: byMethod, series: standard, want: "cart CANNOT TELL 0 undecided", text: "depends on the method"},
		{name: "enforced rule on methods", input: enforced("a", onCart+onlyGET) + byClient, series: standard, want: "cart READY 1"},
		{
			name:   "enforced DENY on methods",
			input:  enforced("a", onCart+"action: DENY, "+onlyGET) + enforced("b", onCart+"rules: [{}]") + byClient,
			series: standard,
			want:   "cart READY 1",
			text:   "assumed to be enforced already",
		},
		{name: "dry-run DENY", input: dryRun(onCart + "action: DENY, " + fromFront), series: standard, want: "cart NOT YET 0 denied"},
		{name: "no dry run", input: enforced("a", onCart+fromFront), series: with(standard, "http"+batch), want: "cart NOT YET 1 denied"},
		{name: "AUDIT", input: dryRun(onCart + "action: AUDIT, rules: [{}]"), series: standard, want: "unprotected Service/shop/cart"},
		{name: "CUSTOM", input: dryRun(onCart + "action: CUSTOM, provider: {name: p}, rules: [{}]"), series: standard, want: "cart CANNOT TELL 0 undecided", text: `provider "p"`},
		{name: "policy that is not in the input", input: byClient, series: with(standard, "http"+refused), want: "cart CANNOT TELL 1 other-policies"},
		{name: "the same long ago", input: byClient, series: with(standard, "http @0-5"+refused), want: "cart READY 1"},
		{name: "the application's 403", input: byClient, series: with(standard, "http response_code=403"), want: "cart READY 1"},
		{name: "gRPC policy that is not in the input", input: byClient, series: with(standard, "http"+refusedGRPC), want: "cart CANNOT TELL 1 other-policies"},
		{name: "the application's PERMISSION_DENIED", input: byClient, series: with(standard, "http grpc_response_status=7"), want: "cart READY 1"},
		{name: "allowed port", input: dryRun(onCart + onPort("80")), series: standard, want: "cart READY 1"},
		{name: "one of two ports", input: dryRun(onCart + onPort("80")), ports: ", {name: http-2, port: 81}", series: standard, want: "cart CANNOT TELL 0 undecided"},
		{name: "port label", input: dryRun(onCart + onPort("80")), ports: ", {name: http-2, port: 81}", series: list{"scrape", "http destination_port=80"}, want: "cart READY 1"},
		{name: "TCP port", input: dryRun(onCart + onPort("80")), ports: ", {name: tcp, port: 90}", series: with(standard, "opened"), want: "cart NOT YET 1 denied"},
		{
			name:   "session that reached no endpoint",
			input:  byClient,
			ports:  ", {name: tcp, port: 90}",
			series: with(standard, "closed destination_workload=unknown"+batch),
			want:   "cart NOT YET 1 denied",
		},

		// The waypoint's dry-run counter.
		{name: "measured", input: byMethod, series: measured, want: "cart READY 1"},
		{name: "measured denial", input: byMethod, series: with(measured, "measured dry_run_result=denied"), want: "cart NOT YET 1 denied"},
		{name: "open stream", input: byClient, series: with(measured, "measured idle dry_run_result=denied"+batch), want: "cart NOT YET 1 denied", text: "sa/batch"},
		{name: "allowed open stream", input: byMethod, series: with(measured, "measured idle"+batch), want: "cart READY 2"},
		{name: "new measured caller", input: byMethod, series: with(measured, "measured @17-19"+batch), want: "cart NOT YET 2 new-caller"},
		{name: "denial under earlier policies", input: byMethod, series: with(measured, "measured @0-5 dry_run_result=denied policy_version=old", "policies @0-5 policy_version=old"), want: "cart READY 1"},
		{name: "widening", input: byMethod, series: with(measured, "measured result=denied"), want: "cart NOT YET 1 opens"},
		{name: "accepted widening", input: byMethod, series: with(measured, "measured result=denied"), options: Options{AllowWidening: true}, want: "cart READY 1"},
		{name: "always denied", input: byMethod, series: with(measured, "http"+batch+refused, "measured result=denied dry_run_result=denied"+batch), want: "cart READY 1"},
		{name: "overflow", input: byMethod, series: with(measured, "measured source_principal=other"), want: "cart CANNOT TELL 1 labels"},
		{name: "recently applied", input: byMethod, series: with(standard, "policies @17-19", "measured @17-19"), want: "cart NOT YET 0 measuring"},
		{name: "recently edited", input: byMethod, series: with(measured, "policies @0-15 policy_version=old"), want: "cart NOT YET 0 measuring"},
		{name: "other policies", input: byClient, series: with(standard, "policies policy_version=other"), want: "cart CANNOT TELL 1 other-policies"},
		{name: "policies of another Service", input: byClient, series: with(standard, "policies policy_version=other"+toWeb), want: "cart READY 1"},
		{name: "policies for TCP", input: byClient, series: with(standard, "policies policy_version=other request_protocol=tcp"), want: "cart READY 1"},
		{name: "two replicas", input: byMethod, series: with(measured, "scrape"+second, "policies"+second), want: "cart READY 1"},
		{name: "replica that does not measure", input: byMethod, series: with(measured, "scrape"+second), want: "cart NOT YET 0 measuring"},
		{name: "replica that measures late", input: byMethod, series: with(measured, "scrape"+second, "policies @18-19"+second), want: "cart NOT YET 0 measuring"},
		{name: "replica that starts", input: byMethod, series: with(measured, "scrape @16-19"+second, "policies @17-19"+second), want: "cart READY 1"},
		{name: "caller that has been idle", input: byMethod, series: with(measured, "http idle"+batch), want: "cart CANNOT TELL 1 undecided", text: "has made no call"},
		{name: "dropped label, but measured", input: byMethod, series: with(measured, "http source_principal="), want: "cart READY 1"},

		{name: "scrapes fail from the start of the stable period", input: byClient, series: with(standard, "down @14-15"+second), want: "cart CANNOT TELL 1 gap"},
		{name: "scrapes failed before it", input: byClient, series: with(standard, "down @13-14"+second), want: "cart READY 1"},
		{name: "measured, but the last step is not scraped yet", input: byMethod, series: list{"scrape @0-18", "http", "policies @0-18", "measured"}, want: "cart READY 1"},
		{name: "other policies until the last scrape", input: byClient, series: list{"scrape @0-18", "http", "policies @0-18 policy_version=other"}, want: "cart CANNOT TELL 1 other-policies"},
		{name: "other policies until shortly before it", input: byClient, series: list{"scrape @0-18", "http", "policies @0-17 policy_version=other"}, want: "cart READY 1"},
		{name: "policies that are no longer measured", input: byMethod, series: with(standard, "policies @0-5", "measured @0-5"), want: "cart CANNOT TELL 0 undecided"},
		{name: "measured denials of a caller that once reached the pods", input: byMethod, series: with(measured, "http @0-5"+batch, "measured result=denied dry_run_result=denied"+batch), want: "cart READY 2"},
		{name: "measured denials of a caller that got errors", input: byClient, series: with(measured, "http response_code=503 response_flags=UH"+batch, "measured result=denied dry_run_result=denied"+batch), want: "cart READY 1"},
		{name: "open stream that is measured recently", input: byClient, series: list{"scrape", "policies @17-19", "measured @17-19"}, want: "cart NOT YET 1 new-caller"},
		{name: "measured at a waypoint that is not in the input", input: byMethod, series: with(measured, "measured dry_run_result=denied destination_service=far.other.svc.cluster.local namespace=other"), want: "cart READY 1"},

		// Policies that replace others.
		{name: "replacement keeps the caller", input: replacing(fromFront, fromFront), series: standard, want: "cart READY 1"},
		{name: "replacement lacks the caller", input: replacing(fromFront, fromProxy), series: standard, want: "cart NOT YET 0 denied", text: "once the replaced policies are deleted"},
		{name: "the same if it is measured", input: replacing(fromFront, fromProxy), series: measured, want: "cart NOT YET 0 denied"},
		{name: "replacement keeps a rule on methods", input: replacing(onlyGET, onlyGET), series: standard, want: "cart READY 1"},
		{name: "replacement changes it", input: replacing(onlyGET, strings.Replace(onlyGET, "GET", "PUT", 1)), series: standard, want: "cart CANNOT TELL 0 undecided", text: "copy the rule"},

		// Other destinations.
		{name: "dropped destination", input: byClient, series: with(standard, "http destination_workload=unknown"+podAddress+batch), want: "cart CANNOT TELL 1 undecided"},
		{name: "dropped destination of an allowed caller", input: byClient, series: with(standard, "http destination_workload=unknown"+podAddress), want: "cart READY 1"},
		{name: "measured pod address", waypointFor: "all", input: dryRun(onGateway + fromFront), series: with(standard, "policies destination_service=", "measured destination_service= destination_workload=cart destination_workload_namespace=shop dry_run_result=denied"+batch), want: "cart NOT YET 1 denied", text: "to the pods' own addresses"},
		{name: "ServiceEntry", input: dryRun(onGateway+fromFront) + entry, series: with(standard, "http"+toEntry+batch), want: "cart READY 1; e NOT YET 0 denied"},
		{name: "ServiceEntry without policies", input: byClient + entry, series: standard, want: "cart READY 1; unprotected ServiceEntry/shop/e"},
		{name: "host that is not in the input", input: dryRun(onGateway + fromFront), series: with(standard, "http"+toEntry), want: "a.example CANNOT TELL 0 undecided; cart READY 1"},
		{name: "unknown caller of a Service that is not in the input", input: dryRun(onGateway + fromFront), series: with(standard, "http"+toWeb+batch), want: "cart READY 1; web CANNOT TELL 0 undecided"},
		{name: "Deployment of the waypoint has another name", input: byClient, series: list{"scrape", "http pod=waypoint-istio-waypoint-6f-a" + batch}, want: "cart NOT YET 0 denied"},
		{name: "label that the input lacks", input: dryRun(onGateway+fromFront) + cartOf("{istio.io/use-waypoint: none}"), series: with(standard, "http @0-5 destination_service=own.shop.svc.cluster.local"+batch), want: "cart READY 1; own NOT YET 0 denied"},
		{name: "allowed routed call", input: byClient + web + routeToWeb, series: list{"scrape", "http" + toWeb}, want: "cart CANNOT TELL 1 no-traffic; unprotected Service/shop/web"},
		{name: "routed call that an enforced policy decides", input: enforced("a", onCart+onlyGET) + byClient + web + routeToWeb, series: with(standard, "http"+toWeb+batch), want: "cart READY 1; unprotected Service/shop/web"},
		{name: "TCP session and a rule on methods", input: byMethod, ports: tcpPort, series: list{"scrape", "opened"}, want: "cart NOT YET 0 denied"},
		{name: "callers without a policy at the waypoint", input: byPods, series: with(atPods, "http source_principal=", "http"+batch+refused), want: "cart READY 1; unprotected Service/shop/cart"},
		{name: "Service without policies", input: byClient + web, series: with(standard, "http"+toWeb), want: "cart READY 1; unprotected Service/shop/web"},
		{name: "idle Service with an enforced policy", input: byClient + web + strings.ReplaceAll(enforced("a", onCart+onlyGET), "cart", "web"), series: standard, want: "cart READY 1"},
		{name: "one target", input: dryRun(onGateway+fromFront) + web, series: standard, options: Options{Target: "Service/shop/web"}, want: "web CANNOT TELL 0 no-traffic"},
		{name: "Service that is not in the input", input: dryRun(onGateway + fromFront), series: with(standard, "http"+toWeb), want: "cart READY 1; web CANNOT TELL 0 undecided"},
		{
			name:   "the waypoint's own Service",
			series: standard,
			want:   "cart READY 1",
			input:  dryRun(onGateway+fromFront) + strings.ReplaceAll(serviceYAML("waypoint", "{name: mesh, port: 15008}")+deploymentYAML("waypoint"), "app:", "gateway.networking.k8s.io/gateway-name:"),
		},
		{name: "routed call", input: byClient + web + routeToWeb, series: list{"scrape", "http" + toWeb + batch}, want: "cart CANNOT TELL 0 undecided no-traffic; unprotected Service/shop/web", text: "through a route"},
		{name: "pod address", waypointFor: "all", input: dryRun(onGateway + fromFront), series: with(standard, "http"+podAddress+batch), want: "cart NOT YET 1 denied", text: "to the pods' own addresses"},
		{name: "ingress gateway", input: dryRun(strings.Replace(onGateway, "waypoint", "ingress", 1)+fromFront) + ingress, series: list{"scrape pod=ingress-istio-1-a"}, text: "metrics do not show its clients", want: "ingress CANNOT TELL 0 undecided gap; unprotected Service/shop/cart"},
		{name: "rare CronJob", input: byClient + nightly, series: standard, want: "cart CANNOT TELL 1 cronjob"},
		{name: "ignored CronJob", input: byClient + nightly, series: standard, options: Options{IgnoreCronJobs: list{"web/job"}}, want: "cart READY 1"},
		{name: "frequent CronJob", input: byClient + strings.Replace(nightly, "0 3", "* *", 1), series: standard, want: "cart READY 1"},
		{name: "allowed CronJob", input: byClient + strings.Replace(nightly, "Name: job", "Name: front", 1), series: standard, want: "cart READY 1"},
		{name: "predicted widening", input: byClient, series: standard, options: Options{Widened: widened}, want: "cart NOT YET 1 opens", text: "a POST"},
		{name: "accepted prediction", input: byClient, series: standard, options: Options{Widened: widened, AllowWidening: true}, want: "cart READY 1"},

		{
			name:    "predicted widening of two Services",
			input:   byClient + web,
			series:  with(standard, "http"+toWeb),
			want:    "cart NOT YET 1 opens; web NOT YET 1 opens",
			options: Options{Widened: map[istio.Object][]string{{Kind: "Service", Namespace: "shop", Name: "cart"}: {"a PUT"}, {Kind: "Service", Namespace: "shop", Name: "web"}: {"a POST"}}},
		},
		{name: "unknown waypoint of an unknown Service", input: dryRun(onGateway + fromFront), series: with(standard, "http pod="+toFar), want: "far CANNOT TELL 0 undecided; cart READY 1"},
		{name: "the same without a policy at a Gateway", input: byClient, series: with(standard, "http pod="+toFar), want: "cart READY 1"},
		{name: "previous waypoint still gets calls", input: byClient + oldWaypoint, series: with(standard, "scrape pod=old-6f-a", "http pod=old-6f-a"), want: "cart NOT YET 1 denied"},
		{name: "previous waypoint is idle", input: byClient + oldWaypoint, series: with(standard, "http @0-5 pod=old-6f-a"), want: "cart READY 1"},

		// The pods' proxies.
		{name: "pods admit the waypoint", input: byPods, series: atPods, want: "cart READY 1; unprotected Service/shop/cart"},
		{name: "pods deny the waypoint", input: dryRun(onPods + fromFront), series: atPods, want: "cart NOT YET 1 denied"},
		{name: "direct caller", input: byPods, series: with(atPods, "pod-opened"+batch), want: "cart NOT YET 1 denied; unprotected Service/shop/cart"},
		{name: "direct caller that ztunnel denies", input: byPods, series: with(atPods, "pod-opened"+batch, "pod-closed response_flags=DENY"+batch), want: "cart READY 1; unprotected Service/shop/cart"},
		{name: "allowed direct caller", input: dryRun(onPods + "rules: [{}]"), series: with(atPods, "pod-opened"+batch), want: "cart READY 2; unprotected Service/shop/cart"},
		{name: "plaintext caller", input: byPods, series: with(atPods, "pod-opened"+plaintext), want: "cart NOT YET 1 denied; unprotected Service/shop/cart", text: "web/old without an identity"},
		{name: "STRICT", input: dryRun(onPods+"rules: [{}]") + strict, series: with(atPods, "pod-opened"+plaintext), want: "cart NOT YET 1 denied; unprotected Service/shop/cart", text: "STRICT"},
		{name: "target port", input: dryRun(onPods + onPort("8080")), series: atPods, want: "cart READY 1; unprotected Service/shop/cart"},
		{name: "Service port", input: dryRun(onPods + onPort("80")), series: atPods, want: "cart NOT YET 1 denied"},
		{name: "unknown port", input: dryRun(onPods + onPort("8080")), series: with(atPods, "pod-opened"+podAddress+batch), want: "cart CANNOT TELL 1 undecided; unprotected Service/shop/cart"},
		{name: "known port", input: dryRun(onPods + onPort("8080")), series: with(atPods, "pod-opened destination_port=8080"+podAddress+batch), want: "cart READY 2; unprotected Service/shop/cart"},
		{name: "ztunnel drops the label", input: byPods, series: with(atPods, "pod-opened source_principal="), want: "cart CANNOT TELL 1 labels; unprotected Service/shop/cart"},
		{name: "ztunnel reports nothing", input: byPods, series: with(standard, "ztunnel"), want: "cart CANNOT TELL 1 gap; unprotected Service/shop/cart", text: "the waypoint called shop/cart"},
		{name: "ztunnel is down", input: byPods, series: with(atPods, "down "+ztunnelPod), want: "cart CANNOT TELL 1 gap; unprotected Service/shop/cart", text: "of ztunnel"},
		{name: "the waypoint reports nothing", input: byClient, series: list{"scrape", "pod-opened"}, want: "cart CANNOT TELL 0 gap", text: "the waypoint called the pods"},
		{name: "selector with a typo", input: byClient + strings.Replace(dryRun("selector: {matchLabels: {app: carts}}"), "try", "typo", 1), series: standard, want: "cart READY 1", text: "shop/typo selects no workload"},
		{name: "silent client pod", input: dryRun(fromProxy) + deploymentYAML("worker"), series: atPods, want: "cart READY 1; worker READY 0; unprotected Service/shop/cart"},
		{name: "pod that is not in the input", input: dryRun(fromProxy), series: with(atPods, "pod-opened destination_workload=x"+podAddress), want: "cart READY 1; x CANNOT TELL 0 undecided; unprotected Service/shop/cart"},
		{name: "the same without a policy for pods", input: byClient, series: with(atPods, "pod-opened destination_workload=x"+podAddress), want: "cart READY 1"},
		{name: "Prometheus scrapes its port", input: annotated + dryRun(onWebPods+onPort("9090")), series: list{"ztunnel", scraper}, want: "web READY 1; unprotected Service/shop/cart"},
		{name: "Prometheus scrapes a closed port", input: annotated + dryRun(onWebPods+onPort("80")), series: list{"ztunnel", scraper}, want: "web NOT YET 0 denied; unprotected Service/shop/cart"},
		{name: "Prometheus scrapes a known port", input: annotated + dryRun(onWebPods+onPort("80")), series: list{"ztunnel", scraper + " destination_port=80"}, want: "web READY 1; unprotected Service/shop/cart"},
		{name: "second Service of the pods", input: byPods + cartAlias, series: atPods, want: "alias READY 0; cart READY 1; unprotected Service/shop/alias; unprotected Service/shop/cart"},
		{name: "the same with a policy at its waypoint", input: dryRun(onAlias+fromFront) + cartAlias, series: atPods, want: "alias CANNOT TELL 0 no-traffic; unprotected Service/shop/cart"},
		{name: "ztunnel reports another pod", input: byPods, series: with(standard, "ztunnel", "pod-opened destination_workload=x"+podAddress), want: "cart CANNOT TELL 1 gap; x CANNOT TELL 0 undecided; unprotected Service/shop/cart"},
		{name: "the waypoint reports the pods under another Service", input: byClient + web + routeToWeb, series: list{"scrape", "http destination_service=web.shop.svc.cluster.local", "pod-opened"}, want: "cart READY 1; unprotected Service/shop/web"},
		{name: "client of the pods that is a waypoint", input: dryRun(onPods+"rules: [{}]") + oldWaypoint, series: with(atPods, "pod-opened source_principal=shop/old"), want: "cart READY 1; unprotected Service/shop/cart"},
		{name: "waypoint that is not in the input is no caller", input: dryRun(onPods+"rules: [{}]") + cartOf("{istio.io/use-waypoint: far}"), series: list{"ztunnel", "pod-opened source_principal=shop/far destination_service=own.shop.svc.cluster.local"}, want: "cart READY 0; own READY 0; unprotected Service/shop/cart; unprotected Service/shop/own"},
		{name: "CronJob and a silent pod", input: dryRun(fromProxy) + deploymentYAML("worker") + nightly, series: atPods, want: "cart READY 1; worker READY 0; unprotected Service/shop/cart"},
		{name: "CronJob and a called pod", input: dryRun(onWebPods+fromFront) + deploymentYAML("web") + nightly, series: list{"ztunnel", "pod-opened source_principal=web/front destination_workload=web" + podAddress}, want: "web CANNOT TELL 1 cronjob; unprotected Service/shop/cart"},
		{name: "CronJob and a gateway", input: dryRun(strings.Replace(onGateway, "waypoint", "ingress", 1)+fromFront) + ingress + nightly, want: "ingress CANNOT TELL 0 undecided gap; unprotected Service/shop/cart"},
		{name: "pods of a gateway", input: dryRun("selector: {matchLabels: {istio: ingressgateway}}, "+fromFront) + gatewayPods, series: standard, want: "edge CANNOT TELL 0 undecided gap no-traffic; unprotected Service/shop/cart"},
		{name: "proxy that stopped long ago", input: dryRun(fromProxy), series: with(atPods, "scrape @0-5 pod=edge-1-a"), want: "cart READY 1; unprotected Service/shop/cart"},
		{name: "proxy that a selector leaves out", input: byPods, series: with(atPods, "scrape pod=edge-1-a"), want: "cart READY 1; unprotected Service/shop/cart"},
		{name: "proxy that is not in the input", input: dryRun(fromProxy), series: with(atPods, "scrape pod=edge-1-a"), want: "cart READY 1; edge CANNOT TELL 0 undecided; unprotected Service/shop/cart"},
	} {
		input := shopYAML + serviceYAML("cart", httpPort+c.ports) + deploymentYAML("cart") + c.input
		input = strings.Replace(input, "TRAFFIC", cmp.Or(c.waypointFor, "service"), 1)
		set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(input)}}, manifest.Options{})
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		o := c.options
		o.Manifests = set
		o.StableFor = 5 * time.Minute
		r, err := Check(newHistory(t, policyVersion(set), c.series...), o)
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		outputs.Add(c.name, formatMessages(r))
		if got := formatReport(r); got != c.want {
			t.Errorf("%s: got %q, want %q\n%+v", c.name, got, c.want, r)
		} else if !strings.Contains(fmt.Sprint(r), c.text) {
			t.Errorf("%s: the report lacks %q: %+v", c.name, c.text, r)
		}
	}
}

// TestCheckAsksForWaypointLabel covers manifests that lack a label which was set with kubectl.
func TestCheckAsksForWaypointLabel(t *testing.T) {
	const message = "requests to Service/shop/cart, for which the input has no waypoint; in the input, set the label istio.io/use-waypoint"
	shop := strings.Replace(shopYAML, "TRAFFIC", "service", 1)
	cart := serviceYAML("cart", httpPort) + deploymentYAML("cart")
	unlabeled := strings.Replace(shop, ", istio.io/use-waypoint: waypoint", "", 1) + cart
	labeledNone := strings.Replace(shop, "use-waypoint: waypoint", "use-waypoint: none", 1) + cart
	byPods := dryRun(onPods + fromProxy)
	atBoth := byPods + strings.Replace(dryRun(onCart+fromFront), "try", "clients", 1)
	for _, c := range []struct {
		name, input  string
		want         Status
		wantsMessage bool
	}{
		{"the pods admit the waypoint", unlabeled + byPods, CannotTell, true},
		{"the pods deny the waypoint", unlabeled + dryRun(onPods+fromFront), NotYet, true},
		{"no Namespace or Gateway", cart + byPods, CannotTell, true},
		{"the waypoint has a policy too", unlabeled + atBoth, Ready, false},
		{"labeled none", labeledNone + byPods, Ready, false},
	} {
		set := testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(c.input)}}, manifest.Options{}))
		history := newHistory(t, "", "scrape", "http", "ztunnel", "pod-opened")
		r, err := Check(history, Options{Manifests: set, StableFor: 5 * time.Minute})
		testutil.NoError(t, err)
		got := formatMessages(r)
		if !strings.Contains(got, "Service/shop/cart: "+string(c.want)) || strings.Contains(got, message) != c.wantsMessage {
			t.Errorf("%s: want %s, and a request for the label = %t, got:\n%s", c.name, c.want, c.wantsMessage, got)
		}
	}
}

func TestNamespaces(t *testing.T) {
	web := strings.ReplaceAll(serviceYAML("web", httpPort), "shop", "web")
	for input, want := range map[string]string{
		dryRun(onCart+onlyGET) + web:                                      "[shop web]",
		dryRun(onGateway+onlyGET) + web:                                   "[]",
		strings.Replace(dryRun(onlyGET), "shop", "istio-system", 1) + web: "[]",
	} {
		set := testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(input)}}, manifest.Options{}))
		if got := fmt.Sprint(Namespaces(set)); got != want {
			t.Errorf("Namespaces = %s, want %s for:\n%s", got, want, input)
		}
	}
}

func TestUnknownAttributeIsNotReady(t *testing.T) {
	input := strings.Replace(shopYAML, "TRAFFIC", "service", 1) + serviceYAML("cart", httpPort) +
		dryRun(onCart+"rules: [{when: [{key: unknown, values: [a]}]}]")
	set := testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(input)}}, manifest.Options{}))
	r, err := Check(newHistory(t, "", "scrape", "http"), Options{Manifests: set, StableFor: 5 * time.Minute})
	testutil.NoError(t, err)
	if got, want := formatReport(r), "cart CANNOT TELL 0 undecided"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
