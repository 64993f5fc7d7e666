package tunnel

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

func TestOpenTunnelKeepsChainOfItsSource(t *testing.T) {
	l := &compiled.InternalListener{
		Addresses: compiled.NewAddressTable(0),
		DefaultMatch: &compiled.PortMatch{AnyPort: &compiled.ProtocolMatch{
			Chain:    &compiled.Chain{Name: "through the waypoint"},
			BySource: map[string]*compiled.ProtocolMatch{"waypoint": {Chain: &compiled.Chain{Name: "direct"}}},
		}},
	}
	for source, want := range map[string]string{"": "through the waypoint", "waypoint": "direct"} {
		c := &tunneledConn{source: source}
		if got := c.findChain(&compiled.Config{}, l).Name; got != want {
			t.Errorf("chain for source %q = %q, want %q", source, got, want)
		}
	}
}
