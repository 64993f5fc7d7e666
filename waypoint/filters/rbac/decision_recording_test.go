package rbac_test

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// formatDecisionMetrics returns all series of the decision metric d, with their
// counts, as one string.
func formatDecisionMetrics(d *metrics.Decisions) string {
	var all []string
	for l, n := range d.All {
		all = append(all, fmt.Sprint(l.Policy, " ", l.Action, " ", l.Result(), " ", l.Enforcement(), " ", n))
	}
	return strings.Join(all, "; ")
}

// TestExtAuthzDecisionIsCountedAndDenialLogged verifies how an external
// service's decision for a CUSTOM AuthorizationPolicy is reported. Every
// decision increments a metric. Only denials are logged. Only enforced
// decisions, and not dry runs, are stored in the request's telemetry record.
func TestExtAuthzDecisionIsCountedAndDenialLogged(t *testing.T) {
	for _, c := range []struct {
		allowed, dryRun bool
		reason          string
		record, series  string
		message, logged string // empty if nothing is logged
	}{
		{true, false, "it says yes", "shop/opa||CUSTOM|allowed|it says yes", "allowed enforced", "", ""},
		{true, true, "it says yes", "", "allowed dry_run", "", ""},
		{false, false, "it says no", "shop/opa||CUSTOM|denied|it says no", "denied enforced", "denied", "it says no"},
		{false, true, "it says no", "", "denied dry_run", "would be denied by a dry-run policy", "it says no"},
		{
			false, false, "", "shop/opa||CUSTOM|denied|CUSTOM policy shop/opa matches", "denied enforced", "denied",
			"CUSTOM policy shop/opa matches",
		},
	} {
		for subject, requestAttrs := range map[string]string{
			"request": `request="GET /" host=shop.example `, "connection": "",
		} {
			r, x := newDenialRecorder(), New("GET", "/")
			v := rbac.NewExtAuthzDecision(telemetry.Verdict{
				Policy:  "shop/opa",
				Action:  "CUSTOM",
				Allowed: c.allowed,
			},
				c.dryRun, r.DecisionMetrics)
			a := &x.Record.Authz
			if subject == "request" {
				r.DenialLogger.RecordRequest(x, v, c.reason)
			} else {
				r.DenialLogger.RecordConn(x.Conn, v, c.reason)
				a = &x.Conn.Authz
			}
			record, line := "", ""
			if a.Verdict != nil {
				record = formatAuthzLogFields(a)
			}
			if record != c.record {
				t.Errorf("%s: record %q, want %q", subject, record, c.record)
			}
			if got, want := formatDecisionMetrics(r.DecisionMetrics), "shop/opa CUSTOM "+c.series+" 1"; got != want {
				t.Errorf("%s: series %q, want %q", subject, got, want)
			}
			if c.message != "" {
				line = fmt.Sprintf(
					`level=INFO msg="%s %s" %ssource=%s policy=shop/opa reason=%q destination=10.96.0.10:80`, subject,
					c.message, requestAttrs, Principal, c.logged)
			}
			if got := strings.Join(r.flushLines(t), "\n"); got != line {
				t.Errorf("log\n%s\nwant\n%s", got, line)
			}
		}
	}
}

func TestExtAuthzDecisionIsRecordedWhenMetricIsNil(t *testing.T) {
	x := New("GET", "/")
	rbac.NewDenialLogger(nil).RecordRequest(x,
		rbac.NewExtAuthzDecision(telemetry.Verdict{Policy: "shop/opa", Action: "CUSTOM"}, false, nil), "it says no")
	if got := formatAuthzLogFields(&x.Record.Authz); got != "shop/opa||CUSTOM|denied|it says no" {
		t.Errorf(`logged decision = %q, want "shop/opa||CUSTOM|denied|it says no"`, got)
	}
}

// TestDistinctDenialsGetSeparateLogLines verifies that denials get separate log
// lines if they differ in rule, method, path or the external service's reason.
func TestDistinctDenialsGetSeparateLogLines(t *testing.T) {
	type denial struct{ rule, method, path, reason string }
	first := denial{"0", "GET", "/a", "it says no"}
	for second, want := range map[denial]int{
		first:                                  1,
		{"0", "GET", "/a?query", "it says no"}: 1,
		{"1", "GET", "/a", "it says no"}:       2,
		{"0", "PUT", "/a", "it says no"}:       2,
		{"0", "GET", "/b", "it says no"}:       2,
		{"0", "GET", "/a", "it is away"}:       2,
	} {
		r := newDenialRecorder()
		for _, d := range []denial{first, second} {
			v := rbac.NewExtAuthzDecision(telemetry.Verdict{Policy: "shop/opa", Rule: d.rule, Action: "CUSTOM"},
				false, r.DecisionMetrics)
			r.DenialLogger.RecordRequest(New(d.method, d.path), v, d.reason)
		}
		if lines := r.flushLines(t); len(lines) != want {
			t.Errorf("%v: lines %q, want %d", second, lines, want)
		}
	}
}

