package wds

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// A fakeIstiod serves workloads as istiod does. On the first stream it sends
// all of them. On the second it expects the client to report the current
// versions, and sends only a removal.
type fakeIstiod struct {
	discoveryv3.UnimplementedAggregatedDiscoveryServiceServer
	streamCount    int
	workloads      []*discoveryv3.Resource // the last is removed on the second stream
	protocolErrors chan string
}

func (fi *fakeIstiod) DeltaAggregatedResources(
	stream discoveryv3.AggregatedDiscoveryService_DeltaAggregatedResourcesServer,
) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	resp := &discoveryv3.DeltaDiscoveryResponse{TypeUrl: xdsclient.TypeWorkload, Nonce: "n", Resources: fi.workloads}
	fi.streamCount++
	if fi.streamCount == 2 {
		resp.Resources = nil
		for _, r := range fi.workloads {
			if first.GetInitialResourceVersions()[r.GetName()] != r.GetVersion() {
				fi.protocolErrors <- "the client does not hold " + r.GetName()
			}
		}
		resp.RemovedResources = []string{fi.workloads[len(fi.workloads)-1].GetName()}
	}
	if err := stream.Send(resp); err != nil {
		return err
	}
	ack, err := stream.Recv()
	if err != nil {
		return err
	}
	if fi.streamCount == 2 {
		<-stream.Context().Done()
	} else if got := ack.GetErrorDetail().GetMessage(); !strings.HasPrefix(got,
		"Error adding/updating workload(s) bad: ") {
		fi.protocolErrors <- "the first answer says " + got
	}
	return nil
}

// TestTableFollowsXDSStream runs a Table as the handler of a real client,
// connected to a gRPC server.
func TestTableFollowsXDSStream(t *testing.T) {
	resource := func(name, version string, value []byte) *discoveryv3.Resource {
		return &discoveryv3.Resource{
			Name:     name,
			Version:  version,
			Resource: &anypb.Any{TypeUrl: xdsclient.TypeWorkload, Value: value},
		}
	}
	server := &fakeIstiod{protocolErrors: make(chan string, 10)}
	for i, uid := range []string{"a", "b"} {
		server.workloads = append(server.workloads, resource(uid, "v1",
			encodeWorkload(t, map[string]any{"uid": uid, "addresses": [][]byte{{10, 0, 0, byte(i)}}})))
	}
	wanted := server.workloads
	server.workloads = append([]*discoveryv3.Resource{resource("bad", "", []byte{0x0a, 99})}, server.workloads...)

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	rpc := grpc.NewServer()
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(rpc, server)
	go func() { _ = rpc.Serve(l) }() // returns on Stop
	defer rpc.Stop()

	table := NewTable("")
	client, err := xdsclient.New(xdsclient.Config{
		Target:     l.Addr().String(),
		Plaintext:  true,
		Node:       &corev3.Node{Id: "n"},
		Wildcard:   []string{xdsclient.TypeWorkload},
		DigestOnly: []string{xdsclient.TypeWorkload},
		Backoff:    xdsclient.Backoff{Initial: time.Millisecond},
	}, table)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- client.Run(ctx) }()
	testutil.Eventually(t, "both responses", func() error {
		if client.Status().Responses < 2 || table.Len() != 1 {
			return fmt.Errorf("status %+v, %d workloads", client.Status(), table.Len())
		}
		return nil
	})
	if w := table.ByAddr(mustAddr("10.0.0.0")); w == nil || w.UID != wanted[0].GetName() {
		t.Errorf("ByAddr(10.0.0.0) = %v, want %v", w, wanted[0].GetName())
	}
	if w := table.ByAddr(mustAddr("10.0.0.1")); w != nil {
		t.Errorf("ByAddr(10.0.0.1) = %v, want nil", w)
	}
	cancel()
	if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	close(server.protocolErrors)
	for p := range server.protocolErrors {
		t.Errorf("the server detected a protocol error: %v", p)
	}
}
