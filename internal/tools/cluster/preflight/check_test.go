package preflight

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// clusterJSON returns a config_dump entry for the cluster of host. Its metadata
// names a DestinationRule with the same name as its source. The argument fields
// holds additional JSON fields of the cluster, and must be empty or start with
// a comma.
func clusterJSON(host, fields string) string {
	return fmt.Sprintf(`{"cluster": {"@type": "type.googleapis.com/envoy.config.cluster.v3.Cluster",
 "name": "inbound-vip|80|http|%s", "metadata": {"filter_metadata": {"istio":
 {"config": "/apis/networking.istio.io/v1/namespaces/shop/destination-rule/%[1]s"}}}%s}}`, host, fields)
}

// dumpJSON returns a config_dump with one listener and the given clusters.
func dumpJSON(active, warming []string) string {
	return `{"configs": [{"@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump",
 "dynamic_listeners": [{"active_state": {"listener": {"name": "main_internal", "internal_listener": {},
 "filter_chains": [{"name": "inbound-vip|80|http|cart", "filters": [{"name": "tcp", "typed_config": {
 "@type": "type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
 "stat_prefix": "tcp", "cluster": "inbound-vip|80|http|cart"}}]}]}}}]},
 {"@type": "type.googleapis.com/envoy.admin.v3.ClustersConfigDump",
 "dynamic_active_clusters": [` + strings.Join(active, ",") + `],
 "dynamic_warming_clusters": [` + strings.Join(warming, ",") + `]}]}`
}

const (
	failClosedClusterFieldJSON  = `, "connection_pool_per_downstream_connection": true`
	unsupportedClusterFieldJSON = `, "ignore_health_on_host_removal": true`
)

func checkDump(t *testing.T, text string) *Result {
	t.Helper()
	d, err := ReadConfigDump(strings.NewReader(text))
	testutil.NoError(t, err)
	r, err := Check(d, nil)
	testutil.NoError(t, err)
	return r
}

func checkServiceCounts(t *testing.T, r *Result, want [3]int) {
	t.Helper()
	if c := r.Counts(); [3]int{c.Unchanged, c.Differ, c.FailClosed} != want {
		t.Errorf("Counts() = %+v, want %v:\n%s", c, want, r.Text())
	}
}

// TestCheckClassifiesServices verifies that each finding is attributed to its
// service and its DestinationRule, and that the most severe one comes first.
func TestCheckClassifiesServices(t *testing.T) {
	r := checkDump(t, dumpJSON([]string{
		clusterJSON("orders", unsupportedClusterFieldJSON+failClosedClusterFieldJSON), clusterJSON("cart", ""),
		clusterJSON("reviews", unsupportedClusterFieldJSON),
	}, nil))
	var got []string
	for _, s := range r.Services {
		for _, f := range s.Findings {
			got = append(got, fmt.Sprintln(s.Host, f.FailsClosed, f.Setting, f.SourceKubeObjects))
		}
	}
	const cluster = "envoy.config.cluster.v3.Cluster."
	want := []string{
		"orders true " + cluster + "connection_pool_per_downstream_connection [DestinationRule shop/orders]\n",
		"orders false " + cluster + "ignore_health_on_host_removal [DestinationRule shop/orders]\n",
		"reviews false " + cluster + "ignore_health_on_host_removal [DestinationRule shop/reviews]\n",
	}
	if !slices.Equal(got, want) {
		t.Errorf("findings:\n%swant:\n%s", strings.Join(got, ""), strings.Join(want, ""))
	}
	checkServiceCounts(t, r, [3]int{1, 1, 1})
}

func TestWarmingClusterReplacesActive(t *testing.T) {
	dump := dumpJSON([]string{clusterJSON("cart", "")}, []string{clusterJSON("cart", failClosedClusterFieldJSON)})
	checkServiceCounts(t, checkDump(t, dump), [3]int{0, 0, 1})
}

func TestUnknownFieldIsReported(t *testing.T) {
	r := checkDump(t, dumpJSON([]string{clusterJSON("cart", `, "future_field": 1`), clusterJSON("orders", "")}, nil))
	checkServiceCounts(t, r, [3]int{0, 2, 0})
	if text := r.Text(); !strings.HasPrefix(text, "all services\n") || !strings.Contains(text, "future_field") {
		t.Errorf("the field is not reported for all services:\n%s", text)
	}
}

func TestReadAcceptsSavedFormats(t *testing.T) {
	dump := dumpJSON([]string{clusterJSON("cart", failClosedClusterFieldJSON)}, nil)
	for name, text := range map[string]string{
		"YAML":         string(testutil.Must(yaml.JSONToYAML([]byte(dump)))),
		"BOM and CRLF": "\ufeff" + strings.ReplaceAll(dump, "\n", "\r\n"),
		"UTF-16":       "\xff\xfe" + strings.Join(strings.Split(dump, ""), "\x00") + "\x00",
	} {
		t.Run(name, func(t *testing.T) { checkServiceCounts(t, checkDump(t, text), [3]int{0, 0, 1}) })
	}
}

func TestReadConfigDumpRejectsInvalidInput(t *testing.T) {
	for text, want := range map[string]string{
		`{"configs": []}`: "contains no listeners",
		" \n":             "is empty",
		`{"configs": [`:   "is not an Envoy config_dump",
		"a: [":            "is not valid JSON or YAML",
		dumpJSON([]string{clusterJSON("cart", `, "connect_timeout": true`)}, nil): "is not a valid Envoy config_dump",
	} {
		if _, err := ReadConfigDump(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Read(%.20q) = %v, want an error with %q", text, err, want)
		}
	}
}

func TestSharedFindingAppliesToEveryService(t *testing.T) {
	checkServiceCounts(t, &Result{Services: []ServiceCompatibility{
		{Findings: []IncompatibleSetting{{FailsClosed: true}}}, {Host: "cart"}, {Host: "orders", Findings: []IncompatibleSetting{{}}},
	}}, [3]int{0, 0, 2})
}

// TestTextGroupsServices checks the text output of a preflight Result. Services
// with identical findings must be listed in one group. Newlines and control
// characters in names from the configuration must be replaced, so that they
// cannot add lines to the output.
func TestTextGroupsServices(t *testing.T) {
	r := &Result{}
	for _, host := range []string{"a\x1b", "b", "c", "d", "e"} {
		r.Services = append(r.Services, ServiceCompatibility{Host: host, Findings: []IncompatibleSetting{{Setting: "two\nlines", ImpactDescription: "ignored"}}})
	}
	const want = `a , b, c, and 2 more
  differs: two lines: ignored
    action: none, unless you rely on this setting

services: 5 in total, 0 unchanged, 5 with differences, 0 failing closed
`
	if got := r.Text(); got != want {
		t.Errorf("Text() =\n%s\nwant:\n%s", got, want)
	}
}
