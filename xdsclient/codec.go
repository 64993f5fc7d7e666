package xdsclient

import (
	"errors"
	"slices"
	"unicode/utf8"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// A pooledResponse is a response whose resource values point into the buffers
// that gRPC read it into. The values are valid only until release is called.
//
// With 10,000 services, adding one service makes istiod resend all clusters and
// a listener of 45 MB, almost all of it unchanged. The client therefore
// compares the data in place and copies only the new parts; see
// [Resource.storeSerializedMessage].
type pooledResponse struct {
	discoveryv3.DeltaDiscoveryResponse
	freeBuffers func()
}

// release returns the response's buffers to the pool. No slice of them may be
// used afterward.
func (r *pooledResponse) release() {
	r.Resources = nil
	r.freeBuffers()
}

// A zeroCopyProtoCodec wraps gRPC's protobuf codec and decodes a
// [pooledResponse] without copying its resource values.
type zeroCopyProtoCodec struct {
	encoding.CodecV2
	pool *framePool
}

func (c zeroCopyProtoCodec) Unmarshal(data mem.BufferSlice, v any) error {
	r, ok := v.(*pooledResponse)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	raw, last, free := c.pool.readMessage(data)
	r.freeBuffers = free
	err := decodeResponse(raw, last, &r.DeltaDiscoveryResponse)
	if err != nil {
		r.release()
	}
	return err
}

// The field numbers of DeltaDiscoveryResponse, Resource and Any that the
// decoder uses.
const (
	responseResourcesField = 2

	resourceVersionField = 1
	resourceAnyField     = 2
	resourceNameField    = 3

	anyTypeURLField = 1
	anyValueField   = 2
)

// decodeResponse decodes a serialized DeltaDiscoveryResponse into resp. The
// input is raw followed by last, which may be empty. To avoid copies, the
// resource values in resp point into raw where possible, so raw must stay
// unchanged while resp is in use.
func decodeResponse(raw, last []byte, resp *discoveryv3.DeltaDiscoveryResponse) error {
	// Copy the field that spans the two buffers.
	if len(last) > 0 {
		n := 0
		for size := 0; size >= 0; _, _, size = protowire.ConsumeField(raw[n:]) {
			n += size
		}
		raw, last = raw[:n], slices.Concat(raw[n:], last)
	}
	var rest []byte
	var resources []*discoveryv3.Resource
	typeURL := ""
	each := func(num protowire.Number, whole, value []byte) error {
		if num != responseResourcesField || value == nil {
			rest = append(rest, whole...)
			return nil
		}
		r := &discoveryv3.Resource{}
		resources = append(resources, r)
		if !decodeResourceFastPath(value, r, &typeURL) {
			proto.Reset(r)
			return proto.Unmarshal(value, r)
		}
		return nil
	}
	if err := errors.Join(forEachField(raw, each), forEachField(last, each)); err != nil {
		return err
	}
	if err := proto.Unmarshal(rest, resp); err != nil {
		return err
	}
	resp.Resources = resources
	return nil
}

// decodeResourceFastPath is a fast path that decodes the serialized discovery
// Resource raw into r, without copying the resource's value. It returns false
// if raw is malformed or has fields other than the name, version and value.
//
// To save allocations, *typeURL caches the type URL string of the previous
// resource, and is reused if this resource has the same type.
func decodeResourceFastPath(raw []byte, r *discoveryv3.Resource, typeURL *string) bool {
	err := forEachField(raw, func(num protowire.Number, _, v []byte) error {
		switch {
		case v == nil:
			return errNoFastPath
		case num == resourceNameField && utf8.Valid(v):
			r.Name = string(v)
		case num == resourceVersionField && utf8.Valid(v):
			r.Version = string(v)
		case num == resourceAnyField && r.Resource == nil:
			r.Resource = &anypb.Any{}
			return forEachField(v, func(num protowire.Number, _, v []byte) error {
				switch {
				case v == nil:
					return errNoFastPath
				case num == anyTypeURLField && utf8.Valid(v):
					if *typeURL != string(v) {
						*typeURL = string(v)
					}
					r.Resource.TypeUrl = *typeURL
				case num == anyValueField:
					r.Resource.Value = v[:len(v):len(v)]
				default:
					return errNoFastPath
				}
				return nil
			})
		default:
			return errNoFastPath
		}
		return nil
	})
	return err == nil
}

var errNoFastPath = errors.New("not a plain resource")

// forEachField calls f for each field of a serialized protobuf message. f
// receives the field number, the field's complete encoding including its tag,
// and the payload. The payload is nil only for fields that are not
// length-delimited.
func forEachField(raw []byte, f func(num protowire.Number, whole, value []byte) error) error {
	for len(raw) > 0 {
		num, typ, n := protowire.ConsumeTag(raw)
		if n < 0 {
			return protowire.ParseError(n)
		}
		m := protowire.ConsumeFieldValue(num, typ, raw[n:])
		if m < 0 {
			return protowire.ParseError(m)
		}
		var value []byte
		if typ == protowire.BytesType {
			value, _ = protowire.ConsumeBytes(raw[n:])
		}
		if err := f(num, raw[:n+m], value); err != nil {
			return err
		}
		raw = raw[n+m:]
	}
	return nil
}
