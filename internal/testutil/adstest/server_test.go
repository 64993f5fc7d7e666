package adstest

import (
	"testing"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestRestartForgetsUnacknowledgedResponses(t *testing.T) {
	s := testutil.Must(Start("127.0.0.1:0"))
	defer s.Close()
	conn := testutil.Must(grpc.NewClient(s.Address(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer func() { _ = conn.Close() }()
	stream := testutil.Must(discoveryv3.NewAggregatedDiscoveryServiceClient(conn).DeltaAggregatedResources(t.Context()))
	testutil.NoError(t, stream.Send(&discoveryv3.DeltaDiscoveryRequest{TypeUrl: typeCluster}))
	testutil.Must(stream.Recv())

	s.Close()
	if s.AllResponsesAcknowledged() {
		t.Error("AllResponsesAcknowledged() without an ACK = true, want false")
	}
	s.addr = "127.0.0.1:0" // another test may have taken the port
	testutil.NoError(t, s.Restart())
	if !s.AllResponsesAcknowledged() {
		t.Error("AllResponsesAcknowledged() after Restart = false, want true")
	}
}