// TestOnlyDenyingShadowRulesAreLogged verifies that shadow rules are logged
// only if they would deny. Shadow rules that mark requests for ext_authz are
// not a dry run, so they appear in neither the log nor the decision metric.
func TestOnlyDenyingShadowRulesAreLogged(t *testing.T) {
	for _, c := range []struct {
		prefix, port, result, series string
		logged, noted                bool
	}{
		{"istio_dry_run_deny_", "80", "denied", "none DENY allowed dry_run 0; p DENY denied dry_run 1", true, true},
		{"istio_dry_run_deny_", "90", "allowed", "none DENY allowed dry_run 1; p DENY denied dry_run 0", false, true},
		{"istio_ext_authz_", "80", "denied", "", false, false},
	} {
		config := `"shadow_rules_stat_prefix":"` + c.prefix + `","shadow_rules":` +
			singlePolicyJSON("DENY", "p", `{"destination_port":`+c.port+`}`, matchAnyJSON)
		check := func(r *denialRecorder, f any, m *filter.DynamicMetadata, namespace string) {
			t.Helper()
			if got := m.Get(namespace, c.prefix+"shadow_engine_result").GetStringValue(); got != c.result {
				t.Errorf("%s %s: shadow result = %q, want %q", namespace, config, got, c.result)
			}
			if got := formatDecisionMetrics(r.DecisionMetrics); got != c.series {
				t.Errorf("%s %s: series = %q, want %q", namespace, config, got, c.series)
			}
			if lines := r.flushLines(t); (lines[0] != "") != c.logged {
				t.Errorf("%s %s: log = %q, want a line = %v", namespace, config, lines, c.logged)
			}
			if got := f.(filter.PolicyHolder).AuthzPolicyNames(); !slices.Equal(got, []string{"p"}) {
				t.Errorf("%s %s: AuthzPolicyNames() = %q, want [p]", namespace, config, got)
			}
		}
		l, x := newDenialRecorder(), New("GET", "/")
		f := MustCompile(t, rbac.NewHTTPCompiler(l.Options), "n", ParseJSON(t, &httpv3.RBAC{}, `{`+config+`}`))
		f.Request(x)
		check(l, f, &x.Metadata, httpMetadataNamespace)

		l = newDenialRecorder()
		network := MustCompile(t, rbac.NewNetworkFilterCompiler(l.Options), "n",
			ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.",`+config+`}`))
		network.Connect(x.Conn)
		check(l, network, &x.Conn.Metadata, "envoy.filters.network.rbac")
		if notes := Warnings(network); (len(notes) > 0) != c.noted {
			t.Errorf("%s: warnings = %q, want some = %v", config, notes, c.noted)
		}
	}
}

// TestAllowingPolicyIsRecordedAcrossRBACFilters verifies that the telemetry
// record names the policy that allowed a request that passes several filters.
// LOG rules do not affect the record.
func TestAllowingPolicyIsRecordedAcrossRBACFilters(t *testing.T) {
	allow, deny, log := singlePolicyJSON("ALLOW", "get", methodPermissionJSON("GET"), matchAnyJSON),
		singlePolicyJSON("DENY", "put", methodPermissionJSON("PUT"), matchAnyJSON),
		singlePolicyJSON("LOG", "audit", methodPermissionJSON("GET"), matchAnyJSON)
	for _, c := range []struct {
		chain []string
		want  string // empty if no decision is recorded
	}{
		{[]string{deny, allow}, "get"},
		{[]string{allow, deny}, "get"},
		{[]string{allow, log}, "get"},
		{[]string{log}, ""},
	} {
		x := New("GET", "/")
		for _, rules := range c.chain {
			buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+rules+`}`).Request(x)
		}
		got := ""
		if v := x.Record.Authz.Verdict; v != nil {
			got = v.Policy
		}
		if got != c.want {
			t.Errorf("%s: policy %q, want %q", c.chain, got, c.want)
		}
	}
}

// TestUnusedDecisionSeriesExpire verifies that the authorization decision
// metric eventually drops the time series of a policy that is no longer used. A
// policy is unused once every RBAC filter and [rbac.DecisionTelemetry] that
// refers to it has been garbage collected.
func TestUnusedDecisionSeriesExpire(t *testing.T) {
	var hours atomic.Int64
	d := metrics.NewDecisions(func() time.Time { return time.Unix(3600*hours.Add(1), 0) })
	f := MustCompile(t, rbac.NewHTTPCompiler(rbac.Options{Stats: metrics.NewStats(), DecisionMetrics: d}), "n",
		ParseJSON(t, &httpv3.RBAC{}, `{"rules":{}}`))
	v := rbac.NewExtAuthzDecision(telemetry.Verdict{Policy: "shop/opa", Action: "CUSTOM"}, false, d)
	runtime.GC()
	if got := formatDecisionMetrics(d); got != "none ALLOW denied enforced 0; shop/opa CUSTOM denied enforced 0" {
		t.Errorf("metrics while the series are in use = %q, want both series at 0", got)
	}
	runtime.KeepAlive(f)
	runtime.KeepAlive(v)
	testutil.WaitFor(t, "the unused series to expire", func() bool {
		runtime.GC()
		return formatDecisionMetrics(d) == ""
	})
}
