package rbac_test

import (
	"strings"
	"testing"
	"time"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
)

// A probedChain is a probe and the RBAC filters behind it, which share a DenialLogger.
type probedChain []filter.HTTPFilter

func newProbedChain(t testing.TB, configs ...string) probedChain {
	compiler := rbac.NewHTTPCompiler(rbac.Options{Stats: metrics.NewStats()})
	var filters []filter.HTTPFilter
	for _, fields := range configs {
		var c httpv3.RBAC
		testutil.NoError(t, protojson.Unmarshal([]byte("{"+fields+"}"), &c))
		filters = append(filters, testutil.Must(compiler.New("rbac", &c)))
	}
	probe, _ := rbac.NewDryRuns(nil, nil).HTTPProbe(cartChain, filters)
	return append(probedChain{probe}, filters...)
}

func (c probedChain) send(client, method string, at time.Time) *telemetry.Record {
	x := filtertest.New(method, "/")
	x.Record.Start = at
	x.Conn.FilterState.Set(filter.PeerPrincipalKey, client, filter.NotShared)
	for _, f := range c {
		if f.Request(x) != filter.Continue {
			break
		}
	}
	return x.Record
}

func TestDryRunMarksOnlyRequestsThatItWouldBreak(t *testing.T) {
	for _, c := range []struct {
		name    string
		configs []string
		want    string // in the reason for a POST, or "" if it has no mark
	}{
		{"ALLOW", []string{dryRun("ALLOW", "GET")}, `method is "POST", expected "GET"`},
		{"DENY", []string{dryRun("DENY", "POST")}, `DENY policy p matched: method is "POST"`},
		{"DENY before an ALLOW", []string{dryRun("DENY", "POST"), enforced("ALLOW", "POST")}, "DENY policy p matched"},
		{"allowed", []string{dryRun("ALLOW", "POST")}, ""},
		{"another ALLOW matches", []string{enforced("ALLOW", "POST") + "," + dryRun("ALLOW", "GET")}, ""},
		{"denied already", []string{dryRun("DENY", "POST"), enforced("ALLOW", "GET")}, ""},
	} {
		denial := newProbedChain(t, c.configs...).send("a", "POST", time.Now()).Authz.DryRun
		if (denial == nil) != (c.want == "") || (denial != nil && !strings.Contains(denial.Reason, c.want)) {
			t.Errorf("%s: the mark is %+v, want the reason %q", c.name, denial, c.want)
		}
	}
}

func TestDryRunFloodHidesNeitherDenialNorRareClient(t *testing.T) {
	chain := newProbedChain(t, enforced("DENY", "DELETE"), dryRun("ALLOW", "GET"))
	now := time.Now()
	sampled := 0
	send := func(client string) *telemetry.DryRunDenial {
		denial := chain.send(client, "POST", now).Authz.DryRun
		if denial.IsSampled {
			sampled++
		}
		return denial
	}
	for range 20_000 {
		send("busy")
	}
	if denial := send("busy"); denial.Reason != "no ALLOW policy matches" {
		t.Errorf("beyond the limit, the reason is %q, want the short one", denial.Reason)
	}
	if !send("rare").IsSampled {
		t.Error("the only request of a client is not sampled")
	}
	for i := range 50 {
		send(strings.Repeat("x", i))
	}
	if sampled != 100 {
		t.Errorf("%d requests are sampled in one second, want 100", sampled)
	}
	if reason := chain.send("a", "DELETE", now).Authz.Reason(); !strings.Contains(reason, `method is "DELETE"`) {
		t.Errorf("a real denial has the reason %q, want the full one", reason)
	}

	now = now.Add(time.Second)
	if !send("busy").IsSampled {
		t.Error("the first request of the next second is not sampled")
	}
}

func TestDryRunVersionFollowsDecidingRules(t *testing.T) {
	version := func(config string) uint64 {
		chain := newProbedChain(t, config)
		v := chain.send("a", "POST", time.Now()).Authz.DryRun.Version
		if !rbac.DryRunVersions(chain[1])[v] {
			t.Errorf("the filter does not list its own version for %s", config)
		}
		return v
	}
	original := dryRun("ALLOW", "GET")
	for config, wantSame := range map[string]bool{
		original:               true,
		dryRun("ALLOW", "PUT"): false,
		strings.Replace(original, `"p"`, `"renamed"`, 1): false,
	} {
		if isSame := version(config) == version(original); isSame != wantSame {
			t.Errorf("%s: same version = %t, want %t", config, isSame, wantSame)
		}
	}
}

func BenchmarkDryRunDeniesAll(b *testing.B) {
	chain := newProbedChain(b, dryRun("ALLOW", "GET"))
	x := filtertest.New("POST", "/")
	b.ReportAllocs()
	for b.Loop() {
		for _, f := range chain {
			f.Request(x)
		}
		x.Metadata.Reset()
		x.Record.Authz = telemetry.Authz{}
	}
}
