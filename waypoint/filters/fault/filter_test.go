package fault

import (
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	faultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
)

// A faultFixture sends requests through a fault filter with a per-route
// configuration. The filter's random number generator returns the entries of
// randomValues in order.
type faultFixture struct {
	faultFilter        *httpFilter
	compiler           filter.ConfigCompiler[filter.HTTPFilter]
	stats              *metrics.Stats
	randomValues       []uint64
	totalDelay         time.Duration
	clientDisconnected bool
}

func newFixture(t *testing.T) *faultFixture {
	f := &faultFixture{stats: metrics.NewStats()}
	f.compiler = newCompiler(f.stats, func(n uint64) uint64 {
		if len(f.randomValues) == 0 {
			t.Fatal("the filter drew more random numbers than the test provides")
		}
		d := f.randomValues[0]
		f.randomValues = f.randomValues[1:]
		return d
	})
	f.faultFilter = MustCompile(t, f.compiler, "envoy.filters.http.fault", &faultv3.HTTPFault{}).(*httpFilter)
	return f
}

func (f *faultFixture) sendRequest(
	t *testing.T, config string, headers ...string,
) (*filter.Exchange, filter.Action) {
	t.Helper()
	route, err := f.compiler.NewPerRouteConfig(ParseJSON(t, &faultv3.HTTPFault{}, config))
	testutil.NoError(t, err)
	x := New("GET", "/", headers...)
	SetPerRouteConfig(x, route)
	GetFakeCallbacks(x).ClientAborted = f.clientDisconnected
	a := f.faultFilter.Request(x)
	f.totalDelay = GetFakeCallbacks(x).TotalWait
	return x, a
}

func (f *faultFixture) expectStats(t *testing.T, want map[string]uint64) {
	t.Helper()
	for name, n := range want {
		if got, _ := f.stats.Lookup("http.fault." + name); got != n {
			t.Errorf("%s is %d, want %d", name, got, n)
		}
	}
}

const hundredPercentJSON = `"percentage":{"numerator":100}`

func TestEmptyConfigInjectsNothing(t *testing.T) {
	f := newFixture(t)
	x := New("GET", "/")
	if f.faultFilter.Request(x) != filter.Continue || x.Record.Flags != 0 {
		t.Error("Request() with an empty config injected a fault, want none")
	}
}

func TestAbortRepliesWithConfiguredStatus(t *testing.T) {
	f := newFixture(t)
	x, a := f.sendRequest(t, `{"abort":{"http_status":418,`+hundredPercentJSON+`},"filter_metadata":{"why":"test"}}`)
	if a != filter.Stop {
		t.Fatalf("Request() = %v, want Stop", a)
	}
	got := x.TakeReply()
	if got.Status != 418 {
		t.Errorf("status = %d, want 418", got.Status)
	}
	if got.Body != "fault filter abort" {
		t.Errorf(`body = %q, want "fault filter abort"`, got.Body)
	}
	if got.Details != "fault_filter_abort" {
		t.Errorf(`details = %q, want "fault_filter_abort"`, got.Details)
	}
	if want := telemetry.FlagFaultInjected; got.ResponseFlag != want {
		t.Errorf("response flag = %v, want %v", got.ResponseFlag, want)
	}
	if x.Metadata.Get("envoy.filters.http.fault", "why").GetStringValue() != "test" {
		t.Error("filter_metadata was not written")
	}
	f.expectStats(t, map[string]uint64{"aborts_injected": 1, "delays_injected": 0, "active_faults": 1})
	f.faultFilter.Finish(x)
	f.faultFilter.Finish(x)
	f.expectStats(t, map[string]uint64{"active_faults": 0})
}

