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

// received is a response whose values are parts of the memory that gRPC has read it into, until release. A waypoint of 10,000 services
// gets all of its clusters and a listener of 45 MB whenever one is added, and nearly all of that is as it was: it is looked at where it lies, and
// only what is new is copied ([Resource.keep]).
type pooledResponse struct {
	discoveryv3.DeltaDiscoveryResponse
	free func()
}

// release gives the memory back, after which nobody may have a part of it.
func (r *pooledResponse) release() {
	r.Resources = nil
	r.free()
}

// codec is gRPC's for protobufs, and knows how to read into a [received].
type zeroCopyCodec struct {
	encoding.CodecV2
	pool *framePool
}

func (c zeroCopyCodec) Unmarshal(data mem.BufferSlice, v any) error {
	r, ok := v.(*pooledResponse)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	raw, last, free := c.pool.readMessage(data)
	r.free = free
	err := decodeResponse(raw, last, &r.DeltaDiscoveryResponse)
	if err != nil {
		r.release()
	}
	return err
}

// The fields of DeltaDiscoveryResponse, Resource and Any that are read here.
const (
	resourcesField = 2

	versionField  = 1
	resourceField = 2
	nameField     = 3

	typeURLField = 1
	valueField   = 2
)

// decodeResponse decodes a response that begins with raw and ends with last. Values that are in raw as a whole stay parts of it.
func decodeResponse(raw, last []byte, resp *discoveryv3.DeltaDiscoveryResponse) error {
	if len(last) > 0 { // the field that begins in one and ends in the other is copied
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
		if num != resourcesField || value == nil {
			rest = append(rest, whole...)
			return nil
		}
		r := &discoveryv3.Resource{}
		resources = append(resources, r)
		if !decodeSimpleResource(value, r, &typeURL) {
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

// plain decodes a resource that has nothing but a name, a version and a value. It returns false for any other, and for what is not
// valid. Resources with the type URL of the one before share that string.
func decodeSimpleResource(raw []byte, r *discoveryv3.Resource, typeURL *string) bool {
	err := forEachField(raw, func(num protowire.Number, _, v []byte) error {
		switch {
		case v == nil:
			return errNotSimpleResource
		case num == nameField && utf8.Valid(v):
			r.Name = string(v)
		case num == versionField && utf8.Valid(v):
			r.Version = string(v)
		case num == resourceField && r.Resource == nil:
			r.Resource = &anypb.Any{}
			return forEachField(v, func(num protowire.Number, _, v []byte) error {
				switch {
				case v == nil:
					return errNotSimpleResource
				case num == typeURLField && utf8.Valid(v):
					if *typeURL != string(v) {
						*typeURL = string(v)
					}
					r.Resource.TypeUrl = *typeURL
				case num == valueField:
					r.Resource.Value = v[:len(v):len(v)]
				default:
					return errNotSimpleResource
				}
				return nil
			})
		default:
			return errNotSimpleResource
		}
		return nil
	})
	return err == nil
}

var errNotSimpleResource = errors.New("not a plain resource")

// fields calls f with each field of a message: all of it, and its value if that is length-delimited (never nil then).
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
