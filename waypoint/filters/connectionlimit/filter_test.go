package connectionlimit

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	limitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/connection_limit/v3"
)

func TestConnectionsAboveLimitAreRejected(t *testing.T) {
	f := MustCompile(t, NewNetworkFilterCompiler(metrics.NewStats()), "a", ParseJSON(t, &limitv3.ConnectionLimit{},
		`{"stat_prefix":"a","max_connections":2,"delay":"1s"}`)).(*networkFilter)
	connect := func(id uint64) *filter.Denial { return f.Connect(&filter.Conn{ID: id}) }
	end := func(id uint64) { f.ReportTCPSession(&telemetry.Record{ConnectionID: id}, filter.SessionClosed) }
	if connect(1) != nil || connect(2) != nil {
		t.Fatal("Connect() within the limit of two was denied, want it allowed")
	}
	d := connect(3)
	if d == nil {
		t.Fatal("third Connect() was allowed, want a denial")
	}
	if want := "over_connection_limit"; d.TerminationDetails != want {
		t.Fatalf("TerminationDetails = %q, want %q", d.TerminationDetails, want)
	}
	if d.CloseDelay.Seconds() != 1 {
		t.Fatalf("CloseDelay = %v, want 1s", d.CloseDelay)
	}
	end(1)
	if connect(4) == nil {
		t.Error("Connect() was allowed while a rejected connection awaits its close, want a denial")
	}
	end(3)
	end(4)
	if connect(5) != nil {
		t.Error("Connect() below the limit was denied, want it allowed")
	}
	if f.Connect(&filter.Conn{ID: 6, Admitted: true}) != nil || len(f.openConns) != 2 {
		t.Error("a session that predates the filter was denied or counted, want neither")
	}
	rechecked := &filter.Conn{ID: 7}
	end(2)
	for range 2 {
		if f.Connect(rechecked) != nil || len(f.openConns) != 2 {
			t.Error("a rechecked session was denied or counted twice, want it counted once")
		}
	}
}
