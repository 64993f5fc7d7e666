package metrics

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A grafanaDashboard holds the parts of a Grafana dashboard that contain
// queries.
type grafanaDashboard struct {
	Title      string         `json:"title"`
	Panels     []grafanaPanel `json:"panels"`
	Templating struct {
		List []grafanaVariable `json:"list"`
	} `json:"templating"`
}

type grafanaPanel struct {
	Title   string         `json:"title"`
	Panels  []grafanaPanel `json:"panels"` // the panels nested in a row
	Targets []struct {
		Expr string `json:"expr"`
	} `json:"targets"`
}

type grafanaVariable struct {
	Name, Type string
	Query      any
}

// A dashboardQuery is one PromQL query of a dashboard, with the title of its
// panel.
type dashboardQuery struct{ panelTitle, expr string }

func readDashboard(t *testing.T, b []byte) (title string, queries []dashboardQuery) {
	t.Helper()
	var d grafanaDashboard
	testutil.NoError(t, json.Unmarshal(b, &d))
	var walk func([]grafanaPanel)
	walk = func(list []grafanaPanel) {
		for _, p := range list {
			for _, target := range p.Targets {
				if target.Expr != "" {
					queries = append(queries, dashboardQuery{p.Title, target.Expr})
				}
			}
			walk(p.Panels)
		}
	}
	walk(d.Panels)
	for _, v := range d.Templating.List {
		text, isText := v.Query.(string)
		if object, ok := v.Query.(map[string]any); ok {
			text, isText = object["query"].(string)
		}
		if rest, ok := strings.CutPrefix(text, "query_result("); isText && ok && v.Type == "query" {
			queries = append(queries, dashboardQuery{"variable " + v.Name, strings.TrimSuffix(rest, ")")})
		}
	}
	return d.Title, queries
}

// fillDashboardVariables replaces the variables of Istio's dashboards in expr
// with values that a user would choose. The reporter variable offers only
// source and destination, so a user has to type "waypoint" or put
// var-qrep=waypoint in the URL.
func fillDashboardVariables(expr string) string {
	return strings.NewReplacer(`source_workload=~"$workload"`, `source_workload=~"sleep"`, "$__rate_interval", "1m",
		"$__interval", "1m", "$qrep", "waypoint", "$service", "echo-v2.default.svc.cluster.local",
		"$srcns", ".*", "$srcwl", ".*", "$srccluster", ".*", "$dstns", ".*", "$dstwl", ".*", "$dstcluster", ".*",
		"$dstsvc", ".*",
		"$namespace", "default", "$workload", "echo-v2", "$adhoc", "").Replace(expr)
}

// explainWhyQueryHasNoData returns the reason why the PromQL expression expr
// cannot return data for a waypoint, or "" if it should return data. An
// expression has no data if any of its selectors does not apply to waypoints.
// The exception is `a or b`, which has no data only if both operands have none.
func explainWhyQueryHasNoData(expr string) (string, error) {
	e, err := parser.NewParser(parser.Options{}).ParseExpr(expr)
	if err != nil {
		return "", fmt.Errorf("%s: %w", expr, err)
	}
	return explainWhyPromQLNodeHasNoData(e), nil
}

func explainWhyPromQLNodeHasNoData(e parser.Node) string {
	if b, ok := e.(*parser.BinaryExpr); ok && b.Op == parser.LOR {
		if l := explainWhyPromQLNodeHasNoData(b.LHS); l != "" {
			if r := explainWhyPromQLNodeHasNoData(b.RHS); r != "" {
				return l
			}
		}
		return ""
	}
	if v, ok := e.(*parser.VectorSelector); ok {
		return reasonPromQLSelectorHasNoData(v)
	}
	for child := range parser.ChildrenIter(e) {
		if reason := explainWhyPromQLNodeHasNoData(child); reason != "" {
			return reason
		}
	}
	return ""
}