func TestGRPCAbort(t *testing.T) {
	x, a := newFixture(t).sendRequest(t, `{"abort":{"grpc_status":14,"response_body":"mine",`+hundredPercentJSON+`}}`)
	got := x.TakeReply()
	code, ok := got.GRPCStatus.Code()
	if a != filter.Stop {
		t.Errorf("Request() = %v, want Stop", a)
	}
	if !ok || code != 14 {
		t.Errorf("GRPCStatus.Code() = %d, %v, want 14, true", code, ok)
	}
	if got.Status != 200 {
		t.Errorf("status = %d, want 200", got.Status)
	}
	if got.Body != "mine" {
		t.Errorf(`body = %q, want "mine"`, got.Body)
	}
}

func TestDelayThenAbort(t *testing.T) {
	f := newFixture(t)
	config := `{"delay":{"fixed_delay":"2s",` + hundredPercentJSON + `},"abort":{"http_status":503,` +
		hundredPercentJSON + `}}`
	x, a := f.sendRequest(t, config)
	if a != filter.Stop {
		t.Errorf("Request() = %v, want Stop", a)
	}
	if f.totalDelay != 2*time.Second {
		t.Errorf("delay = %v, want 2s", f.totalDelay)
	}
	if got := x.Record.Flags.String(); got != "DI,FI" {
		t.Errorf(`response flags = %q, want "DI,FI"`, got)
	}
	f.expectStats(t, map[string]uint64{"aborts_injected": 1, "delays_injected": 1, "active_faults": 1})
	f.faultFilter.Finish(x)
	// A client that disconnects during the delay gets no abort reply.
	f.clientDisconnected = true
	if x, a = f.sendRequest(t, config); a != filter.Continue || x.Record.Flags.String() != "DI" {
		t.Errorf("Request() = %v, flags %v, want Continue with DI", a, x.Record.Flags)
	}
}

func TestFaultsApplyToConfiguredPercentage(t *testing.T) {
	f := newFixture(t)
	config := `{"delay":{"fixed_delay":"1s","percentage":{"numerator":5,"denominator":"TEN_THOUSAND"}},"abort":{"http_status":503,"percentage":{"numerator":50}}}`
	for _, c := range []struct {
		draws []uint64
		flags string
	}{
		{[]uint64{4, 49}, "DI,FI"}, {[]uint64{5, 49}, "FI"}, {[]uint64{4, 50}, "DI"}, {[]uint64{9999, 99}, "-"},
	} {
		f.randomValues = c.draws
		if x, _ := f.sendRequest(t, config); x.Record.Flags.String() != c.flags || len(f.randomValues) > 0 {
			t.Errorf("drawing %v: flags %v, want %s", c.draws, x.Record.Flags, c.flags)
		}
	}
	// The percentage defaults to 0.
	if x, _ := f.sendRequest(t, `{"abort":{"http_status":503}}`); x.Record.Flags != 0 {
		t.Errorf("flags without a percentage = %v, want none", x.Record.Flags)
	}
}

func TestMaxActiveFaults(t *testing.T) {
	f := newFixture(t)
	config := `{"max_active_faults":1,"abort":{"http_status":503,` + hundredPercentJSON + `}}`
	first, a := f.sendRequest(t, config)
	if a != filter.Stop {
		t.Fatalf("Request() = %v, want Stop", a)
	}
	if _, a = f.sendRequest(t, config); a != filter.Continue {
		t.Error("Request() over max_active_faults stopped, want Continue")
	}
	f.expectStats(t, map[string]uint64{"faults_overflow": 1})
	f.faultFilter.Finish(first)
	if _, a = f.sendRequest(t, config); a != filter.Stop {
		t.Error("Request() after the active fault ended continued, want Stop")
	}
}

