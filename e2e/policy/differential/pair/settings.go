package pair

import (
	"fmt"
	"net/netip"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// An EnvoyListener holds the HTTP connection manager settings that determine
// how a listener's filters see a request.
type EnvoyListener struct {
	Name              string
	PathNormalization pathnorm.Options // Istio's pathNormalization
	// XFFTrustedHops is Envoy's xff_num_trusted_hops.
	XFFTrustedHops int
	// UseRemoteAddress is Envoy's use_remote_address. If it is true, the
	// connection's peer is the client, unless there are trusted hops.
	UseRemoteAddress bool
	TLS              bool
	// UnixSocket makes the listener use a Unix socket, so that the connection's
	// addresses are unknown.
	UnixSocket bool
}

// EnvoyListeners lists the HTTP listeners of the reference Envoy. Istio's
// waypoints use BASE normalization and no trusted hops. They leave
// use_remote_address false, which makes Envoy trust x-forwarded-for.
var EnvoyListeners = []EnvoyListener{
	{Name: "none", PathNormalization: pathnorm.None},
	{Name: "base", PathNormalization: pathnorm.Base},
	{Name: "merge", PathNormalization: pathnorm.MergeSlashes, UseRemoteAddress: true},
	{Name: "decode", PathNormalization: pathnorm.DecodeAndMergeSlashes, UseRemoteAddress: true, XFFTrustedHops: 1},
	{Name: "hops", PathNormalization: pathnorm.Base, XFFTrustedHops: 1},
	{Name: "tls", PathNormalization: pathnorm.Base, TLS: true},
	{Name: "pipe", PathNormalization: pathnorm.Base, UseRemoteAddress: true, UnixSocket: true},
}

// A ConnSettings describes a connection to one of [EnvoyListeners] or to the
// TCP listener.
type ConnSettings struct {
	Listener *EnvoyListener // nil for the TCP listener
	// Source and Destination are the loopback addresses of the socket. The
	// destination port is the listener's. Both are zero for a Unix socket.
	Source, Destination netip.Addr
	// ProxyProtocolSource and ProxyProtocolDestination are the addresses in a
	// version 2 PROXY header. Either both or neither are set.
	ProxyProtocolSource, ProxyProtocolDestination netip.AddrPort
	// ServerName is the SNI of a TLS connection. ClientCert describes the
	// client certificate, and is nil if there is none.
	ServerName string
	ClientCert *authz.Peer
}

// HasProxyProtocolHeader reports whether the connection begins with a PROXY
// header.
func (c *ConnSettings) HasProxyProtocolHeader() bool { return c.ProxyProtocolSource.IsValid() }

func (c *ConnSettings) String() string {
	name := "tcp"
	if c.Listener != nil {
		name = c.Listener.Name
	}
	s := fmt.Sprintf("listener %s from %v to %v", name, c.Source, c.Destination)
	if c.HasProxyProtocolHeader() {
		s += fmt.Sprintf(", PROXY from %v to %v", c.ProxyProtocolSource, c.ProxyProtocolDestination)
	}
	if c.ServerName != "" || c.ClientCert != nil {
		s += fmt.Sprintf(", TLS for %q by %+v", c.ServerName, c.ClientCert)
	}
	return s
}

// peerAddr returns the remote address of the connection as Envoy sees it.
func (c *ConnSettings) peerAddr() netip.Addr {
	if c.HasProxyProtocolHeader() {
		return c.ProxyProtocolSource.Addr()
	}
	return c.Source
}

// destination returns the local address of the connection as Envoy sees it.
// listenPort is the listener's port.
func (c *ConnSettings) destination(listenPort uint16) netip.AddrPort {
	if c.HasProxyProtocolHeader() {
		return c.ProxyProtocolDestination
	}
	return netip.AddrPortFrom(c.Destination, listenPort)
}
