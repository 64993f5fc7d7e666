package rbac_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// A denialRecorder captures the denials that filters report: the log lines,
// without timestamps, and the decision metric.
type denialRecorder struct {
	rbac.Options
	events    *eventlog.Log
	mu        sync.Mutex
	logOutput bytes.Buffer
}

func (r *denialRecorder) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.logOutput.Write(p)
}

func newDenialRecorder() *denialRecorder {
	r := &denialRecorder{}
	log := slog.New(slog.NewTextHandler(r, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}}))
	r.events = eventlog.New(log)
	r.Options = rbac.Options{
		Stats:           metrics.NewStats(),
		DecisionMetrics: metrics.NewDecisions(time.Now),
		DenialLogger:    rbac.NewDenialLogger(r.events),
	}
	return r
}

// flushLines flushes the pending log events and returns all lines logged so
// far.
func (r *denialRecorder) flushLines(t *testing.T) []string {
	t.Helper()
	ended, stop := context.WithCancel(context.Background())
	stop()
	testutil.NoError(t, r.events.Run(ended))
	return strings.Split(strings.TrimSuffix(r.logOutput.String(), "\n"), "\n")
}

func (r *denialRecorder) checkDecisionMetrics(t *testing.T, want ...string) {
	t.Helper()
	var b strings.Builder
	testutil.NoError(t, r.DecisionMetrics.WritePrometheus(&b))
	for _, w := range want {
		if !strings.Contains(b.String(), "waypoint_authz_decisions_total{"+w+"\n") {
			t.Errorf("output does not contain %s:\n%s", w, b.String())
		}
	}
}

func formatAuthzLogFields(a *telemetry.Authz) string {
	return fmt.Sprintf("%s|%s|%s|%s|%s", a.Field("policy"), a.Field("rule"), a.Field("action"), a.Field("result"),
		a.Field("reason"))
}

const (
	allowGetRule  = "ns[shop]-policy[read]-rule[0]"
	denyAdminRule = "ns[shop]-policy[no-admin]-rule[2]"
)

// TestDenialsAreReported verifies that the denying policy and the reason appear
// in the telemetry record and in one log line, and that the metric counts the
// decision.
func TestDenialsAreReported(t *testing.T) {
	r := newDenialRecorder()
	allow := MustCompile(t, rbac.NewHTTPCompiler(r.Options), "n", ParseJSON(t, &httpv3.RBAC{},
		`{"rules":`+singlePolicyJSON("ALLOW", allowGetRule, methodPermissionJSON("GET"), matchAnyJSON)+`}`))
	deny := MustCompile(t, rbac.NewHTTPCompiler(r.Options), "n", ParseJSON(t, &httpv3.RBAC{},
		`{"rules":`+singlePolicyJSON("DENY", denyAdminRule, `{"url_path":{"path":{"prefix":"/admin"}}}`, matchAnyJSON)+
			`}`))
	through := func(x *filter.Exchange) *telemetry.Authz {
		if deny.Request(x) == filter.Continue {
			allow.Request(x)
		}
		return &x.Record.Authz
	}

	x := New("POST", "/cart?card=4111", "x-request-id: 42")
	if got, want := formatAuthzLogFields(through(x)),
		`none||ALLOW|denied|no ALLOW policy matched: closest rule is shop/read rules[0]: method is "POST", expected "GET"`; got != want {
		t.Errorf("logged decision = %s\nwant %s", got, want)
	}
	x = New("GET", "/admin/x")
	if got, want := formatAuthzLogFields(through(x)),
		`shop/no-admin|2|DENY|denied|DENY policy shop/no-admin rules[2] matched: path is "/admin/x", which matches "/admin*"`; got != want {
		t.Errorf("logged decision = %s\nwant %s", got, want)
	}
	x = New("GET", "/")
	if got, want := formatAuthzLogFields(through(x)),
		`shop/read|0|ALLOW|allowed|ALLOW policy shop/read rules[0] matches`; got != want {
		t.Errorf("logged decision = %s\nwant %s", got, want)
	}
	x = New("GET", "/")
	x.Record.Wanted = telemetry.WantReasons
	if got, want := formatAuthzLogFields(through(x)),
		`shop/read|0|ALLOW|allowed|ALLOW policy shop/read rules[0] matched: method is "GET"`; got != want {
		t.Errorf("logged decision = %s\nwant %s", got, want)
	}
	x = New("GET", "/")
	deny.Request(x)
	if got, want := formatAuthzLogFields(&x.Record.Authz), `none||DENY|allowed|no DENY policy matches`; got != want {
		t.Errorf("logged decision = %s\nwant %s", got, want)
	}

	lines := r.flushLines(t)
	want := []string{
		`level=INFO msg="request denied" request="POST /cart" host=shop.example source=` + Principal +
			` policy=none reason="no ALLOW policy matched: closest rule is shop/read rules[0]: method is \"POST\", expected \"GET\"" destination=10.96.0.10:80 request_id=42`,
		`level=INFO msg="request denied" request="GET /admin/x" host=shop.example source=` + Principal +
			` policy=shop/no-admin rule=2 reason="DENY policy shop/no-admin rules[2] matched: path is \"/admin/x\", which matches \"/admin*\"" destination=10.96.0.10:80`,
	}
	if strings.Join(lines, "\n") != strings.Join(want, "\n") {
		t.Errorf("log\n%s\nwant\n%s", strings.Join(lines, "\n"), strings.Join(want, "\n"))
	}
	r.checkDecisionMetrics(t, `policy="none",action="ALLOW",result="denied",enforcement="enforced"} 1`,
		`policy="shop/no-admin",action="DENY",result="denied",enforcement="enforced"} 1`,
		`policy="shop/read",action="ALLOW",result="allowed",enforcement="enforced"} 2`,
		`policy="none",action="DENY",result="allowed",enforcement="enforced"} 4`)
}

