// Package claim hands out ports and loopback networks to tests that run at the same time, in one process or in several.
//
// A test often has to name an address before anybody listens on it: in a configuration, or on a command line. To listen on port 0 and close again does not keep
// the port: the system may give it to the next who asks. So a claim is a socket in Linux's abstract namespace, named after what is claimed. Only one process of a
// network namespace can have it, and the system takes it away when that process ends.
package portalloc

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"testing"
)

// held keeps the sockets of claimed ports from the garbage collector, which would close them.
var portClaims sync.Map

// Ports returns ports that nobody uses on any address, all different. They are claimed for as long as the process lives.
//
// They are below those that the system hands out by itself (from 32768 on, ip_local_port_range), so no connection that goes out takes one.
func Ports(n int) ([]int, error) {
	const lowest, highest = 10_000, 32_000
	ports := make([]int, 0, n)
	for tries := 0; len(ports) < n; tries++ {
		if tries == 1000+n {
			return nil, fmt.Errorf("no %d free ports between %d and %d", n, lowest, highest)
		}
		port := lowest + rand.IntN(highest-lowest)
		if port/1000 == 15 { // Istio's own, which tests bind by number
			continue
		}
		claim, err := net.Listen("unix", fmt.Sprintf("@gowaypoint-port-%d", port))
		if err != nil {
			continue
		}
		l, err := net.Listen("tcp", ":"+strconv.Itoa(port))
		if err != nil {
			_ = claim.Close() // nobody has connected to it
			continue
		}
		_ = l.Close() // it was only to see that no other program has the port
		portClaims.Store(port, claim)
		ports = append(ports, port)
	}
	return ports, nil
}

// Address returns a port of [Ports] on 127.0.0.1.
func Address(t testing.TB) string {
	t.Helper()
	ports, err := Ports(1)
	if err != nil {
		t.Fatal(err)
	}
	return "127.0.0.1:" + strconv.Itoa(ports[0])
}

// Network returns the first three numbers of 256 loopback addresses, such as "127.9.142", for servers whose port is fixed. They are the test's until it ends.
// All networks are written with the same number of digits, so messages that name an address have the same length in each.
func Network(t testing.TB) string {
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
