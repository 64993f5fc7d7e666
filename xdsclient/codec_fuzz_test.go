package xdsclient

import (
	"bytes"
	"testing"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// FuzzDecodeResponse verifies that decodeResponse accepts the same inputs as
// proto.Unmarshal and produces the same result.
func FuzzDecodeResponse(f *testing.F) {
	for _, r := range []*discoveryv3.DeltaDiscoveryResponse{
		responseWithResourceSizes(), responseWithResourceSizes(5), responseWithResourceSizes(0, 20, 3),
	} {
		raw, err := proto.Marshal(r)
		testutil.NoError(f, err)
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		want, got := &discoveryv3.DeltaDiscoveryResponse{}, &discoveryv3.DeltaDiscoveryResponse{}
		wantErr, err := proto.Unmarshal(raw, want), decodeResponse(bytes.Clone(raw[:len(raw)/2]), raw[len(raw)/2:], got)
		if (err == nil) != (wantErr == nil) {
			t.Fatalf("decodeResponse() = %v, want protobuf's %v", err, wantErr)
		}
		if err == nil && !proto.Equal(want, got) {
			t.Errorf("decodeResponse() = %v, want protobuf's %v", got, want)
		}
	})
}
