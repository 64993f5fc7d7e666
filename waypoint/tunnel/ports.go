package tunnel

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// port is one bound address. Which listener serves it is looked up for each connection, so that a push changes what new
// connections get without a gap in listening.
type port struct {
	server   *Server
	addr     netip.AddrPort
	listener net.Listener
	acceptor *hbone.Acceptor
	// last is the listener that the address had in the configuration before: when it has none any more, connections end by that one.
	lastListener atomic.Pointer[compiled.Listener]

	mu            sync.Mutex
	plan          *recheck.Plan // of the HTTP filters for CONNECT requests
	planChangedAt time.Time     // when the stages of plan last changed
}

// Bind makes the sockets those that the Program names; it returns what could not be bound. A listener whose certificate has not come yet
// is left for the next time, which its coming brings about: a client that nobody listens to tries another endpoint, one whose handshake
// fails has lost a request.
func (s *Server) Bind(prog *compiled.Config) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	wanted := map[netip.AddrPort]*compiled.Listener{}
	for _, l := range prog.Listeners {
		for _, a := range l.Addresses {
			if wanted[a] == nil { // of two, connections get the first
				wanted[a] = l
			}
		}
	}
	// An address that is gone may be in the way of a new one, as 0.0.0.0 is of every other: it is closed first.
	for a, p := range s.portsByAddr {
		if wanted[a] == nil {
			_ = p.listener.Close() // stops Accept; connections go on
			p.acceptor.Drain(hbone.DrainOptions{Grace: s.DrainTime, NewConnGrace: s.NewConnGrace})
			delete(s.portsByAddr, a)
		}
	}
	var failed error
	for a, l := range wanted {
		if s.portsByAddr[a] == nil && s.canServe(l) {
			if err := s.listenLocked(a); err != nil {
				failed = fmt.Errorf("listener %q: failed to listen on %s: %w", l.Name, a, err)
				continue
			}
		}
		if p := s.portsByAddr[a]; p != nil {
			p.lastListener.Store(l)
		}
	}
	return failed
}

// canServe tells whether a listener can finish handshakes. One that is refused never can, and says so to those who connect.
func (s *Server) canServe(l *compiled.Listener) bool {
	if l.ConfigErr != nil || l.TLS == nil {
		return true
	}
	ctx, err := s.TLSContexts.Server(l.TLS.Key, l.TLS.Context)
	return err != nil || ctx.Ready() == nil
}

// open is called with the lock held.
func (s *Server) listenLocked(a netip.AddrPort) error {
	l, err := s.Listen(a)
	if err != nil {
		return err
	}
	p := &port{server: s, addr: a, listener: l}
	p.acceptor = p.newAcceptor()
	s.portsByAddr[a], s.acceptors = p, append(s.acceptors, p.acceptor)
	s.Log.Info("listening", "address", l.Addr().String())
	go func() {
		if err := p.acceptor.Serve(context.Background(), l); err != nil {
			s.Log.Error("stopped accepting connections", "address", a.String(), "error", err)
		}
	}()
	return nil
}

// ports returns the ports that are bound.
func (s *Server) boundPorts() []*port {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.portsByAddr))
}

// IsOpen tells whether all addresses of the Program's listeners are bound.
func (s *Server) IsListening(prog *compiled.Config) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(prog.Listeners, func(l *compiled.Listener) bool {
		return slices.ContainsFunc(l.Addresses, func(a netip.AddrPort) bool { return s.portsByAddr[a] == nil })
	})
}

// Addresses returns where the listeners of the configuration in force are bound.
func (s *Server) Addresses() (all []net.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.portsByAddr {
		all = append(all, p.listener.Addr())
	}
	return all
}

// Close closes the sockets and ends all connections.
func (s *Server) Close() {
	s.mu.Lock()
	s.closed = true
	for _, p := range s.portsByAddr {
		_ = p.listener.Close() // the process ends: there is nobody to tell
	}
	s.mu.Unlock()
	for _, a := range s.Acceptors() {
		a.Close()
	}
}

// Acceptors returns what serves the HBONE connections, those of ports that are closed included: their connections go on for a while.
func (s *Server) Acceptors() []*hbone.Acceptor {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.acceptors)
}

// Drain ends all HBONE connections in good order.
func (s *Server) Drain(d hbone.DrainOptions) {
	for _, a := range s.Acceptors() {
		a.Drain(d)
	}
}

// Streams is the number of tunnels that are open.
func (s *Server) ActiveStreams() (n int) {
	for _, a := range s.Acceptors() {
		n += a.ActiveStreams()
	}
	return n
}
