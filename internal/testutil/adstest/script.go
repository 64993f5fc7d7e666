package adstest

import (
	"net"
	"testing"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A Stream is the server's end of a delta ADS stream.
type Stream = discoveryv3.AggregatedDiscoveryService_DeltaAggregatedResourcesServer

// A Script is an ADS service that is called for each delta stream.
type Script func(Stream) error

// DeltaAggregatedResources calls s.
func (s Script) DeltaAggregatedResources(stream Stream) error { return s(stream) }

// StreamAggregatedResources rejects the state-of-the-world protocol.
func (Script) StreamAggregatedResources(discoveryv3.AggregatedDiscoveryService_StreamAggregatedResourcesServer) error {
	return status.Error(codes.Unimplemented, "only delta ADS is supported")
}

// ServeScript serves script on a free loopback port until the test ends, and
// returns the address.
func ServeScript(t testing.TB, script Script, opts ...grpc.ServerOption) string {
	l := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	ServeScriptOn(t, l, script, opts...)
	return l.Addr().String()
}

// ServeScriptOn serves script on l until the test ends or stop is called.
func ServeScriptOn(t testing.TB, l net.Listener, script Script, opts ...grpc.ServerOption) (stop func()) {
	server := grpc.NewServer(opts...)
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(server, script)
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(l) // the result after Stop is irrelevant
	}()
	stop = func() {
		server.Stop()
		<-served
	}
	t.Cleanup(stop)
	return stop
}
