package rbac_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
)

// A dryRunEnv is a proxy whose configuration has one probe.
type dryRunEnv struct {
	t     *testing.T
	runs  *rbac.DryRuns
	probe filter.HTTPFilter
}

func newDryRunEnv(t *testing.T) *dryRunEnv {
	e := &dryRunEnv{t: t}
	lookup := func(netip.Addr) *telemetry.Peer { return &telemetry.Peer{Namespace: "shop", Workload: "cart-v1"} }
	e.runs = rbac.NewDryRuns(lookup, func(f func(any)) { f(e.probe) })
	return e
}

// methodRules returns RBAC rules that match one method.
func methodRules(action, method string) string {
	return fmt.Sprintf(`{"action": %q, "policies": {"p": {"principals": [{"any": true}],
		"permissions": [{"header": {"name": ":method", "string_match": {"exact": %q}}}]}}}`, action, method)
}

func enforced(action, method string) string { return `"rules": ` + methodRules(action, method) }

func dryRun(action, method string) string {
	return `"shadow_rules_stat_prefix": "istio_dry_run_", "shadow_rules": ` + methodRules(action, method)
}

// configure compiles one RBAC filter for each of the given lists of fields.
func (e *dryRunEnv) configure(chain string, configs ...string) {
	var filters []filter.HTTPFilter
	for _, fields := range configs {
		var c httpv3.RBAC
		testutil.NoError(e.t, protojson.Unmarshal([]byte("{"+fields+"}"), &c))
		f, err := rbac.NewHTTPCompiler(rbac.Options{Stats: metrics.NewStats()}).New("rbac", &c)
		testutil.NoError(e.t, err)
		filters = append(filters, f)
	}
	e.probe, _ = e.runs.HTTPProbe(chain, filters)
}

func (e *dryRunEnv) send(client, method string) {
	x := filtertest.New(method, "/")
	x.Conn.FilterState.Set(filter.PeerPrincipalKey, client, filter.NotShared)
	e.probe.Request(x)
}

// scrape returns the sorted series of a metric, each as the given labels and the
// value.
func (e *dryRunEnv) scrape(metric string, labels ...string) (all []string) {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(e.runs)
	for _, family := range testutil.Must(registry.Gather()) {
		for _, m := range family.GetMetric() {
			if family.GetName() != "waypoint_authz_dry_run_"+metric {
				continue
			}
			values := make([]string, len(labels))
			for _, l := range m.GetLabel() {
				if i := slices.Index(labels, l.GetName()); i >= 0 {
					values[i] = l.GetValue()
				}
			}
			all = append(all, fmt.Sprint(strings.Join(values, " "), " ", m.GetCounter().GetValue()))
		}
	}
	slices.Sort(all)
	return all
}

const cartChain = "inbound-vip|80|http|cart.shop"

func TestDryRunCountsBothResults(t *testing.T) {
	for _, tt := range []struct {
		name    string
		configs []string
		want    string // for GET and for POST
	}{
		{"first ALLOW", []string{dryRun("ALLOW", "GET")}, "GET allowed allowed 1, POST allowed denied 1"},
		{"DENY", []string{dryRun("DENY", "POST")}, "GET allowed allowed 1, POST allowed denied 1"},
		{
			"second ALLOW", []string{enforced("ALLOW", "GET") + "," + dryRun("ALLOW", "POST")},
			"GET allowed allowed 1, POST denied allowed 1",
		},
		{
			"ALLOW behind a DENY", []string{enforced("DENY", "POST"), dryRun("ALLOW", "POST")},
			"GET allowed denied 1, POST denied denied 1",
		},
		{
			"DENY before an ALLOW", []string{dryRun("DENY", "GET"), enforced("ALLOW", "GET")},
			"GET allowed denied 1, POST denied denied 1",
		},
	} {
		e := newDryRunEnv(t)
		e.configure(cartChain, tt.configs...)
		e.send("GET", "GET")
		e.send("POST", "POST")
		got := strings.Join(e.scrape("calls_total", "source_principal", "result", "dry_run_result"), ", ")
		if got != tt.want {
			t.Errorf("%s: the series are %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestChainWithoutDryRunPolicyGetsNoProbe(t *testing.T) {
	e := newDryRunEnv(t)
	custom := `"shadow_rules_stat_prefix": "istio_ext_authz_", "shadow_rules": ` + methodRules("DENY", "GET")
	e.configure(cartChain, custom, dryRun("LOG", "GET"), enforced("ALLOW", "GET"))
	if e.probe != nil {
		t.Error("a chain with CUSTOM, AUDIT and enforced policies got a probe, want none")
	}
}

func TestDryRunNamesCalledDestination(t *testing.T) {
	for chain, want := range map[string]string{cartChain: "cart.shop   1", "direct-http": " shop cart-v1 1"} {
		e := newDryRunEnv(t)
		e.configure(chain, dryRun("ALLOW", "GET"))
		e.send("a", "GET")
		got := e.scrape("calls_total", "destination_service", "destination_workload_namespace", "destination_workload")
		if !slices.Equal(got, []string{want}) {
			t.Errorf("%s: the series are %q, want %q", chain, got, want)
		}
	}
}

func TestDryRunSeriesFollowPolicyVersion(t *testing.T) {
	e := newDryRunEnv(t)
	e.configure(cartChain, dryRun("ALLOW", "GET"))
	e.send("a", "GET")
	first := e.scrape("policies", "policy_version")
	e.configure(cartChain, dryRun("ALLOW", "GET"))
	e.send("a", "GET")
	if got := e.scrape("calls_total"); !slices.Equal(got, []string{" 2"}) {
		t.Errorf("after a push of the same policies, the counts are %q, want 2", got)
	}
	e.configure(cartChain, dryRun("ALLOW", "PUT"))
	if second := e.scrape("policies", "policy_version"); len(second) != 1 || slices.Equal(first, second) {
		t.Errorf("after an edit, the versions are %q, want one that differs from %q", second, first)
	}
	if got := e.scrape("calls_total"); len(got) != 0 {
		t.Errorf("after an edit, the counts are %q, want none", got)
	}
}

func TestDryRunOverflowKeepsResults(t *testing.T) {
	e := newDryRunEnv(t)
	e.configure(cartChain, dryRun("ALLOW", "GET"))
	for i := range 10_005 {
		e.send(fmt.Sprint("client-", i), "POST")
	}
	got := e.scrape("calls_total", "source_principal", "dry_run_result")
	if last := got[len(got)-1]; len(got) != 10_001 || last != "other denied 5" {
		t.Errorf("got %d series that end with %q, want 10001 and %q", len(got), last, "other denied 5")
	}
	if got := e.scrape("overflow_total"); !slices.Equal(got, []string{" 5"}) {
		t.Errorf("the overflow is %q, want 5", got)
	}
}
