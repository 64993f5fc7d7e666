package metrics

import (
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
	routes.Snapshot()
	defer routes.stopCounting()
	check(ConnectionCounts{Open: 1}) // its earlier bytes are not recent

	old.received += 5
	short := &fakeSession{received: 10, sent: 20}
	routes.OpenSession(short, record)
	check(ConnectionCounts{Open: 2, New: 1, Received: 15, Sent: 20})

	short.sent += 7
	routes.CloseSession(short, record)
	check(ConnectionCounts{Open: 1, New: 1, Received: 15, Sent: 27})

	record.Flags.Set(telemetry.FlagNoHealthyUpstream)
	routes.CloseSession(&fakeSession{}, record)
	record.Authz.Verdict = &telemetry.Verdict{}
	routes.CloseSession(&fakeSession{}, record)
	routes.CloseSession(old, record) // a new policy ends it
	check(ConnectionCounts{New: 3, Errors: 1, Denied: 2, Received: 15, Sent: 27})
}
