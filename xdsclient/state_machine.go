package xdsclient

import (
	"cmp"
	"slices"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// A stateMachine implements the client side of the delta xDS protocol, without
// I/O, clocks, goroutines or locks. The caller feeds it events through method
// calls. takePendingXDSRequests returns the requests to send, and
// receiveResponse returns the update to pass to the application.
//
//	connect, setNames, unsubscribe ──► [ subscriptions ] ── takePendingXDSRequests ──► requests
//	                                           ▲
//	response ── receiveResponse ──► Update ── finishResponse(rejections)
//
// The application may subscribe to more resources while it handles an update.
// The ACK must be sent before those subscriptions, so takePendingXDSRequests
// returns nothing between receiveResponse and finishResponse.
//
// All methods must be called under one lock or from one goroutine.
type stateMachine struct {
	node       *corev3.Node
	subsByType map[string]*subscription
	ordered    []*subscription // also the order of requests

	streamOpen       bool
	nodeSent         bool // only a stream's first request has the node
	pendingAcks      []*discoveryv3.DeltaDiscoveryRequest
	inflightResponse *responseBeingProcessed
	sanitizeResource func(typeURL string, value []byte) []byte // Config.Clean

	warnings []string // messages for the Client to log
}

// newStateMachine returns a delta xDS state machine that identifies itself as
// node. It subscribes to all resources of the type URLs in wildcard. For the
// type URLs in digestOnly, it caches a SHA-256 digest of each resource instead
// of the resource's bytes.
func newStateMachine(node *corev3.Node, wildcard, digestOnly []string) *stateMachine {
	m := &stateMachine{node: node, subsByType: make(map[string]*subscription)}
	for _, url := range wildcard {
		m.ensureSubscription(url).wildcard = true
	}
	for _, url := range digestOnly {
		m.ensureSubscription(url).hashesOnly = true
	}
	return m
}

// ensureSubscription returns the subscription for typeURL, and creates it if
// necessary.
func (m *stateMachine) ensureSubscription(typeURL string) *subscription {
	s, ok := m.subsByType[typeURL]
	if !ok {
		s = newSubscription(typeURL)
		m.subsByType[typeURL] = s
		m.ordered = append(m.ordered, s)
		slices.SortFunc(m.ordered, func(a, b *subscription) int {
			return cmp.Or(cmp.Compare(pushOrderIndex(a.typeURL), pushOrderIndex(b.typeURL)),
				strings.Compare(a.typeURL, b.typeURL))
		})
	}
	return s
}

// connect resets the per-stream state for a new stream, on which all
// subscriptions must be requested again.
func (m *stateMachine) connect() {
	m.streamOpen = true
	m.nodeSent = false
	m.pendingAcks = nil
	for _, s := range m.ordered {
		s.resetStreamState()
	}
}

// disconnect records that the stream has ended. The cached resources remain
// active.
func (m *stateMachine) disconnect() {
	m.streamOpen = false
	m.pendingAcks = nil
}

// takePendingXDSRequests returns the xDS requests that are ready to be sent,
// and marks them as sent. ACKs and NACKs are first, in the order in which the
// responses arrived. They are followed by one request for each resource type
// whose subscribed names have changed. If a name was unsubscribed and then
// subscribed again, its type gets two requests, one for each change.
func (m *stateMachine) takePendingXDSRequests() []*discoveryv3.DeltaDiscoveryRequest {
	if !m.streamOpen || m.inflightResponse != nil {
		return nil
	}
	out := m.pendingAcks
	m.pendingAcks = nil
	for _, s := range m.ordered {
		out = append(out, s.takePendingXDSRequests()...)
	}
	if len(out) > 0 && !m.nodeSent {
		out[0].Node = m.node
		m.nodeSent = true
	}
	return out
}

// setNames replaces the set of subscribed names for typeURL with names.
func (m *stateMachine) setNames(typeURL string, names []string) {
	s := m.namedSubscription(typeURL)
	keep := make(map[string]bool, len(names))
	for _, n := range names {
		keep[n] = true
		m.addName(s, n)
	}
	for n := range s.wantedNames {
		if !keep[n] {
			s.remove(n)
		}
	}
}

// subscribe adds names to the subscription for typeURL.
func (m *stateMachine) subscribe(typeURL string, names []string) {
	s := m.namedSubscription(typeURL)
	for _, n := range names {
		m.addName(s, n)
	}
}

// unsubscribe removes names from the subscription for typeURL.
func (m *stateMachine) unsubscribe(typeURL string, names []string) {
	s := m.namedSubscription(typeURL)
	for _, n := range names {
		s.remove(n)
	}
}

// addName adds the resource name to the subscription s. It rejects "" and "*"
// with a warning, because delta xDS treats them as a subscription to all
// resources. Names are taken from the configuration, so otherwise a cluster
// named "*" would subscribe the client to every endpoint in the mesh.
func (m *stateMachine) addName(s *subscription, name string) {
	if name == "" || name == "*" {
		m.warnf("%s: cannot subscribe to the resource name %q, which is the wildcard in delta xDS",
			ShortType(s.typeURL), name)
		return
	}
	s.add(name)
}

// namedSubscription returns the subscription for a type that is subscribed to
// by name. It panics for a wildcard type, because that is a programming error.
func (m *stateMachine) namedSubscription(typeURL string) *subscription {
	s := m.ensureSubscription(typeURL)
	if s.wildcard {
		panic("xdsclient: " + typeURL + " has a wildcard subscription; its resources cannot be subscribed to by name")
	}
	return s
}
