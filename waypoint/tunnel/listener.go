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
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// A listeningSocket is one address on which the server listens. It looks up the
// listener's configuration for each new connection, so a configuration push
// takes effect without reopening the socket.
type listeningSocket struct {
	server   *Server
	addr     netip.AddrPort
	listener net.Listener
	acceptor *hbone.Acceptor
	// lastListener is the most recent listener for the address. After the
	// listener has been removed, the remaining connections drain with this
	// configuration.
	lastListener atomic.Pointer[compiled.Listener]

	mu sync.Mutex
	// Of the HTTP filters for CONNECT requests.
	authzFiltersForCONNECT *recheck.Plan
	// When the non-RBAC filters last changed.
	guardsChangedAt time.Time
}

// SyncListeners opens and closes listening sockets to match the listeners in
// the given configuration. It returns an error if an address could not be
// bound.
//
// A listener whose certificate has not arrived is not bound yet; the method is
// called again when it arrives. Keeping the port closed is safer, because a
// client tries another endpoint after a refused connection, but loses a request
// after a failed handshake.
func (s *Server) SyncListeners(prog *compiled.Config) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	wanted := map[netip.AddrPort]*compiled.Listener{}
	for _, l := range prog.Listeners {
		for _, a := range l.Addresses {
			if wanted[a] == nil { // the first listener for an address wins
				wanted[a] = l
			}
		}
	}
	// Close removed addresses first, because they may conflict with new ones.
	// For example, 0.0.0.0 conflicts with every other address.
	for a, p := range s.ports {
		if wanted[a] == nil {
			_ = p.listener.Close() // open connections are not affected
			p.acceptor.Drain(hbone.DrainOptions{
				StreamGracePeriod:  s.DrainTime,
				NewConnGoAwayDelay: s.NewConnGoAwayDelay,
			})
			delete(s.ports, a)
		}
	}
	var failed error
	for a, l := range wanted {
		if s.ports[a] == nil && s.shouldBindListener(l) {
			if err := s.listenLocked(a); err != nil {
				failed = fmt.Errorf("listener %q: failed to listen on %s: %w", l.Name, a, err)
				continue
			}
		}
		if p := s.ports[a]; p != nil {
			p.lastListener.Store(l)
		}
	}
	return failed
}

// shouldBindListener reports whether l should be bound now. It returns false
// only while the listener is waiting for its certificates. A listener with
// unsupported configuration is bound, so that connecting clients get an error.
func (s *Server) shouldBindListener(l *compiled.Listener) bool {
	if l.ConfigErr != nil || l.TLS == nil {
		return true
	}
	ctx, err := s.TLSContexts.Server(l.TLS.Key, l.TLS.Context)
	return err != nil || ctx.CheckSecrets() == nil
}

// listenLocked binds the address a and starts accepting connections on it. The
// caller must hold s.mu.
func (s *Server) listenLocked(a netip.AddrPort) error {
	l, err := s.Listen(a)
	if err != nil {
		return err
	}
	p := &listeningSocket{server: s, addr: a, listener: l}
	p.acceptor = p.newAcceptor()
	s.ports[a] = p
	s.acceptors = append(s.acceptors, p.acceptor)
	s.Log.Info("listening", "address", l.Addr().String())
	go func() {
		if err := p.acceptor.Serve(context.Background(), l); err != nil {
			s.Log.Error("stopped accepting connections", "address", a.String(), "error", err)
		}
	}()
	return nil
}

// boundPorts returns the ports that are currently bound.
func (s *Server) boundPorts() []*listeningSocket {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.ports))
}

// IsListening reports whether all addresses of the listeners in prog are bound.
func (s *Server) IsListening(prog *compiled.Config) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(prog.Listeners, func(l *compiled.Listener) bool {
		return slices.ContainsFunc(l.Addresses, func(a netip.AddrPort) bool { return s.ports[a] == nil })
	})
}

// Addresses returns the addresses on which the server is listening.
func (s *Server) Addresses() (all []net.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.ports {
		all = append(all, p.listener.Addr())
	}
	return all
}

// Close closes all listening sockets and connections.
func (s *Server) Close() {
	s.mu.Lock()
	s.closed = true
	for _, p := range s.ports {
		_ = p.listener.Close() // the process is exiting
	}
	s.mu.Unlock()
	for _, a := range s.Acceptors() {
		a.Close()
	}
}

// Acceptors returns the acceptors of all ports. It includes those of closed
// ports, whose connections may still be draining.
func (s *Server) Acceptors() []*hbone.Acceptor {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.acceptors)
}

// Drain gracefully shuts down all HBONE connections. It does not wait for them.
func (s *Server) Drain(d hbone.DrainOptions) {
	for _, a := range s.Acceptors() {
		a.Drain(d)
	}
}

// ActiveStreams returns the number of open tunnels.
func (s *Server) ActiveStreams() (n int) {
	for _, a := range s.Acceptors() {
		n += a.ActiveStreams()
	}
	return n
}
