package tap_test

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// TestSummaryHasOptionalFields verifies that each optional field appears exactly
// if the record has it.
func TestSummaryHasOptionalFields(t *testing.T) {
	summary := func(change func(*telemetry.Record)) string {
		var recent tap.Recent
		recent.Add(newTelemetryRecord(func(r *telemetry.Record) {
			r.Attempts = 1
			r.Destination = &telemetry.Peer{Name: "cart-0", Namespace: "shop"}
			change(r)
		}))
		return string(testutil.Must(json.Marshal(recent.List(tap.Filter{}))))
	}
	plain := summary(func(*telemetry.Record) {})
	for want, change := range map[string]func(*telemetry.Record){
		`"attempts":`:                  func(r *telemetry.Record) { r.Attempts = 2 },
		`"flags":`:                     func(r *telemetry.Record) { r.Flags = 1 },
		`"endpoint_pod":"cart-0.shop"`: func(r *telemetry.Record) { r.UpstreamHost = "10.0.0.2:80" },
		`"responded_by":"application"`: func(r *telemetry.Record) { r.ResponseCodeDetails = "via_upstream" },
		`"retried":`:                   func(r *telemetry.Record) { r.Tolerated = &failures.Failure{} },
		`"failed_open":`:               func(r *telemetry.Record) { r.Tolerated = &failures.Failure{FailedOpen: true} },
		`"cause":`:                     func(r *telemetry.Record) { r.Failure = &failures.Failure{} },
		`"action":"DENY","rule":"2"`: func(r *telemetry.Record) {
			r.Authz.Verdict = &telemetry.Verdict{Allowed: true, Action: "DENY", Rule: "2"}
		},
		`"endpoint_gateway":"10.0.0.3:15008"`: func(r *telemetry.Record) {
			r.UpstreamViaGateway = true
			r.UpstreamAddress = netip.MustParseAddrPort("10.0.0.3:15008")
		},
		`"client":"10.0.0.1"`: func(r *telemetry.Record) {
			r.PeerPrincipal = ""
			r.DownstreamRemote = netip.MustParseAddrPort("10.0.0.1:1")
		},
	} {
		if got := summary(change); !strings.Contains(got, want) {
			t.Errorf("summary = %s, want it to contain %s", got, want)
		}
		if strings.Contains(plain, want) {
			t.Errorf("summary of a plain request = %s, want no %s", plain, want)
		}
	}
}

func TestFailedFilterStartsAt400(t *testing.T) {
	for status, want := range map[int]bool{399: false, 400: true, 0: true} {
		r := newTelemetryRecord(func(r *telemetry.Record) { r.ResponseCode = status })
		if got := (tap.Filter{Status: "failed"}).Match(r); got != want {
			t.Errorf("status %d matches the filter failed: got %v, want %v", status, got, want)
		}
	}
}
