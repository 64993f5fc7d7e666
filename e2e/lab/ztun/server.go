package ztun

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
)

// HBONEPort is where tunnels are accepted.
const HBONEPort = 15008

// Server terminates HBONE for one workload. Its answers are ztunnel's: 200
// once the application has taken the connection, 400 for anything that is not
// a CONNECT to an address of this workload, 401 when the policies refuse the
// client, 503 when the application is not there.
type Server struct {
	// IP is the workload's only address, as text.
	IP       string
	Identity *Identity
	// Service returns where a CONNECT leads that names a service, as HOST:PORT: who comes from another network knows no addresses here. Nil knows
	// no service.
	ResolveService func(ctx context.Context, authority string) (address string, ok bool)
	// Directory has the policies. Nil: everybody may connect.
	Directory *Directory
	// Dial reaches the application; it is given IP:port.
	Dial func(ctx context.Context, address string) (net.Conn, error)

	mu    sync.Mutex
	peers []string
}

// Serve accepts connections until the listener is closed, then ends them.
func (s *Server) Serve(listener net.Listener) error { return acceptLoop(listener, s.serveConn) }

// Peers returns the identities that have opened tunnels, one entry for each.
func (s *Server) Peers() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]string(nil), s.peers...)
}

func (s *Server) serveConn(ctx context.Context, raw net.Conn) {
	defer func() { _ = raw.Close() }() // nothing to save
	conn := tls.Server(raw, s.Identity.tlsConfig(""))
	if err := conn.HandshakeContext(ctx); err != nil {
		return // the client has the alert
	}
	client, _ := peerOf(conn)
	c, err := hbonepeer.NewServerConn(conn, func(st *hbonepeer.Stream, authority string) {
		s.serveTunnel(ctx, tunnelConn{st, authority}, client, remoteIP(raw))
	})
	if err != nil {
		return // the client has gone
	}
	<-c.Done()
}

// address returns where the application listens that a CONNECT asks for.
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
		_ = st.Respond(http.StatusBadRequest) // the client may have gone; so below
		return
	}
	release, err := s.admit(st, client, from, address)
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
	s.peers = append(s.peers, client)
	s.mu.Unlock()
	_ = st.Respond(http.StatusOK)
	relay(application, st)
}

// admit asks the policies. A tunnel that they allow is reset when they no longer do.
func (s *Server) admit(st tunnelConn, client string, from netip.Addr, address string) (release func(), err error) {
	if s.Directory == nil {
		return func() {}, nil
	}
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	return s.Directory.Admit(Connection{strings.TrimPrefix(client, "spiffe://"), from, to}, func() {
		st.Reset(http2.ErrCodeCancel)
	})
}

// join hands on what comes from either side until both have ended, and closes them.
func relay(application, st net.Conn) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		copyAndCloseWrite(application, st)
	}()
	copyAndCloseWrite(st, application)
	<-done
	_, _ = application.Close(), st.Close() // both directions are over
}

// hand copies one direction to its end.
func copyAndCloseWrite(to, from net.Conn) {
	_, _ = io.Copy(to, from) // the other direction learns of a failure
	if half, ok := to.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // as above
	}
}
