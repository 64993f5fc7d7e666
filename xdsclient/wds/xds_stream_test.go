package wds

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// TestTableFollowsXDSStream runs a Table as the handler of a real client,
// connected to a gRPC server.
func TestTableFollowsXDSStream(t *testing.T) {
	workloads := []*discoveryv3.Resource{adstest.PackBytes(xdsclient.TypeWorkload, "bad", []byte{0x0a, 99})}
	for i, uid := range []string{"a", "b"} {
		value := encodeWorkload(t, map[string]any{"uid": uid, "addresses": [][]byte{{10, 0, 0, byte(i)}}})
		r := adstest.PackBytes(xdsclient.TypeWorkload, uid, value)
		r.Version = "v1"
		workloads = append(workloads, r)
	}
	// Like istiod, send all workloads on the first stream, and only the changes
	// on the second. A failed Send or Recv fails the checks below.
	var streams atomic.Int32
	addr := adstest.ServeScript(t, func(s adstest.Stream) error {
		first, _ := s.Recv()
		resp := &discoveryv3.DeltaDiscoveryResponse{TypeUrl: xdsclient.TypeWorkload, Nonce: "n"}
		if streams.Add(1) == 1 {
			resp.Resources = workloads
			_ = s.Send(resp)
			nack, _ := s.Recv()
			const want = "Error adding/updating workload(s) bad: "
			if got := nack.GetErrorDetail().GetMessage(); !strings.HasPrefix(got, want) {
				t.Errorf("NACK = %q, want the prefix %q", got, want)
			}
			return nil
		}
		for _, r := range workloads {
			if got := first.GetInitialResourceVersions()[r.GetName()]; got != r.GetVersion() {
				t.Errorf("initial version of %s = %q, want %q", r.GetName(), got, r.GetVersion())
			}
		}
		resp.RemovedResources = []string{"b"}
		_ = s.Send(resp)
		<-s.Context().Done()
		return nil
	})

	table := NewTable("")
	client, err := xdsclient.New(xdsclient.Config{
		Target:     addr,
		Plaintext:  true,
		Node:       &corev3.Node{Id: "n"},
		Wildcard:   []string{xdsclient.TypeWorkload},
		DigestOnly: []string{xdsclient.TypeWorkload},
		Backoff:    xdsclient.Backoff{Initial: time.Millisecond},
	}, table)
	testutil.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- client.Run(ctx) }()
	testutil.Eventually(t, "both responses", func() error {
		if client.Status().Responses < 2 || table.Len() != 1 {
			return fmt.Errorf("status %+v, %d workloads", client.Status(), table.Len())
		}
		return nil
	})
	if w := table.ByAddr(mustAddr("10.0.0.0")); w == nil || w.UID != "a" {
		t.Errorf("ByAddr(10.0.0.0) = %v, want a", w)
	}
	if w := table.ByAddr(mustAddr("10.0.0.1")); w != nil {
		t.Errorf("ByAddr(10.0.0.1) = %v, want nil", w)
	}
	cancel()
	if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}
