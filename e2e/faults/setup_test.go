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

// start runs a waypoint on network.3, with one service whose pod is network.2, and returns when it is ready. Its standard output goes to stdout, or
// nil: to its log.
func startWaypoint(t *testing.T, binary, network string, stdout *os.File) proxyproc.Proxy {
	t.Helper()
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	id, err := ca.Issue("default", "waypoint")
	testutil.NoError(t, err)
	proxy, err := proxyproc.Waypoint(binary).Start(t.Context(), proxyproc.Setup{
		Config: testmesh.Config{
			Listen: netip.MustParseAddr(network + ".3"), VIP: netip.MustParseAddr("10.96.0.1"),
			Pod: netip.MustParseAddr(network + ".2"), Port: testmesh.HTTP,
		},
		Identity: id, RootPEM: ca.RootPEM, ClientAddr: netip.MustParseAddr(network + ".1"), Stdout: stdout,
		LogLevel: "debug",
	})
	testutil.NoError(t, err)
	t.Cleanup(func() {
		if err := proxy.Stop(); err != nil {
			t.Error(err)
		}
	})
	return proxy
}

// TestMain has the cells run all at the same time: they wait, and compute little.
func TestMain(m *testing.M) {
	flag.Parse()
	if err := flag.Set("test.parallel", "64"); err != nil {
		panic(err) // there is such a flag
	}
	os.Exit(m.Run())
}
