package wasm

import (
	"net"
	"net/netip"
	"testing"

	"google.golang.org/grpc"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// clusterWithNoGRPCMethods returns a cluster manager with one cluster, "a",
// whose gRPC server implements no methods.
func clusterWithNoGRPCMethods(t *testing.T) *cluster.Manager {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	server := grpc.NewServer()
	go func() { _ = server.Serve(l) }() // returns after Stop
	t.Cleanup(server.Stop)
	m := cluster.NewManager(cluster.Options{})
	t.Cleanup(m.Close)
	const many = 1 << 30
	addr := l.Addr().String()
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"a": {
		Name:     "a",
		Protocol: compiled.UpstreamHTTP2,
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: many,
			MaxPending:     many,
			MaxRequests:    many,
			MaxRetries:     many,
		},
		Endpoints: []*compiled.Endpoint{
			{
				Key:         addr,
				DisplayName: addr,
				Address:     netip.MustParseAddrPort(addr),
				Weight:      1,
				Hops:        []compiled.Hop{{Dial: addr}},
			},
		},
	}}})
	return m
}

// TestRejectedGRPCCallsAreCleanedUp verifies that a gRPC call ends and leaves
// no state behind if the service rejects it. Such a response has its status in
// the headers and no trailers.
func TestRejectedGRPCCallsAreCleanedUp(t *testing.T) {
	for name, call := range map[string]func(*moduleInstance, []uint64) abiStatus{
		"call": grpcCall, "stream": openGRPCStream,
	} {
		f := minimalPlugin(t, "a", nil)
		f.plugin.host.Clusters = clusterWithNoGRPCMethods(t)
		in := lockSoleInstance(t, f)
		// The cluster, the service and the method are all "a". The token is
		// written to address 8.
		got := call(in, []uint64{0, 1, 0, 1, 0, 1, 0, 0, 8, 0, 0, 8})
		in.unlock()
		if got != statusOK {
			t.Fatalf("%s: call status = %d, want statusOK", name, got)
		}
		testutil.WaitFor(t, "the "+name+" to finish", func() bool { return f.plugin.calloutsInFlight.Load() == 0 })
		if in = lockSoleInstance(t, f); len(in.grpcCalls) > 0 {
			t.Errorf("%s: the rejected gRPC call is still tracked, want it removed", name)
		}
		in.unlock()
	}
}
