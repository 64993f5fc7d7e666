package faults

import (
	"flag"
	"net/netip"
	"os"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// startWaypoint starts a waypoint at network+".3", with one service whose pod
// is at network+".2", and returns when the waypoint is ready. The waypoint's
// standard output goes to stdout, or to its captured log if stdout is nil.
func startWaypoint(t *testing.T, binary, network string, stdout *os.File) proxyproc.Proxy {
	t.Helper()
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	id, err := ca.Issue("default", "waypoint")
	testutil.NoError(t, err)
	proxy, err := proxyproc.Waypoint(binary).Start(t.Context(), proxyproc.ProxySetup{
		Config: testmesh.Config{
			ListenIP:     netip.MustParseAddr(network + ".3"),
			VIP:          netip.MustParseAddr("10.96.0.1"),
			PodIP:        netip.MustParseAddr(network + ".2"),
			PortProtocol: testmesh.HTTP,
		},
		Identity:   id,
		RootPEM:    ca.RootPEM,
		ClientAddr: netip.MustParseAddr(network + ".1"),
		Stdout:     stdout,
		LogLevel:   "debug",
	})
	testutil.NoError(t, err)
	t.Cleanup(func() {
		if err := proxy.Stop(); err != nil {
			t.Error(err)
		}
	})
	return proxy
}

// TestMain raises the test parallelism to 64, because the tests mostly wait and
// use little CPU.
func TestMain(m *testing.M) {
	flag.Parse()
	if err := flag.Set("test.parallel", "64"); err != nil {
		panic(err) // the flag is always defined
	}
	os.Exit(m.Run())
}
