package adstest

import (
	"maps"
	"slices"
	"strconv"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A batch holds responses that are sent back to back.
type batch struct {
	responses []*response
	encoded   [][]byte         // the responses without their nonces; nil until encode
	started   chan<- time.Time // if not nil, receives the time of the first byte
}

// newBatch returns one response for each run of resources of the same type,
// followed by the removals, which are listed by type URL.
func newBatch(resources []*discoveryv3.Resource, removed map[string][]string) batch {
	var b batch
	var last *response
	for _, r := range resources {
		if last.GetTypeUrl() != typeOf(r) {
			last = &response{TypeUrl: typeOf(r)}
			b.responses = append(b.responses, last)
		}
		last.Resources = append(last.Resources, r)
	}
	for _, typeURL := range slices.Sorted(maps.Keys(removed)) {
		if names := removed[typeURL]; len(names) > 0 {
			b.responses = append(b.responses, &response{TypeUrl: typeURL, RemovedResources: names})
		}
	}
	return b
}

// encode serializes the responses, unless that has been done.
func (b *batch) encode() {
	if b.encoded != nil {
		return
	}
	for _, r := range b.responses {
		b.encoded = append(b.encoded, testutil.Must(proto.Marshal(r)))
	}
}

// send serializes all responses, and then sends them.
func (b *batch) send(stream Stream, firstNonce int) error {
	b.encode()
	if b.started != nil {
		b.started <- time.Now()
	}
	for i, body := range b.encoded {
		// Concatenating two messages merges them, so the body is not copied.
		nonce := testutil.Must(proto.Marshal(&response{Nonce: strconv.Itoa(firstNonce + i)}))
		if err := stream.SendMsg(mem.BufferSlice{mem.SliceBuffer(body), mem.SliceBuffer(nonce)}); err != nil {
			return err
		}
	}
	return nil
}

// A codec is gRPC's protobuf codec, except that it passes serialized messages on.
type codec struct{ encoding.CodecV2 }

func newCodec() codec { return codec{encoding.GetCodecV2(grpcproto.Name)} }

func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	if encoded, ok := v.(mem.BufferSlice); ok {
		return encoded, nil
	}
	return c.CodecV2.Marshal(v)
}
