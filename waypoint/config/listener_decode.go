package config

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

// filterChainsFieldNumber is the protobuf field number of
// Listener.filter_chains.
var filterChainsFieldNumber = protoFieldNumbers(&listenerv3.Listener{}, "filter_chains")[0]

// A rawChain is one serialized filter chain within a serialized listener.
type rawChain struct {
	bytesWithProtobufTag []byte // includes the tag and length
	headerSize           int
	nameHash             uint64 // set by a Validator
}

func (c *rawChain) messageBytes() []byte {
	return c.bytesWithProtobufTag[c.headerSize:]
}

// decodeListenerExceptChains decodes a serialized Listener, but leaves its
// filter chains serialized and returns them separately, without copying. This
// saves work because one listener can hold 10,000 chains, one per Service, and
// a push usually changes only one.
//
// message is the listener's encoding, divided into slices at protobuf field
// boundaries. old holds the chains from the previous push, if any. If a slice
// of message is the same memory as an old chain, that chain is reused without
// reading the slice.
func decodeListenerExceptChains(message [][]byte, old []rawChain) (*listenerv3.Listener, []rawChain, error) {
	l := &listenerv3.Listener{}
	chains := make([]rawChain, 0, len(old)+1)
	for _, part := range message {
		// Chains usually keep their order. Look a few ahead, in case some were
		// removed.
		k := slices.IndexFunc(old[:min(8, len(old))], func(c rawChain) bool {
			return isSameByteSlice(c.bytesWithProtobufTag, part)
		})
		if k >= 0 {
			chains = append(chains, old[k])
			old = old[k+1:]
			continue
		}
		rest, err := extractProtoFields(part, filterChainsFieldNumber, func(field, chain []byte) {
			chains = append(chains,
				rawChain{bytesWithProtobufTag: field, headerSize: len(field) - len(chain)})
		})
		if err == nil {
			err = proto.UnmarshalOptions{Merge: true}.Unmarshal(rest, l)
		}
		if err != nil {
			return nil, nil, err
		}
	}
	return l, chains, nil
}

// chainNameFieldNumber is the protobuf field number of FilterChain.name.
var chainNameFieldNumber = protoFieldNumbers(&listenerv3.FilterChain{}, "name")[0]

// chainName returns the name of the serialized filter chain raw without
// decoding the rest.
func chainName(raw []byte) (name []byte) {
	_ = ForEachWireField(raw, func(f SerializedProtoField) { // errors are reported when decoding
		if f.Number == chainNameFieldNumber && f.Value != nil {
			name = f.Value
		}
	})
	return name
}

func decodeChain(raw []byte) (*listenerv3.FilterChain, error) {
	c := &listenerv3.FilterChain{}
	if err := proto.Unmarshal(raw, c); err != nil {
		return nil, fmt.Errorf("not a valid FilterChain: %w", err)
	}
	return c, nil
}

// A lazyDecodedListener is a Listener that is decoded except for its filter
// chains, which are kept in serialized form. A [Validator] creates it. The
// compiler reuses it, and so does the validator when the next update of the
// listener arrives.
type lazyDecodedListener struct {
	listener  *listenerv3.Listener // without chains; nil once compiled
	rawChains []rawChain
}

// decodeListenerExceptChains returns the Listener in r without its filter
// chains, and separately the filter chains in serialized form.
//
// If a [Validator] has already decoded the listener, the first call returns
// that copy. It also removes the copy from r, so that the memory can be freed
// after compilation. Later calls decode the resource again.
func (r Resource) decodeListenerExceptChains() (*listenerv3.Listener, []rawChain, error) {
	if r.lazyListener != nil && r.lazyListener.listener != nil {
		l := r.lazyListener.listener
		r.lazyListener.listener = nil
		return l, r.lazyListener.rawChains, nil
	}
	l, chains, err := decodeListenerExceptChains(r.serializedChunks(), nil)
	if err != nil {
		err = fmt.Errorf("not a valid Listener: %w", err)
	}
	return l, chains, err
}
