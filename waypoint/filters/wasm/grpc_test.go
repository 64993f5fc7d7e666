package wasm

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// withoutServices returns one cluster, "a", whose gRPC server knows no method.
func emptyGRPCCluster(t *testing.T) *cluster.Manager {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	go func() { _ = server.Serve(l) }() // ends with Stop
	t.Cleanup(server.Stop)
	m := cluster.NewManager(cluster.Options{})
	t.Cleanup(m.Close)
	const many = 1 << 30
	addr := l.Addr().String()
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"a": {
		Name: "a", Protocol: compiled.UpstreamHTTP2, CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: many, MaxPending: many, MaxRequests: many, MaxRetries: many,
		},
		Endpoints: []*compiled.Endpoint{
			{
				Key: addr, DisplayName: addr, Address: netip.MustParseAddrPort(addr), Weight: 1,
				Hops: []compiled.Hop{{Dial: addr}},
			},
		},
	}}})
	return m
}

// A service that refuses a call has its status in its head, and sends no trailers. The call ends, and nothing is left of it.
func TestRejectedGRPCCallsAreCleanedUp(t *testing.T) {
	for name, call := range map[string]func(*instance, []uint64) abiStatus{"call": grpcCall, "stream": grpcStream} {
		f := minimalPlugin(t, "a", nil)
		f.plugin.host.Clusters = emptyGRPCCluster(t)
		in := lockOnlyInstance(t, f)
		got := call(in, []uint64{0, 1, 0, 1, 0, 1, 0, 0, 8, 0, 0, 8}) // cluster, service and method are "a"; the token goes to 8
		in.unlock()
		if got != statusOK {
			t.Fatalf("%s: status %d", name, got)
		}
		for end := time.Now().Add(time.Minute); f.plugin.callsInFlight.Load() > 0; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%s: it does not end", name)
			}
		}
		if in = lockOnlyInstance(t, f); len(in.grpcCalls) > 0 {
			t.Errorf("%s: it is over, and still known", name)
		}
		in.unlock()
	}
}
