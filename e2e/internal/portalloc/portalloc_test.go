package portalloc

import (
	"net"
	"os/exec"
	"slices"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestPortsAreDistinct allocates 500 ports. If they were merely picked at
// random, two of them would almost certainly be equal.
func TestPortsAreDistinct(t *testing.T) {
	var all []int
	for range 100 {
		ports, err := ClaimPorts(5)
		testutil.NoError(t, err)
		all = append(all, ports...)
	}
	slices.Sort(all)
	if distinct := len(slices.Compact(all)); distinct != 500 {
		t.Errorf("got %d distinct ports, want 500", distinct)
	}
}

// TestPortsAreFreeWhileProcessesStart verifies that no child process inherits
// the socket with which a port was checked.
func TestPortsAreFreeWhileProcessesStart(t *testing.T) {
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		for t.Context().Err() == nil {
			if err := exec.Command("true").Run(); err != nil {
				t.Error(err)
				return
			}
		}
	})
	for range 400 {
		l, err := net.Listen("tcp", ClaimLoopbackAddress(t))
		testutil.NoError(t, err)
		_ = l.Close()
	}
}

func TestNetworksCanBindSamePort(t *testing.T) {
	for range 30 {
		l, err := net.Listen("tcp", ClaimLoopbackNetwork(t)+".3:15008")
		testutil.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
	}
}
