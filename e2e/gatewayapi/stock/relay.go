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

// relay serves on one socket what another one has, without what only Istio's Envoy knows. It goes on until the process ends.
func startXDSRelay(socket, from string) error {
	conn, err := grpc.NewClient("unix:"+from, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return err
	}
	if err := os.RemoveAll(socket); err != nil {
		return err
	}
	listener, err := net.Listen("unix", socket) //nolint:noctx // it does not wait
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

// ads speaks the incremental protocol alone, which is what the agent asks for.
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
				_ = istiod.CloseSend() // its answers end, and with them the stream below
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
