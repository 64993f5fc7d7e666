package config

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

// chainsField is the number of Listener.filter_chains.
var filterChainsField = fieldNumbers(&listenerv3.Listener{}, "filter_chains")[0]

// chainField is a filter chain as it stands in a serialised listener.
type rawChain struct {
	wireField []byte // with its tag and length
	prefixLen int    // how long these are
	// name is the hash of the chain's name, and good says that the chain is valid, once a Checker has been here.
	nameHash uint64
	valid    bool
	// invalid is what a Checker has against the chain, which then is refused by itself.
	validationErr error
}

func (c *rawChain) message() []byte { return c.wireField[c.prefixLen:] }

// splitListener takes the filter chains out of a serialised listener without decoding them: at 10,000 services one listener
// holds 10,000 chains, of which a push changes one. The listener is in parts of whole fields, and the chains stay where they are.
//
// old are the chains of the listener before, if there was one. A part that is the same memory as one of them is not even looked at.
func splitListener(message [][]byte, old []rawChain) (*listenerv3.Listener, []rawChain, error) {
	l := &listenerv3.Listener{}
	chains := make([]rawChain, 0, len(old)+1)
	for _, part := range message {
		// Mostly they come in the same order. Where some have gone, one of the next few is the same.
		k := slices.IndexFunc(old[:min(8, len(old))], func(c rawChain) bool { return sameMemory(c.wireField, part) })
		if k >= 0 {
			chains, old = append(chains, old[k]), old[k+1:]
			continue
		}
		rest, err := extractFields(part, filterChainsField, func(field, chain []byte) {
			chains = append(chains, rawChain{wireField: field, prefixLen: len(field) - len(chain)})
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

// nameField is the number of FilterChain.name.
var chainNameField = fieldNumbers(&listenerv3.FilterChain{}, "name")[0]

// chainName reads the name of a serialised chain.
func chainName(raw []byte) (name []byte) {
	_ = ForEachWireField(raw, func(f WireField) { // whoever decodes the chain says what is wrong with it
		if f.Number == chainNameField && f.Value != nil {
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

// listenerCut is a listener as a Checker has taken it apart, so that the compiler need not, nor the Checker for the next one.
type listenerParts struct {
	listener *listenerv3.Listener // without its chains; until it is compiled
	chains   []rawChain
}

// take returns the listener apart, from a Checker or anew. It is for the compiler, and only the first call is cheap: what is decoded
// shall not outlive the compilation.
func (r Resource) takeListener() (*listenerv3.Listener, []rawChain, error) {
	if r.splitListener != nil && r.splitListener.listener != nil {
		l := r.splitListener.listener
		r.splitListener.listener = nil
		return l, r.splitListener.chains, nil
	}
	l, chains, err := splitListener(r.rawParts(), nil)
	if err != nil {
		err = fmt.Errorf("not a valid Listener: %w", err)
	}
	return l, chains, err
}