// TestDryRunDenialIsReported verifies that a dry-run denial is logged and
// counted, but is not written to the telemetry record.
func TestDryRunDenialIsReported(t *testing.T) {
	r := newDenialRecorder()
	f := MustCompile(t, rbac.NewHTTPCompiler(r.Options), "n", ParseJSON(t, &httpv3.RBAC{},
		`{"shadow_rules_stat_prefix":"istio_dry_run_deny_","shadow_rules":`+
			singlePolicyJSON("DENY", denyAdminRule, methodPermissionJSON("GET"), matchAnyJSON)+`}`))
	x := New("GET", "/")
	if f.Request(x) != filter.Continue || x.Record.Authz.Verdict != nil {
		t.Errorf("recorded decision = %+v, want Continue without a verdict", x.Record.Authz)
	}
	got := strings.Join(r.flushLines(t), "\n")
	if !strings.Contains(got, `msg="request would be denied by a dry-run policy" request="GET /"`) ||
		!strings.Contains(got, `reason="DENY policy shop/no-admin rules[2] matched: method is \"GET\""`) {
		t.Errorf("log = %v, want a dry-run denial of GET / by shop/no-admin rules[2]", got)
	}
	r.checkDecisionMetrics(t, `policy="shop/no-admin",action="DENY",result="denied",enforcement="dry_run"} 1`)
}

func TestDryRunAllowNextToEnforcedAllow(t *testing.T) {
	r := newDenialRecorder()
	r.Options.Stats = metrics.NewStats()
	f := MustCompile(t, rbac.NewHTTPCompiler(r.Options), "n",
		ParseJSON(t, &httpv3.RBAC{}, `{"shadow_rules_stat_prefix":"istio_dry_run_allow_",`+
			`"rules":`+singlePolicyJSON("ALLOW", allowGetRule, methodPermissionJSON("GET"), matchAnyJSON)+
			`,"shadow_rules":`+
			singlePolicyJSON("ALLOW", "new", methodPermissionJSON("PUT"), matchAnyJSON)+`}`))
	x := New("GET", "/")
	if f.Request(x) != filter.Continue || metadataString(x, "istio_dry_run_allow_shadow_engine_result") != "denied" {
		t.Errorf("metadata = %v, want an allowed request with Envoy's shadow result",
			x.Metadata.NamespaceAsStruct(httpMetadataNamespace))
	}
	if lines := strings.Join(r.flushLines(t), "\n"); lines != "" {
		t.Errorf("logged %q, want nothing", lines)
	}
	r.checkDecisionMetrics(t, `policy="none",action="ALLOW",result="denied",enforcement="dry_run"} 0`)
	checkCounters(t, r.Options.Stats, map[string]uint64{
		"http.rbac.istio_dry_run_allow_.shadow_denied": 1, "http.rbac.allowed": 1,
	})
}