func TestHeaderControlledFaults(t *testing.T) {
	f := newFixture(t)
	config := `{"delay":{"header_delay":{},` + hundredPercentJSON +
		`},"abort":{"header_abort":{},"percentage":{"numerator":50}}}`
	if x, a := f.sendRequest(t, config); a != filter.Continue || x.Record.Flags != 0 {
		t.Error("Request() without fault headers injected a fault, want none")
	}
	f.randomValues = []uint64{10}
	x, a := f.sendRequest(t, config, "x-envoy-fault-delay-request: 1500", "x-envoy-fault-abort-request: 429")
	if a != filter.Stop {
		t.Errorf("Request() with fault headers = %v, want Stop", a)
	}
	if f.totalDelay != 1500*time.Millisecond {
		t.Errorf("delay = %v, want 1.5s", f.totalDelay)
	}
	if got := x.TakeReply().Status; got != 429 {
		t.Errorf("status = %d, want 429", got)
	}
	f.randomValues = []uint64{10}
	x, _ = f.sendRequest(t, config, "x-envoy-fault-abort-grpc-request: 3", "x-envoy-fault-abort-request: 429")
	if code, _ := x.TakeReply().GRPCStatus.Code(); code != 3 {
		t.Errorf("gRPC status = %d, want 3", code)
	}
	// A header can lower the percentage but cannot raise it.
	f.randomValues = []uint64{10}
	_, a = f.sendRequest(t, config, "x-envoy-fault-abort-request: 429", "x-envoy-fault-abort-request-percentage: 10")
	if a != filter.Continue {
		t.Error("Request() with a percentage equal to the random draw stopped, want Continue")
	}
	f.randomValues = []uint64{50}
	_, a = f.sendRequest(t, config, "x-envoy-fault-abort-request: 429", "x-envoy-fault-abort-request-percentage: 100")
	if a != filter.Continue {
		t.Error("the percentage header raised the configured percentage, want Continue")
	}
	for _, bad := range []string{"99", "600", "-1", "x", ""} {
		if _, a = f.sendRequest(t, config, "x-envoy-fault-abort-request: "+bad); a != filter.Continue {
			t.Errorf("Request() with the invalid status %q stopped, want Continue", bad)
		}
	}
	// Without header_abort and header_delay, the request headers are ignored.
	if x, a := f.sendRequest(t, `{"abort":{"http_status":503}}`, "x-envoy-fault-abort-request: 429",
		"x-envoy-fault-delay-request: 5"); a != filter.Continue || f.totalDelay != 0 {
		t.Errorf("Request() = %v, slept %v, flags %v, want Continue without a delay", a, f.totalDelay, x.Record.Flags)
	}
}

func TestFaultAppliesOnlyToListedDownstreamNodes(t *testing.T) {
	f := newFixture(t)
	config := `{"downstream_nodes":["a"],"abort":{"http_status":503,` + hundredPercentJSON + `}}`
	if _, a := f.sendRequest(t, config, "x-envoy-downstream-service-node: a"); a != filter.Stop {
		t.Error("Request() from the listed node continued, want Stop")
	}
	if _, a := f.sendRequest(t, config); a != filter.Continue {
		t.Error("Request() without a node stopped, want Continue")
	}
}

func TestUnsupportedConfigIsRejected(t *testing.T) {
	c := NewHTTPCompiler(metrics.NewStats())
	for config, want := range map[string]string{
		`{"headers":[{"name":"x","present_match":true}]}`: "headers",
		`{"upstream_cluster":"x"}`:                        "upstream_cluster",
		`{"abort":{"http_status":99}}`:                    "HttpStatus",
		`{"abort":{"percentage":{"numerator":1}}}`:        "ErrorType",

		`{"delay":{}}`:                    "FaultDelaySecifier",
		`{"delay":{"fixed_delay":"-1s"}}`: "FixedDelay",
	} {
		_, err := c.NewPerRouteConfig(ParseJSON(t, &faultv3.HTTPFault{}, config))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("NewPerRouteConfig(%s) error = %v, want it to contain %q", config, err, want)
		}
	}
	v, err := c.NewPerRouteConfig(ParseJSON(t, &faultv3.HTTPFault{},
		`{"response_rate_limit":{"fixed_limit":{"limit_kbps":1}},"abort_percent_runtime":"x"}`))
	if err != nil || len(Warnings(v)) != 2 {
		t.Errorf("NewPerRouteConfig(): warnings = %q, error = %v, want two warnings", Warnings(v), err)
	}
}
