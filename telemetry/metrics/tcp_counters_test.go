package metrics

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

type fakeSession struct{ received, sent uint64 }

func (s *fakeSession) Bytes() (received, sent uint64) { return s.received, s.sent }

func TestConnectionCounts(t *testing.T) {
	var routes Routes
	record := &telemetry.Record{
		FilterChain:     "inbound-vip|5432|tcp|db",
		PeerPrincipal:   "web",
		DownstreamLocal: netip.MustParseAddrPort("10.0.0.1:5432"),
	}
	check := func(want ConnectionCounts) {
		t.Helper()
		want.ConnectionKey = ConnectionKey{CallerKey{"web", "db"}, 5432}
		if got := routes.Connections(); !slices.Equal(got, []ConnectionCounts{want}) {
			t.Errorf("got %+v, want only %+v", got, want)
		}
	}
	old := &fakeSession{received: 1000, sent: 1000}
	routes.OpenSession(old, record)
	check(ConnectionCounts{Open: 1, New: 1, Received: 1000, Sent: 1000})

	routes.Snapshot()
	routes.stopCounting() // the totals outlast a watcher

	old.received += 5
	short := &fakeSession{received: 10, sent: 20}
	routes.OpenSession(short, record)
	check(ConnectionCounts{Open: 2, New: 2, Received: 1015, Sent: 1020})

	short.sent += 7
	routes.CloseSession(short, record)
	check(ConnectionCounts{Open: 1, New: 2, Received: 1015, Sent: 1027})

	record.Flags.Set(telemetry.FlagNoHealthyUpstream)
	routes.CloseSession(&fakeSession{}, record)
	record.Authz.Verdict = &telemetry.Verdict{}
	routes.CloseSession(&fakeSession{}, record)
	routes.CloseSession(old, record) // a new policy ends it
	check(ConnectionCounts{New: 4, Errors: 1, Denied: 2, Received: 1015, Sent: 1027})
}

// TestCallerTableIsBounded checks that the totals of each Service stay exact when
// there are more pairs than rows, whether or not someone is watching.
func TestCallerTableIsBounded(t *testing.T) {
	const clients, services = 400, 40
	for _, isWatched := range []bool{false, true} {
		var routes Routes
		if isWatched {
			routes.Snapshot()
		}
		want := map[string]ConnectionCounts{}
		for pair := range clients * services {
			service := fmt.Sprint("db", pair%services)
			record := &telemetry.Record{
				FilterChain:     "inbound-vip|5432|tcp|" + service,
				PeerPrincipal:   fmt.Sprint("client", pair/services),
				DownstreamLocal: netip.MustParseAddrPort("10.0.0.1:5432"),
			}
			session := &fakeSession{received: 3, sent: 5}
			counts := ConnectionCounts{Open: 1, New: 1, Received: 3, Sent: 5}
			routes.OpenSession(session, record)
			if pair%7 != 0 {
				routes.CloseSession(session, record)
				counts.Open = 0
			}
			routes.RememberCaller(record)
			want[service] = want[service].Plus(counts)
		}
		got := map[string]ConnectionCounts{}
		for _, c := range routes.Connections() {
			got[c.Service] = got[c.Service].Plus(c)
		}
		if !maps.Equal(got, want) {
			t.Errorf("watched = %t: the totals are %v, want %v", isWatched, got, want)
		}
		if rows := len(routes.Connections()) + len(routes.Callers()); rows > maxCallerServicePairs+2*services {
			t.Errorf("watched = %t: the table has %d rows", isWatched, rows)
		}
		routes.stopCounting()
	}
}

func TestCallerTableBoundsItsServices(t *testing.T) {
	const services = 16000
	var routes Routes
	for service := range services {
		routes.CloseSession(&fakeSession{}, &telemetry.Record{FilterChain: fmt.Sprint("inbound-vip|5432|tcp|db", service)})
	}
	var sum ConnectionCounts
	rows := routes.Connections()
	for _, c := range rows {
		sum = sum.Plus(c)
	}
	if sum.New != services || len(rows) > maxCallerServicePairs+maxOtherRows+1 {
		t.Errorf("%d rows count %d connections, want %d connections in a bounded table", len(rows), sum.New, services)
	}
}