func reasonPromQLSelectorHasNoData(v *parser.VectorSelector) string {
	switch {
	case strings.HasPrefix(v.Name, "envoy_wasm_"):
		return "the test runs no Wasm plugin"
	case !strings.HasPrefix(v.Name, "istio_") && !strings.HasPrefix(v.Name, "envoy_"):
		return "not a proxy metric: " + v.Name
	case strings.HasPrefix(v.Name, "istio_request_duration_seconds"):
		return "an obsolete Istio metric: " + v.Name
	}
	for _, m := range v.LabelMatchers {
		switch m.Name {
		case "reporter":
			if !m.Matches("waypoint") {
				return "for other reporters"
			}
		case "connection_security_policy":
			if !m.Matches("mutual_tls") {
				return "all waypoint traffic uses mutual TLS"
			}
		case "source_workload":
			if m.Type == labels.MatchEqual && m.Value == "istio-ingressgateway" {
				return "for an ingress gateway"
			}
		case "pod", "app":
			if (!m.Matches("waypoint-abc") && m.Name == "pod") || (m.Type == labels.MatchEqual && m.Value == "ztunnel") {
				return "of ztunnel"
			}
		case "component":
			if !m.Matches("proxy") {
				return "of istiod"
			}
		}
	}
	return ""
}

// TestIstioDashboardQueriesReturnData verifies that every query in Istio's
// dashboards that applies to waypoints returns data, and that Kiali's queries
// do too. Prometheus scrapes the waypoint by its pod annotations, as Istio's
// addon configures it.
func TestIstioDashboardQueriesReturnData(t *testing.T) {
	const script = "testdata/traffic.txt"
	m := fake.RunFixture(t, script)
	a := startAdmin(t, m)
	p := startPrometheus(t, a, istioScrapeJob, "envoy-stats")
	p.waitForScrapes(1, p.startTime)
	m.ReplayRequests(script)
	p.waitForScrapes(2, time.Now())

	// Both ports must have been scraped, and both must report the requests.
	for _, job := range []string{istioScrapeJob, "envoy-stats"} {
		if n := len(p.queryLabelSets(`sum by (response_code) (istio_requests_total{job="` + job + `"})`)); n < 5 {
			t.Errorf("job %s has %d response codes, want at least 5", job, n)
		}
	}
	if len(p.queryLabelSets(`istio_agent_go_goroutines{job="envoy-stats"}`)) != 0 ||
		len(p.queryLabelSets(`istio_agent_go_goroutines{job="`+istioScrapeJob+
			`",pod="waypoint-abc",namespace="default"}`)) != 1 {
		t.Error("the agent's metrics are missing from port 15020 or present on the proxy's port, want them only on 15020")
	}

	// least is the minimum number of queries per dashboard that must return
	// data. Without it, a dashboard that stopped querying waypoint metrics
	// would pass trivially.
	least := map[string]int{"istio-mesh-dashboard.gen.json": 12, "istio-service-dashboard.json": 27,
		"istio-workload-dashboard.json":    27,
		"istio-performance-dashboard.json": 1, "pilot-dashboard.gen.json": 1, "istio-extension-dashboard.json": 0,
		"ztunnel-dashboard.gen.json": 0}
	dir := filepath.Join(istioDir(t), "manifests/addons/dashboards")
	files, err := filepath.Glob(dir + "/*.json")
	testutil.NoError(t, err)
	for _, file := range files {
		name := filepath.Base(file)
		if strings.HasPrefix(name, "jsonnetfile") {
			continue
		}
		if _, known := least[name]; !known {
			t.Errorf("unknown Istio dashboard %s; add the number of its queries that concern waypoints", name)
		}
		t.Run(name, func(t *testing.T) {
			b, err := os.ReadFile(file)
			testutil.NoError(t, err)
			_, queries := readDashboard(t, b)
			withData, others := 0, map[string]int{}
			for _, q := range queries {
				expr := fillDashboardVariables(q.expr)
				reason, err := explainWhyQueryHasNoData(expr)
				testutil.NoError(t, err)
				got := len(p.queryLabelSets(expr))
				switch {
				case reason != "":
					others[reason]++
				case got == 0:
					t.Errorf("panel %s: query returned no data: %s", q.panelTitle, expr)
				default:
					withData++
				}
			}
			if withData < least[name] {
				t.Errorf("%d queries returned data, want at least %v", withData, least[name])
			}
			t.Logf("%d queries have data; the others do not apply to a waypoint: %v", withData, others)
		})
	}
	t.Run("Kiali", func(t *testing.T) { checkKialiQueries(t, p) })
}

