package tap_test

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

func newTelemetryRecord(change func(*telemetry.Record)) *telemetry.Record {
	r := &telemetry.Record{
		Start:           time.Unix(1, 0),
		Duration:        telemetry.MillisOf(1500 * time.Microsecond),
		Protocol:        telemetry.HTTP11,
		Method:          "GET",
		Path:            "/cart/7",
		Authority:       "cart",
		PeerPrincipal:   "spiffe://cluster.local/ns/web/sa/front",
		DownstreamLocal: netip.MustParseAddrPort("10.96.0.7:80"),
		Service:         &telemetry.Service{Host: "cart.shop.svc.cluster.local"},
		ResponseCode:    200,
	}
	if change != nil {
		change(r)
	}
	return r
}

func markRecordDenied(r *telemetry.Record) {
	r.ResponseCode = 403
	r.Authz = telemetry.Authz{
		Verdict: &telemetry.Verdict{Policy: "shop/read", Action: "ALLOW"},
		Detail:  `method is "POST", wanted "GET"`,
	}
}

// TestFilterMatch verifies that each filter field selects exactly the intended
// requests, and that Check rejects an invalid status.
func TestFilterMatch(t *testing.T) {
	for name, tc := range map[string]struct {
		filter tap.Filter
		record *telemetry.Record
		want   bool
	}{
		"everything":       {tap.Filter{}, newTelemetryRecord(nil), true},
		"part of the host": {tap.Filter{Service: "Cart.shop"}, newTelemetryRecord(nil), true},
		"another service":  {tap.Filter{Service: "books"}, newTelemetryRecord(nil), false},
		"path":             {tap.Filter{Path: "/cart"}, newTelemetryRecord(nil), true},
		"another path":     {tap.Filter{Path: "/books"}, newTelemetryRecord(nil), false},
		"client":           {tap.Filter{Client: "ns/web/"}, newTelemetryRecord(nil), true},
		"another client":   {tap.Filter{Client: "ns/ops/"}, newTelemetryRecord(nil), false},
		"status":           {tap.Filter{Status: "200"}, newTelemetryRecord(nil), true},
		"class": {
			tap.Filter{Status: "5XX"}, newTelemetryRecord(func(r *telemetry.Record) { r.ResponseCode = 503 }), true,
		},
		"another class": {tap.Filter{Status: "5xx"}, newTelemetryRecord(nil), false},
		"denied":        {tap.Filter{Status: "denied"}, newTelemetryRecord(markRecordDenied), true},
		"not denied":    {tap.Filter{Status: "denied"}, newTelemetryRecord(nil), false},
		"failed": {
			tap.Filter{Status: "failed"}, newTelemetryRecord(func(r *telemetry.Record) { r.ResponseCode = 0 }), true,
		},
		"no failure": {tap.Filter{Status: "failed"}, newTelemetryRecord(nil), false},
	} {
		t.Run(name, func(t *testing.T) {
			testutil.NoError(t, tc.filter.Check())
			if got := tc.filter.Match(tc.record); got != tc.want {
				t.Errorf("Match() = %v, want %v", got, tc.want)
			}
		})
	}
	for _, status := range []string{"0xx", "refused", "99", "2x"} {
		if err := (tap.Filter{Status: status}).Check(); err == nil {
			t.Errorf("Check() with status %s succeeded, want an error", status)
		}
	}
}

func TestDenialIsShownWithReason(t *testing.T) {
	var all tap.Tap
	if all.On() {
		t.Error("On() = true before any watcher, want false")
	}
	w, err := all.Watch(tap.Filter{})
	if err != nil || !all.On() {
		t.Fatal(err)
	}
	all.Observe(newTelemetryRecord(markRecordDenied))
	got := <-w.Requests
	if got.Verdict != "denied" {
		t.Errorf(`Verdict = %q, want "denied"`, got.Verdict)
	}
	if got.Policy != "shop/read" {
		t.Errorf(`Policy = %q, want "shop/read"`, got.Policy)
	}
	if want := `method is "POST", wanted "GET"`; got.Reason != want {
		t.Errorf("Reason = %q, want %q", got.Reason, want)
	}
	if got.Status != 403 {
		t.Errorf("Status = %d, want 403", got.Status)
	}
	if got.Millis != 1.5 {
		t.Errorf("Millis = %v, want 1.5", got.Millis)
	}
	if got.Port != 80 {
		t.Errorf("Port = %d, want 80", got.Port)
	}
	w.Close()
	w.Close()
	if all.On() {
		t.Error("On() = true after the last watcher left, want false")
	}
	all.Observe(newTelemetryRecord(nil)) // there are no watchers left
}

// TestWatcherResourceUseIsBounded verifies that a watcher never blocks Observe,
// that missed requests are counted, that client strings are truncated, and that
// the number of watchers is limited.
func TestWatcherResourceUseIsBounded(t *testing.T) {
	var all tap.Tap
	w, err := all.Watch(tap.Filter{})
	testutil.NoError(t, err)
	long := newTelemetryRecord(func(r *telemetry.Record) { r.Path = "/" + strings.Repeat("x", 10_000) })
	const sent = 3 * tap.PerSecond
	for range sent {
		all.Observe(long)
	}
	got := uint64(len(w.Requests))
	if missed := w.Missed(); got < tap.PerSecond || got+missed != sent {
		t.Errorf("received %d and missed %d of %d requests, want at least %v received and all accounted for",
			got, missed, sent, tap.PerSecond)
	}
	if path := (<-w.Requests).Path; len(path) != 512 {
		t.Errorf("the watched path has %d bytes, want 512", len(path))
	}
	for range tap.MaxWatchers - 1 {
		if _, err := all.Watch(tap.Filter{}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := all.Watch(tap.Filter{}); !errors.Is(err, tap.ErrTooMany) {
		t.Errorf("Watch() over the limit = %v, want ErrTooMany", err)
	}
}
