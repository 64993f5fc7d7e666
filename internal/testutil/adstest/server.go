// Package adstest provides the delta ADS servers of the tests and benchmarks.
//
// A [Server] serves a set of resources, and suits any test that only needs to
// configure a proxy. A [Script] controls each message, for tests of the
// protocol and its errors.
package adstest

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

type response = discoveryv3.DeltaDiscoveryResponse

// A Server is a plaintext delta ADS server for a set of resources. It responds
// to each new subscription, and sends updates in the order of the calls that
// made them. Except for Close and Restart, it is safe for concurrent use.
type Server struct {
	// NACKs receives the type URL and the error message of each NACK from a
	// proxy. A NACK is dropped if the channel is full.
	NACKs chan string

	addr       string
	grpcServer *grpc.Server

	mu         sync.Mutex
	byType     map[string]*resourceList
	proxies    map[*proxy]bool
	unanswered int // responses without an ACK or NACK, including queued ones
}

// A proxy is the state of one ADS stream. The server's mu guards it.
type proxy struct {
	lastAnswered map[string]string // nonces, by type URL
	stream       Stream
	subscribed   map[string]map[string]bool // by type URL and name, or "*"
	queue        []batch
	queued       chan struct{} // signals an addition to queue
}

// Start serves resources on addr until the server is closed.
func Start(addr string, resources ...*discoveryv3.Resource) (*Server, error) {
	s := &Server{
		NACKs:   make(chan string, 16),
		addr:    addr,
		byType:  map[string]*resourceList{},
		proxies: map[*proxy]bool{},
	}
	for _, r := range resources {
		s.StoreWithoutPush(r)
	}
	if err := s.Restart(); err != nil {
		return nil, err
	}
	return s, nil
}

// Restart makes a closed server listen on its address again. Start such a
// server on a port that no other test can take in the meantime.
func (s *Server) Restart() error {
	l, err := net.Listen("tcp", s.addr)
	if err != nil {
		return err
	}
	// The old streams can no longer acknowledge their responses.
	s.mu.Lock()
	clear(s.proxies)
	s.unanswered = 0
	s.mu.Unlock()
	// istiod accepts a keepalive ping every 15 seconds. gRPC's default of five
	// minutes would disconnect an idle waypoint, which sends one every 30 seconds.
	pings := grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 15 * time.Second})
	server := grpc.NewServer(pings, grpc.ForceServerCodecV2(newCodec()))
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(server, Script(s.serveStream))
	s.addr = l.Addr().String()
	s.grpcServer = server
	go func() { _ = server.Serve(l) }() // returns on Close
	return nil
}

// Address returns the address that the server listens on.
func (s *Server) Address() string { return s.addr }

// Close stops the server and closes its streams. It keeps the resources.
func (s *Server) Close() { s.grpcServer.Stop() }

// AllResponsesAcknowledged reports whether every response has been sent, and
// then ACKed or NACKed. If a stream ends before that, it returns false until
// [Server.Restart].
func (s *Server) AllResponsesAcknowledged() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.unanswered == 0
}

func (s *Server) serveStream(stream Stream) error {
	p := &proxy{
		stream:       stream,
		subscribed:   map[string]map[string]bool{},
		lastAnswered: map[string]string{},
		queued:       make(chan struct{}, 1),
	}
	s.mu.Lock()
	s.proxies[p] = true
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.proxies, p)
	}()
	ended := make(chan error, 1)
	go func() {
		for {
			req, err := stream.Recv()
			if err != nil {
				ended <- err
				return
			}
			s.handleRequest(p, req)
		}
	}()
	nonce := 1
	for {
		select {
		case err := <-ended:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		case <-p.queued:
		}
		s.mu.Lock()
		queue := p.queue
		p.queue = nil
		s.mu.Unlock()
		for _, b := range queue {
			if err := b.send(stream, nonce); err != nil {
				return err
			}
			nonce += len(b.responses)
		}
	}
}

// handleRequest records an ACK or NACK, and responds with the resources that
// req newly subscribes to.
func (s *Server) handleRequest(p *proxy, req *discoveryv3.DeltaDiscoveryRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.proxies[p] {
		return // the stream has ended
	}
	typeURL := req.GetTypeUrl()
	if detail := req.GetErrorDetail(); detail != nil {
		select {
		case s.NACKs <- typeURL + ": " + detail.GetMessage():
		default:
		}
	}
	// A proxy repeats the last nonce of a type when it revises its ACK or NACK.
	if nonce := req.GetResponseNonce(); nonce != "" && nonce != p.lastAnswered[typeURL] {
		p.lastAnswered[typeURL] = nonce
		s.unanswered--
	}
	names := req.GetResourceNamesSubscribe()
	if p.subscribed[typeURL] == nil {
		p.subscribed[typeURL] = map[string]bool{}
		if len(names) == 0 {
			names = []string{"*"} // implied in the first request of a type
		}
	}
	for _, name := range req.GetResourceNamesUnsubscribe() {
		delete(p.subscribed[typeURL], name)
	}
	if len(names) == 0 {
		return
	}
	resp := &response{TypeUrl: typeURL}
	list := s.listLocked(typeURL)
	for _, name := range names {
		p.subscribed[typeURL][name] = true
		if r := list.get(name); r != nil {
			resp.Resources = append(resp.Resources, r)
		}
	}
	if slices.Contains(names, "*") {
		resp.Resources = slices.Clone(list.resources)
	}
	s.enqueueLocked(p, batch{responses: []*response{resp}})
}

func (p *proxy) wants(typeURL, name string) bool {
	return p.subscribed[typeURL]["*"] || p.subscribed[typeURL][name]
}

func (s *Server) enqueueLocked(p *proxy, b batch) {
	s.unanswered += len(b.responses)
	p.queue = append(p.queue, b)
	select {
	case p.queued <- struct{}{}:
	default:
	}
}
