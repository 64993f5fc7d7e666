// Package portalloc allocates ports and loopback networks to tests that run
// concurrently, in one process or in several.
//
// A test often needs an address before anything listens on it, for example in a
// configuration or on a command line. Listening on port 0 and closing the
// listener does not reserve the port, because the system may assign it again.
// This package therefore claims a resource by binding a socket, named after the
// resource, in Linux's abstract namespace. Only one process per network
// namespace can bind that name, and the kernel releases it when the process
// exits.
package portalloc

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// portReservationSockets holds the sockets that reserve ports for this process.
// Keeping them referenced prevents the garbage collector from closing them.
var portReservationSockets sync.Map

// ClaimPorts returns n distinct ports that are unused on every address. They
// stay claimed until the process exits.
//
// The ports are below the ephemeral range (ip_local_port_range, which starts at
// 32768), so no outgoing connection can take them.
func ClaimPorts(n int) ([]int, error) {
	const lowest, highest = 10_000, 32_000
	ports := make([]int, 0, n)
	for tries := 0; len(ports) < n; tries++ {
		if tries == 1000+n {
			return nil, fmt.Errorf("no %d free ports between %d and %d", n, lowest, highest)
		}
		port := lowest + rand.IntN(highest-lowest)
		if port/1000 == 15 { // tests bind Istio's 15xxx ports by number
			continue
		}
		claim, err := net.Listen("unix", fmt.Sprintf("@gowaypoint-port-%d", port))
		if err != nil {
			continue
		}
		if !testutil.CanListen(":" + strconv.Itoa(port)) {
			_ = claim.Close() // the socket has no connections
			continue
		}
		portReservationSockets.Store(port, claim)
		ports = append(ports, port)
	}
	return ports, nil
}

// ClaimLoopbackAddress claims a port with [ClaimPorts] and returns it as an
// address on 127.0.0.1.
func ClaimLoopbackAddress(t testing.TB) string {
	t.Helper()
	ports, err := ClaimPorts(1)
	if err != nil {
		t.Fatal(err)
	}
	return "127.0.0.1:" + strconv.Itoa(ports[0])
}

// ClaimLoopbackNetwork claims a /24 loopback network, for servers with a fixed
// port, and returns its first three octets, such as "127.9.142". The claim
// lasts until the test ends. All prefixes have the same number of digits, so a
// message that contains an address has the same length in every network.
func ClaimLoopbackNetwork(t testing.TB) string {
	t.Helper()
	const lowest, highest = 100, 256
	for _, i := range rand.Perm(highest - lowest) {
		network := "127.9." + strconv.Itoa(lowest+i)
		if claim, err := net.Listen("unix", "@gowaypoint-network-"+network); err == nil {
			t.Cleanup(func() { _ = claim.Close() })
			return network
		}
	}
	t.Fatalf("all %d networks are in use", highest-lowest)
	return ""
}