// checkKialiQueries runs the queries that Kiali sends for its graph, its
// metrics tabs and its health view. Every label that Kiali groups by must have
// a value, because Kiali drops edges that lack one.
func checkKialiQueries(t *testing.T, p *promServer) {
	const (
		from  = "source_cluster,source_workload_namespace,source_workload,source_canonical_service,source_canonical_revision"
		to    = "destination_cluster,destination_service_namespace,destination_service,destination_service_name,destination_workload_namespace,destination_workload,destination_canonical_service,destination_canonical_revision"
		http  = from + "," + to + ",request_protocol,response_code,grpc_response_status,response_flags"
		tcp   = from + "," + to + ",response_flags"
		scope = `reporter=~"waypoint|source",app!="ztunnel"`
	)
	checkQuery := func(by, format string, args ...any) {
		t.Helper()
		text := fmt.Sprintf(format, args...)
		got := p.queryLabelSets(text)
		if len(got) == 0 {
			t.Errorf("query returned no data: %s", text)
		}
		missing := map[string]bool{}
		for label := range strings.SplitSeq(by, ",") {
			if !slices.ContainsFunc(got, func(s map[string]string) bool { return s[label] != "" }) {
				missing[label] = true
			}
		}
		if len(missing) > 0 {
			t.Errorf("labels %v are empty in the result of %s", slices.Sorted(maps.Keys(missing)), text)
		}
	}
	for _, direction := range []string{
		`destination_service_namespace="default"`, `source_workload_namespace="default"`,
		`source_workload_namespace!="default",destination_workload_namespace="default"`,
	} {
		checkQuery(from, `sum(rate(istio_requests_total{%s,%s}[60s])) by (%s) > 0`, scope, direction, from)
	}
	checkQuery(http,
		`sum(rate(istio_requests_total{%s,destination_service_namespace="default"}[60s])) by (%s) > 0`, scope, http)
	checkQuery(tcp,
		`sum(rate(istio_tcp_sent_bytes_total{%s,destination_service_namespace="default"}[60s])) by (%s) > 0`,
		scope, tcp)
	checkQuery(tcp,
		`sum(rate(istio_tcp_received_bytes_total{%s,destination_service_namespace="default"}[60s])) by (%s) > 0`,
		scope, tcp)
	checkQuery(from+","+to, `sum(rate(istio_request_messages_total{%s}[60s])) by (%s,%s) > 0`, scope, from, to)
	checkQuery(from+","+to, `sum(rate(istio_response_messages_total{%s}[60s])) by (%s,%s) > 0`, scope, from, to)
	checkQuery("source_principal,destination_principal,connection_security_policy",
		`sum(rate(istio_requests_total{%s}[60s])) by (source_principal,destination_principal,connection_security_policy) > 0`, scope)
	for _, quantile := range []string{"0.5", "0.95", "0.99", "0.999"} {
		checkQuery(to,
			`histogram_quantile(%s, sum(rate(istio_request_duration_milliseconds_bucket{%s,destination_service_namespace="default"}[60s])) by (le,%s)) > 0`, quantile, scope, to)
	}
	checkQuery(to,
		`sum(rate(istio_request_duration_milliseconds_sum{%s}[60s])) by (%s) / sum(rate(istio_request_duration_milliseconds_count{%s}[60s])) by (%s)`, scope, to, scope, to)
	for _, metric := range []string{"istio_request_bytes", "istio_response_bytes"} {
		checkQuery("request_protocol",
			`histogram_quantile(0.9, sum(rate(%s_bucket{%s}[60s])) by (le,request_protocol))`, metric, scope)
		checkQuery("request_protocol", `sum(rate(%s_sum{%s}[60s])) by (request_protocol)`, metric, scope)
	}
	for _, metric := range []string{"istio_tcp_connections_opened_total", "istio_tcp_connections_closed_total"} {
		checkQuery("destination_workload", `sum(rate(%s{%s}[60s])) by (destination_workload) > 0`, metric, scope)
	}
	// Kiali uses the first of these metrics to decide whether to show its
	// "Envoy" tab.
	for _, metric := range []string{
		"envoy_server_uptime", "envoy_server_memory_allocated", "envoy_server_memory_heap_size",
	} {
		checkQuery("pod", `sum(%s{namespace="default"}) by (pod)`, metric)
	}
}
