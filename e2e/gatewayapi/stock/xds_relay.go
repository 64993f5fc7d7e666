package main

import (
	"fmt"
	"math"
	"net"
	"os"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// startXDSRelay listens on the Unix socket listenSocket and relays xDS from
// agentSocket, with the Istio-only extensions removed. The relay runs until the
// process exits.
func startXDSRelay(listenSocket, agentSocket string) error {
	conn, err := grpc.NewClient("unix:"+agentSocket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return err
	}
	if err := os.RemoveAll(listenSocket); err != nil {
		return err
	}
	listener, err := net.Listen("unix", listenSocket)
	if err != nil {
		return err
	}
	server := grpc.NewServer(grpc.MaxRecvMsgSize(math.MaxInt32))
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(server,
		adsRelay{client: discoveryv3.NewAggregatedDiscoveryServiceClient(conn)})
	go func() {
		fmt.Fprintln(os.Stderr, "stock: relay:", server.Serve(listener))
		os.Exit(1)
	}()
	return nil
}

// An adsRelay is an ADS server that forwards Envoy's streams to Istio's
// pilot-agent. It supports only delta xDS, which pilot-agent's bootstrap
// configuration uses.
type adsRelay struct {
	discoveryv3.UnimplementedAggregatedDiscoveryServiceServer
	client discoveryv3.AggregatedDiscoveryServiceClient
}

func (a adsRelay) DeltaAggregatedResources(
	envoy discoveryv3.AggregatedDiscoveryService_DeltaAggregatedResourcesServer,
) error {
	istiod, err := a.client.DeltaAggregatedResources(envoy.Context())
	if err != nil {
		return err
	}
	go func() {
		for {
			request, err := envoy.Recv()
			if err != nil || istiod.Send(request) != nil {
				_ = istiod.CloseSend() // this also ends the receive loop below
				return
			}
		}
	}()
	for {
		response, err := istiod.Recv()
		if err != nil {
			return err
		}
		if err := stripIstioExtensions(response.ProtoReflect()); err != nil {
			return err
		}
		if err := envoy.Send(response); err != nil {
			return err
		}
	}
}
