package xdsclient

import (
	"cmp"
	"slices"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// machine is the delta xDS client as a state machine: no I/O, no clock, no goroutine, no lock. Its inputs are method calls,
// its outputs are the requests that ready returns and the updates that receive returns.
//
//	            connect ──────────────┐
//	                                  ▼
//	names, unsubscribe ──────► [ subscriptions ] ── ready ──► requests to send, in order
//	                                  ▲
//	response ── receive ──► Update ── finish(rejections)
//
// Between receive and finish the machine is busy with that response and ready returns nothing, so that the ACK leaves before
// the subscriptions that Apply made. All methods must be called under one lock, or from one goroutine.
type stateMachine struct {
	node            *corev3.Node
	subsByType      map[string]*subscription
	subsInPushOrder []*subscription // of types, by rank: the order of requests

	streamOpen  bool // a stream is open
	nodeSent    bool // on this stream; only its first request carries the node
	pendingAcks []*discoveryv3.DeltaDiscoveryRequest
	inflight    *inflightResponse
	clean       func(typeURL string, value []byte) []byte // Config.Clean

	warnings []string // what a log should say of the last inputs
}

// newMachine returns a machine that subscribes to all resources of the types in wildcard, and keeps only the SHA-256 of
// resources whose types are in digestOnly.
func newStateMachine(node *corev3.Node, wildcard, digestOnly []string) *stateMachine {
	m := &stateMachine{node: node, subsByType: make(map[string]*subscription)}
	for _, url := range wildcard {
		m.getOrCreateSubscription(url).wildcard = true
	}
	for _, url := range digestOnly {
		m.getOrCreateSubscription(url).digestOnly = true
	}
	return m
}

// subscription returns the type's state, new if need be.
func (m *stateMachine) getOrCreateSubscription(typeURL string) *subscription {
	s, ok := m.subsByType[typeURL]
	if !ok {
		s = newSubscription(typeURL)
		m.subsByType[typeURL] = s
		m.subsInPushOrder = append(m.subsInPushOrder, s)
		slices.SortFunc(m.subsInPushOrder, func(a, b *subscription) int {
			return cmp.Or(cmp.Compare(pushOrderIndex(a.typeURL), pushOrderIndex(b.typeURL)),
				strings.Compare(a.typeURL, b.typeURL))
		})
	}
	return s
}

// connect begins a new stream, on which everything has to be asked for again.
func (m *stateMachine) connect() {
	m.streamOpen, m.nodeSent, m.pendingAcks = true, false, nil
	for _, s := range m.subsInPushOrder {
		s.resetStreamState()
	}
}

// disconnect ends the stream. What is held stays in force.
func (m *stateMachine) disconnect() {
	m.streamOpen, m.pendingAcks = false, nil
}

// ready takes the requests that are to be sent now: first the answers to responses, in their order, then at most one request
// per type for what changed in its subscription (two where a name was dropped and wanted again, see subscription.requests).
func (m *stateMachine) takeRequests() []*discoveryv3.DeltaDiscoveryRequest {
	if !m.streamOpen || m.inflight != nil {
		return nil
	}
	out := m.pendingAcks
	m.pendingAcks = nil
	for _, s := range m.subsInPushOrder {
		out = append(out, s.takeRequests()...)
	}
	if len(out) > 0 && !m.nodeSent {
		out[0].Node, m.nodeSent = m.node, true
	}
	return out
}

// setNames makes names the whole subscription of a type.
func (m *stateMachine) setNames(typeURL string, names []string) {
	s := m.namedSubscription(typeURL)
	keep := make(map[string]bool, len(names))
	for _, n := range names {
		keep[n] = true
		m.addName(s, n)
	}
	for n := range s.wanted {
		if !keep[n] {
			s.remove(n)
		}
	}
}

// subscribe adds names to the subscription of a type.
func (m *stateMachine) subscribe(typeURL string, names []string) {
	s := m.namedSubscription(typeURL)
	for _, n := range names {
		m.addName(s, n)
	}
}

// unsubscribe takes names from the subscription of a type.
func (m *stateMachine) unsubscribe(typeURL string, names []string) {
	s := m.namedSubscription(typeURL)
	for _, n := range names {
		s.remove(n)
	}
}

// add subscribes one name, unless it is one that the protocol gives another meaning: names come from configuration, and a cluster
// called "*" must not subscribe to the endpoints of the whole mesh.
func (m *stateMachine) addName(s *subscription, name string) {
	if name == "" || name == "*" {
		m.warnf("%s: cannot subscribe to the resource name %q, which is the wildcard in delta xDS",
			ShortType(s.typeURL), name)
		return
	}
	s.add(name)
}

// named returns the state of a type that is subscribed by name. Naming resources of a wildcard type is a mistake in the program.
func (m *stateMachine) namedSubscription(typeURL string) *subscription {
	s := m.getOrCreateSubscription(typeURL)
	if s.wildcard {
		panic("xdsclient: " + typeURL + " has a wildcard subscription; its resources cannot be subscribed to by name")
	}
	return s
}
