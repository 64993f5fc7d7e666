package portalloc

import (
	"net"
	"slices"
	"testing"
)

// TestPortsAreDistinct allocates 500 ports. If they were merely picked at
// random, two of them would almost certainly be equal.
func TestPortsAreDistinct(t *testing.T) {
	var all []int
	for range 100 {
		ports, err := ClaimPorts(5)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, ports...)
	}
	slices.Sort(all)
	if distinct := len(slices.Compact(all)); distinct != 500 {
		t.Errorf("got %d distinct ports, want 500", distinct)
	}
}

func TestNetworksCanBindSamePort(t *testing.T) {
	for range 30 {
		l, err := net.Listen("tcp", ClaimLoopbackNetwork(t)+".3:15008")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
	}
}
