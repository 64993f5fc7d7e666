package tunnel

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/exchange"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
)

// An idleListener is a listener that never gets a connection.
type idleListener struct {
	addr   netip.AddrPort
	closed chan struct{}
	close  func()
}

func (l *idleListener) Accept() (net.Conn, error) {
	<-l.closed
	return nil, net.ErrClosed
}
func (l *idleListener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }
func (l *idleListener) Close() error {
	l.close()
	return nil
}

// A testServer is a Server that opens no sockets. It records when it would open
// and close them.
type testServer struct {
	*Server
	unbindableAddr string // an address that cannot be bound

	eventsMu sync.Mutex
	events   []string
}

func newTestServer(t *testing.T) *testServer {
	s := &testServer{}
	s.Server = New(Options{
		ActiveConfig: &atomic.Pointer[compiled.Config]{},
		HTTPProxy:    &exchange.Proxy{},
		Releaser:     &memory.Releaser{},
		Log:          slog.New(slog.DiscardHandler),
		Listen:       s.listen,
	})
	s.ActiveConfig.Store(&compiled.Config{})
	t.Cleanup(s.Close)
	return s
}

func (s *testServer) listen(a netip.AddrPort) (net.Listener, error) {
	if a.String() == s.unbindableAddr {
		return nil, errors.New("address in use")
	}
	s.recordEvent("open " + a.String())
	closed := make(chan struct{})
	return &idleListener{a, closed, sync.OnceFunc(func() {
		s.recordEvent("close " + a.String())
		close(closed)
	})}, nil
}

func (s *testServer) recordEvent(event string) {
	s.eventsMu.Lock()
	defer s.eventsMu.Unlock()
	s.events = append(s.events, event)
}

func (s *testServer) wantEvents(t *testing.T, want ...string) {
	t.Helper()
	s.eventsMu.Lock()
	defer s.eventsMu.Unlock()
	if !slices.Equal(s.events, want) {
		t.Errorf("events = %q, want %q", s.events, want)
	}
	s.events = nil
}

func (s *testServer) activateConfig(config *compiled.Config) error {
	s.ActiveConfig.Store(config)
	return s.SyncListeners(config)
}

// configWithListeners returns a Config with one listener for each address.
func configWithListeners(addresses ...string) *compiled.Config {
	config := &compiled.Config{}
	for _, a := range addresses {
		config.Listeners = append(config.Listeners, &compiled.Listener{
			Name:      a,
			Addresses: []netip.AddrPort{netip.MustParseAddrPort(a)},
			Chain:     &compiled.Chain{HTTP: &compiled.HTTPManager{}},
		})
	}
	return config
}

const hboneAddress, otherAddress = "127.0.0.1:15008", "0.0.0.0:15008"

// TestBindFollowsListeners verifies that the server opens and closes listening
// ports to match the configured listeners. A push that keeps a listener's
// address must leave the port open. A push that changes the address must close
// the old port before it opens the new one.
func TestBindFollowsListeners(t *testing.T) {
	s := newTestServer(t)
	testutil.NoError(t, s.activateConfig(configWithListeners(hboneAddress)))
	s.wantEvents(t, "open "+hboneAddress)
	testutil.NoError(t, s.activateConfig(configWithListeners(hboneAddress)))
	s.wantEvents(t)
	testutil.NoError(t, s.activateConfig(configWithListeners(otherAddress)))
	s.wantEvents(t, "close "+hboneAddress, "open "+otherAddress)
	s.Close()
	testutil.NoError(t, s.activateConfig(configWithListeners(hboneAddress)))
	s.wantEvents(t, "close "+otherAddress)
}

func TestBindRetriesFailedAddress(t *testing.T) {
	s, config := newTestServer(t), configWithListeners(hboneAddress, otherAddress)
	s.unbindableAddr = hboneAddress
	err := s.activateConfig(config)
	if err == nil || !strings.Contains(err.Error(), hboneAddress) {
		t.Errorf("activateConfig() = %v, want an error that names %s", err, hboneAddress)
	}
	if s.IsListening(config) {
		t.Error("IsListening() after a failed bind = true, want false")
	}
	s.wantEvents(t, "open "+otherAddress)
	s.unbindableAddr = ""
	if err := s.activateConfig(config); err != nil || !s.IsListening(config) {
		t.Errorf("error = %v, listening = %v; want both addresses bound", err, s.IsListening(config))
	}
}

// TestRemovedListenerDrainsWithLastConfig verifies that the open connections of
// a removed listener keep its most recent filter chain.
func TestRemovedListenerDrainsWithLastConfig(t *testing.T) {
	s, last := newTestServer(t), configWithListeners(hboneAddress)
	testutil.NoError(t, s.activateConfig(configWithListeners(hboneAddress)))
	testutil.NoError(t, s.activateConfig(last))
	p := s.boundPorts()[0]
	testutil.NoError(t, s.activateConfig(configWithListeners()))
	if p.ChainForNewRequest() != last.Listeners[0].Chain {
		t.Error("the port does not use the listener's last chain")
	}
}

func TestUnusableListenerFailsClosed(t *testing.T) {
	s := newTestServer(t)
	testutil.NoError(t, s.activateConfig(configWithListeners(hboneAddress)))
	p := s.boundPorts()[0]
	if _, err := p.tlsConfig(); err == nil || !strings.Contains(err.Error(), "requires mTLS") {
		t.Errorf("without a TLS context: error = %v, want one that requires mTLS", err)
	}
	next, unsupported := configWithListeners(hboneAddress), errors.New("unsupported")
	next.Listeners[0].ConfigErr = unsupported
	testutil.NoError(t, s.activateConfig(next))
	if _, err := p.tlsConfig(); !errors.Is(err, unsupported) {
		t.Errorf("with unsupported configuration: error = %v, want %v", err, unsupported)
	}
	if p.ChainForNewRequest() != nil {
		t.Error("open connections may still send CONNECT requests")
	}
}
