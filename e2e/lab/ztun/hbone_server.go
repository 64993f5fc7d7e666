package ztun

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// HBONEPort is the port on which HBONE connections are accepted.
const HBONEPort = 15008

// A Server terminates HBONE for one workload. It responds to a CONNECT as
// ztunnel does:
//
//   - 200 once the application has accepted the connection
//   - 400 if the request is not a CONNECT to an address of this workload
//   - 401 if the policies deny the client
//   - 503 if the application is unreachable
type Server struct {
	// IP is the workload's only IP address.
	IP       string
	Identity *Identity
	// ResolveService returns the HOST:PORT to connect to for a CONNECT whose
	// authority is a service name. Clients in another network use service names
	// because they do not know the local addresses. If it is nil, such requests
	// are rejected.
	ResolveService func(ctx context.Context, authority string) (address string, ok bool)
	// MeshConfig holds the policies. If it is nil, all clients are allowed.
	MeshConfig *MeshConfigStore
	// Dial connects to the application at address, an IP:port.
	Dial func(ctx context.Context, address string) (net.Conn, error)

	mu                   sync.Mutex
	seenClientIdentities []string
	conns                []*hbonepeer.Conn
}

// Serve accepts connections until listener is closed, and then closes them.
func (s *Server) Serve(listener net.Listener) error { return acceptLoop(listener, s.serveConn) }

// PeerIdentities returns the client identity of each tunnel that has been
// opened, including duplicates.
func (s *Server) PeerIdentities() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]string(nil), s.seenClientIdentities...)
}

func (s *Server) serveConn(ctx context.Context, raw net.Conn) {
	defer func() { _ = raw.Close() }()
	conn := tls.Server(raw, s.Identity.tlsConfig(""))
	if err := conn.HandshakeContext(ctx); err != nil {
		return // the client receives the TLS alert
	}
	client, _ := peerIdentityAndCert(conn)
	c, err := hbonepeer.NewServerConn(conn, func(st *hbonepeer.Stream, authority string) {
		s.serveTunnel(ctx, tunnelConn{hbonepeer.Tunnel{Stream: st}, authority}, client, remoteIP(raw))
	})
	if err != nil {
		return // the client disconnected
	}
	s.mu.Lock()
	s.conns = append(s.conns, c)
	s.mu.Unlock()
	<-c.Done()
	s.mu.Lock()
	s.conns = slices.DeleteFunc(s.conns, func(other *hbonepeer.Conn) bool { return other == c })
	s.mu.Unlock()
}

// Drain sends a GOAWAY on the open connections, as ztunnel does on SIGTERM.
func (s *Server) Drain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.conns {
		c.Drain()
	}
}

// resolveAuthority returns the application address for the authority of a
// CONNECT. It returns false if the authority does not refer to this workload.
func (s *Server) resolveAuthority(ctx context.Context, authority string) (string, bool) {
	host, _, err := net.SplitHostPort(authority)
	if err != nil || host == s.IP || s.ResolveService == nil {
		return authority, err == nil && host == s.IP
	}
	return s.ResolveService(ctx, authority)
}

func (s *Server) serveTunnel(ctx context.Context, st tunnelConn, client string, from netip.Addr) {
	address, ok := s.resolveAuthority(ctx, st.authority)
	if !ok {
		_ = st.Respond(http.StatusBadRequest) // the client may have disconnected
		return
	}
	release, err := s.authorizeTunnel(st, client, from, address)
	if err != nil {
		_ = st.Respond(http.StatusUnauthorized)
		return
	}
	defer release()
	application, err := s.Dial(ctx, address)
	if err != nil {
		_ = st.Respond(http.StatusServiceUnavailable)
		return
	}
	s.mu.Lock()
	s.seenClientIdentities = append(s.seenClientIdentities, client)
	s.mu.Unlock()
	ip, _ := netip.ParseAddr(s.IP) // an invalid address has no baggage
	_ = st.Respond(http.StatusOK, s.MeshConfig.baggage(ip)...)
	relay(application, st)
}

// authorizeTunnel evaluates the policies for a tunnel. An allowed tunnel is
// reset if a later policy change denies it.
func (s *Server) authorizeTunnel(
	st tunnelConn, client string, from netip.Addr, address string,
) (release func(), err error) {
	if s.MeshConfig == nil {
		return func() {}, nil
	}
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	return s.MeshConfig.AuthorizeAndWatchConn(ConnInfoForAuthz{strings.TrimPrefix(client, "spiffe://"), from, to}, st.Abort)
}

// relay copies data between application and st until both directions have
// ended, and then closes both.
func relay(application, st net.Conn) {
	if t, ok := st.(interface{ Relay(net.Conn) }); ok {
		t.Relay(application)
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		copyAndCloseWrite(application, st)
	}()
	copyAndCloseWrite(st, application)
	<-done
	_, _ = application.Close(), st.Close() // both directions have ended
}

// copyAndCloseWrite copies data in one direction until EOF or an error, and
// then half-closes the destination connection.
func copyAndCloseWrite(to, from net.Conn) {
	_, _ = io.Copy(to, from) // the other direction sees any failure
	if half, ok := to.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // the other direction sees any failure
	}
}
