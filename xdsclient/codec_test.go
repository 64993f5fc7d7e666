package xdsclient

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func responseWithResourceSizes(sizes ...int) *discoveryv3.DeltaDiscoveryResponse {
	r := &discoveryv3.DeltaDiscoveryResponse{
		SystemVersionInfo: "7",
		TypeUrl:           TypeListener,
		Nonce:             "n",
		RemovedResources:  []string{"gone", "too"},
		ControlPlane:      nil,
	}
	for i, n := range sizes {
		r.Resources = append(r.Resources, &discoveryv3.Resource{
			Name:     string(rune('a' + i)),
			Version:  "v",
			Aliases:  []string{"x"},
			Ttl:      durationpb.New(3),
			Resource: &anypb.Any{TypeUrl: TypeListener, Value: bytes.Repeat([]byte{byte(i + 1)}, n)},
		})
	}
	return r
}

// TestDecodeResponseMatchesUnmarshal verifies that decodeResponse and
// proto.Unmarshal agree on valid and corrupted responses.
func TestDecodeResponseMatchesUnmarshal(t *testing.T) {
	var cases [][]byte
	for _, r := range []*discoveryv3.DeltaDiscoveryResponse{
		{}, responseWithResourceSizes(), responseWithResourceSizes(0), responseWithResourceSizes(3000),
		responseWithResourceSizes(10, 3000, 20), responseWithResourceSizes(3000, 3000),
		responseWithResourceSizes(1, 2, 3),
		{
			Resources: []*discoveryv3.Resource{
				{Name: "no resource at all, and yet the longest field of the message by far"},
			},
		},
	} {
		raw, err := proto.Marshal(r)
		testutil.NoError(t, err)
		cases = append(cases, raw)
		random := rand.New(rand.NewPCG(1, uint64(len(raw))))
		for range 400 {
			if len(raw) == 0 {
				break
			}
			b := slices.Clone(raw)
			i := random.IntN(min(len(b), 80))
			switch random.IntN(3) {
			case 0:
				b[i] ^= 1 << random.IntN(8)
			case 1:
				b = b[:random.IntN(len(b))]
			case 2:
				b = slices.Insert(b, i, b[i:min(len(b), i+12)]...)
			}
			cases = append(cases, b)
		}
	}
	// A field that occurs twice within a resource is merged.
	one, err := proto.Marshal(&discoveryv3.Resource{
		Name:     "m",
		Resource: &anypb.Any{TypeUrl: "t", Value: bytes.Repeat([]byte("v"), 999)},
	})
	testutil.NoError(t, err)
	other, err := proto.Marshal(&discoveryv3.Resource{Resource: &anypb.Any{TypeUrl: "u"}})
	testutil.NoError(t, err)
	cases = append(cases,
		protowire.AppendBytes(protowire.AppendTag(nil, responseResourcesField, protowire.BytesType),
			append(one, other...)))
	good := 0
	random := rand.New(rand.NewPCG(2, 2))
	for _, raw := range cases {
		want, got := &discoveryv3.DeltaDiscoveryResponse{}, &discoveryv3.DeltaDiscoveryResponse{}
		k := random.IntN(len(raw) + 1) // split the input into two buffers
		wantErr, err := proto.Unmarshal(raw, want), decodeResponse(raw[:k], raw[k:], got)
		if (err == nil) != (wantErr == nil) {
			t.Fatalf("decodeResponse(%x) = %v, want protobuf's %v", raw[:min(len(raw), 100)], err, wantErr)
		}
		if err != nil {
			continue
		}
		good++
		if !proto.Equal(want, got) {
			t.Fatalf("decodeResponse(%x) =\n%v\nwant protobuf's\n%v", raw[:min(len(raw), 100)], got, want)
		}
	}
	if good < 50 {
		t.Errorf("%d inputs decoded, want at least 50", good)
	}
}