func TestDeniedConnectionIsReported(t *testing.T) {
	r := newDenialRecorder()
	f := MustCompile(t, rbac.NewNetworkFilterCompiler(r.Options), "n", ParseJSON(t, &networkv3.RBAC{},
		`{"stat_prefix":"tcp.","rules":`+
			singlePolicyJSON("ALLOW", allowGetRule, `{"destination_port":9000}`, matchAnyJSON)+`}`))
	c := New("GET", "/").Conn
	if f.Connect(c) == nil {
		t.Fatal("Connect() allowed the connection, want a denial")
	}
	const reason = `no ALLOW policy matched: closest rule is shop/read rules[0]: port is 80, expected 9000`
	if got := formatAuthzLogFields(&c.Authz); got != "none||ALLOW|denied|"+reason {
		t.Errorf("logged decision = %q, want %q", got, "none||ALLOW|denied|"+reason)
	}
	got := strings.Join(r.flushLines(t), "\n")
	if got != `level=INFO msg="connection denied" source=`+Principal+
		` policy=none reason="`+reason+
		`; the port is treated as TCP, so policies cannot match methods, paths or headers" destination=10.96.0.10:80` {
		t.Errorf(`log = %v, want one "connection denied" line with the reason %q and the hint about TCP`, got, reason)
	}
}

// TestDenialFloodIsRateLimited verifies that many identical denials produce
// only one log line, and do not displace the line for another policy.
func TestDenialFloodIsRateLimited(t *testing.T) {
	r := newDenialRecorder()
	f := MustCompile(t, rbac.NewHTTPCompiler(r.Options), "n", ParseJSON(t, &httpv3.RBAC{},
		`{"rules":`+singlePolicyJSON("DENY", denyAdminRule, methodPermissionJSON("POST"), matchAnyJSON)+`}`))
	other := MustCompile(t, rbac.NewHTTPCompiler(r.Options), "n", ParseJSON(t, &httpv3.RBAC{},
		`{"rules":`+singlePolicyJSON("ALLOW", allowGetRule, methodPermissionJSON("GET"), matchAnyJSON)+`}`))
	start, explained := time.Now(), 0
	const flood = 50_000
	for range flood {
		x := New("POST", "/")
		x.Record.Start = start // all at the same instant
		f.Request(x)
		if x.Record.Authz.Detail != "" {
			explained++
		}
		if x.Record.Authz.Reason() == "" || x.Record.Authz.Policy != "shop/no-admin" {
			t.Fatalf("recorded decision = %+v, want policy shop/no-admin with a reason", x.Record.Authz)
		}
	}
	x := New("POST", "/")
	x.Record.Start = start
	other.Request(x)
	x = New("POST", "/")
	x.Record.Start = start.Add(time.Second)
	f.Request(x)

	lines := r.flushLines(t)
	if len(lines) != 2 || !strings.Contains(lines[0], fmt.Sprint("times=", flood+1)) {
		t.Errorf("log = %q, want two lines, the first with times=%v", lines, flood+1)
	}
	if !strings.Contains(lines[len(lines)-1], "policy=none") {
		t.Error("the other policy's denial is not in the log")
	}
	if explained < 1000 || explained > 15_000 {
		t.Errorf("%d of %d simultaneous denials were explained, want 1000 to 15000", explained, flood)
	}
}

func BenchmarkDenied(b *testing.B) {
	o := rbac.Options{Stats: metrics.NewStats(), DenialLogger: rbac.NewDenialLogger(eventlog.New(nil))}
	f, err := rbac.NewHTTPCompiler(o).New("n", ParseJSON(b, &httpv3.RBAC{},
		`{"rules":`+singlePolicyJSON("ALLOW", allowGetRule, methodPermissionJSON("GET"), matchAnyJSON)+`}`))
	if err != nil {
		b.Fatal(err)
	}
	x := New("POST", "/")
	at := time.Now()
	b.ReportAllocs()
	for b.Loop() {
		at = at.Add(time.Millisecond) // so that every denial is explained
		x.Record.Start = at
		f.Request(x)
		x.Metadata.Reset()
	}
}
