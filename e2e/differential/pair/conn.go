package pair

import (
	"fmt"
	"net/netip"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// Listener is the settings of a listener's HTTP connection manager that decide how its filters see a request.
type Listener struct {
	Name              string
	PathNormalization pathnorm.Options // Istio's pathNormalization
	// TrustedHops is xff_num_trusted_hops.
	TrustedHops int
	// UseRemoteAddress is use_remote_address: the peer is the client, but for trusted hops.
	UseRemoteAddress bool
	TLS              bool
	// Pipe is a Unix socket: then no address of the connection is known.
	UnixSocket bool
}

// Listeners are the HTTP listeners of the reference. Istio's waypoints have BASE and trust nobody (use_remote_address is
// false there, which in Envoy means that x-forwarded-for is believed).
var Listeners = []Listener{
	{Name: "none", PathNormalization: pathnorm.None},
	{Name: "base", PathNormalization: pathnorm.Base},
	{Name: "merge", PathNormalization: pathnorm.MergeSlashes, UseRemoteAddress: true},
	{Name: "decode", PathNormalization: pathnorm.DecodeAndMergeSlashes, UseRemoteAddress: true, TrustedHops: 1},
	{Name: "hops", PathNormalization: pathnorm.Base, TrustedHops: 1},
	{Name: "tls", PathNormalization: pathnorm.Base, TLS: true},
	{Name: "pipe", PathNormalization: pathnorm.Base, UseRemoteAddress: true, UnixSocket: true},
}

// Conn is a connection to one of the Listeners, or to the TCP listener.
type Conn struct {
	Listener *Listener // nil: TCP
	// Source and Destination are the addresses of the socket, on the loopback; the destination's port is the listener's. A Unix
	// socket has none.
	Source, Destination netip.Addr
	// ProxySource and ProxyDestination are what a PROXY header (version 2) says, both or neither.
	ProxySource, ProxyDestination netip.AddrPort
	// ServerName and Client are for TLS. A nil Client is one without a certificate.
	ServerName string
	Client     *authz.Peer
}

// Proxied reports whether the connection begins with a PROXY header.
func (c *Conn) HasProxyHeader() bool { return c.ProxySource.IsValid() }

func (c *Conn) String() string {
	name := "tcp"
	if c.Listener != nil {
		name = c.Listener.Name
	}
	s := fmt.Sprintf("listener %s from %v to %v", name, c.Source, c.Destination)
	if c.HasProxyHeader() {
		s += fmt.Sprintf(", PROXY from %v to %v", c.ProxySource, c.ProxyDestination)
	}
	if c.ServerName != "" || c.Client != nil {
		s += fmt.Sprintf(", TLS for %q by %+v", c.ServerName, c.Client)
	}
	return s
}

// peer is the address that the connection's remote end has for Envoy.
func (c *Conn) peerAddr() netip.Addr {
	if c.HasProxyHeader() {
		return c.ProxySource.Addr()
	}
	return c.Source
}

// destination is the local address that Envoy sees. listenPort is the listener's.
func (c *Conn) destination(listenPort uint16) netip.AddrPort {
	if c.HasProxyHeader() {
		return c.ProxyDestination
	}
	return netip.AddrPortFrom(c.Destination, listenPort)
}
