package cluster

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A PoolKey restricts the reuse of an upstream connection to requests for the
// same TLS server name or from the same client address. A request may use only
// a pooled connection whose PoolKey equals its own. For most
// clusters the PoolKey is nil, and all requests share connections.
type PoolKey struct {
	// ServerName is the host name that the client requested, in lowercase and
	// without a port.
	ServerName string
	// SendSNI specifies that ServerName is sent as the TLS server name.
	// VerifyServerName specifies that the server's certificate must match
	// ServerName.
	SendSNI, VerifyServerName bool
	// ClientAddr and LocalAddr are the remote and local addresses of the
	// downstream connection, which are sent in a PROXY protocol header.
	ClientAddr, LocalAddr netip.AddrPort
}

// RequestPoolKey returns the server name and client address that an upstream
// connection must have in order to carry the HTTP request q. It returns nil if
// all requests to the cluster share connections.
//
// The server name is the value of the header named by override_auto_sni_header
// if present, and otherwise the request's authority after route rewrites.
// client and local are the addresses of the downstream connection.
func (c *Cluster) RequestPoolKey(q *message.Head, client, local netip.AddrPort) *PoolKey {
	cfg := c.Config()
	if !cfg.NeedsDedicatedConns() {
		return nil
	}
	authority := q.Authority
	if cfg.SNIHeader != "" {
		if v, ok := q.JoinedHeaderValues(cfg.SNIHeader); ok && v != "" {
			authority = v
		}
	}
	return newConnPoolKey(cfg, authority, client, local)
}

// TCPPoolKey returns the TLS server name and client address to use for the
// upstream connection of a proxied TCP connection. It returns nil if the
// cluster needs neither.
//
// TCP has no Host header, so the server name is the Service's host name. Envoy
// neither sends nor verifies a server name in this case. With the system root
// CAs, Envoy therefore accepts any valid certificate.
func (c *Cluster) TCPPoolKey(client, local netip.AddrPort) *PoolKey {
	cfg := c.Config()
	if !cfg.NeedsDedicatedConns() {
		return nil
	}
	return newConnPoolKey(cfg, cfg.Service.Host, client, local)
}

func newConnPoolKey(cfg *compiled.Cluster, authority string, client, local netip.AddrPort) *PoolKey {
	k := &PoolKey{}
	if cfg.AutoSNI || cfg.AutoSANValidation {
		k.ServerName, _ = splitAuthority(authority)
		_, err := netip.ParseAddr(k.ServerName)
		// An IP is not a valid SNI (RFC 6066, 3).
		k.SendSNI = cfg.AutoSNI && k.ServerName != "" && err != nil
		k.VerifyServerName = cfg.AutoSANValidation
	}
	if cfg.SendsProxyHeader {
		k.ClientAddr = client
		k.LocalAddr = local
	}
	return k
}

// splitAuthority splits an authority into its host and port. The host is in
// lowercase and without IPv6 brackets. The port is empty if the authority has
// none.
func splitAuthority(authority string) (host, port string) {
	host = authority
	if end := strings.LastIndexByte(host, ']'); end > 0 && host[0] == '[' {
		host, port = host[1:end], strings.TrimPrefix(host[end+1:], ":")
	} else if i := strings.IndexByte(host, ':'); i >= 0 && strings.LastIndexByte(host, ':') == i {
		host, port = host[:i], host[i+1:]
	}
	return strings.ToLower(host), port
}

// clone returns a deep copy of k. An upstream connection must store a copy,
// because k points into the memory of a request and the connection outlives
// that request.
func (k *PoolKey) clone() *PoolKey {
	if k == nil {
		return nil
	}
	own := *k
	own.ServerName = strings.Clone(k.ServerName)
	return &own
}

// equalPoolKeys reports whether a and b have the same TLS server name settings
// and client addresses. If so, requests with these constraints may share an
// upstream connection.
func equalPoolKeys(a, b *PoolKey) bool {
	return a == b || (a != nil && b != nil && *a == *b)
}

// poolKey encodes the server name settings and client addresses in k as a
// connection pool key. Equal constraints have equal keys. The key is empty if k
// is nil.
func (k *PoolKey) poolKey() string {
	if k == nil {
		return ""
	}
	key := "|" + k.ServerName
	if k.SendSNI {
		key += "|sni"
	}
	if k.VerifyServerName {
		key += "|verified"
	}
	if k.ClientAddr.IsValid() {
		key += "|" + k.ClientAddr.String() + "|" + k.LocalAddr.String()
	}
	return key
}

// tlsOptions returns the options for a TLS handshake with the endpoint named
// hostname. They include the SNI to send and the name to expect in the
// certificate, if k requires them. k may be nil.
func (k *PoolKey) tlsOptions(hostname string) identity.ConnOptions {
	o := identity.ConnOptions{HostName: hostname}
	if k != nil && k.SendSNI {
		o.SNI = k.ServerName
	}
	if k != nil && k.VerifyServerName {
		o.ExpectedServerNames = []string{k.ServerName}
	}
	return o
}

// proxyProtocolV2Signature is the start of a version 2 PROXY protocol header.
const proxyProtocolV2Signature = "\r\n\r\n\x00\r\nQUIT\n"

// proxyProtocolHeader returns a PROXY protocol header of version v that
// contains the client and local addresses in k. If k is nil or lacks an
// address, the header contains no addresses. That is the case for connections
// that the proxy opens for itself. See HAProxy's "The PROXY protocol", sections
// 2.1 and 2.2.
func proxyProtocolHeader(v compiled.ProxyProtocol, k *PoolKey) []byte {
	if k == nil || !k.ClientAddr.IsValid() || !k.LocalAddr.IsValid() {
		if v == compiled.ProxyV1 {
			return []byte("PROXY UNKNOWN\r\n")
		}
		return append([]byte(proxyProtocolV2Signature), 0x20, 0, 0, 0) // LOCAL, UNSPEC, length 0
	}
	from, to := k.ClientAddr.Addr().Unmap(), k.LocalAddr.Addr().Unmap()
	v4 := from.Is4() && to.Is4()
	if !v4 { // mixed families are both sent as IPv6
		from = netip.AddrFrom16(from.As16())
		to = netip.AddrFrom16(to.As16())
	}
	if v == compiled.ProxyV1 {
		family := "TCP6"
		if v4 {
			family = "TCP4"
		}
		return fmt.Appendf(nil, "PROXY %s %s %s %d %d\r\n", family, from.WithZone(""), to.WithZone(""),
			k.ClientAddr.Port(), k.LocalAddr.Port())
	}
	addresses := append(from.AsSlice(), to.AsSlice()...)
	addresses = binary.BigEndian.AppendUint16(addresses, k.ClientAddr.Port())
	addresses = binary.BigEndian.AppendUint16(addresses, k.LocalAddr.Port())
	family := byte(0x21) // IPv6, TCP
	if v4 {
		family = 0x11
	}
	// Version 2, PROXY command.
	header := append([]byte(proxyProtocolV2Signature), 0x21, family)
	header = binary.BigEndian.AppendUint16(header, uint16(len(addresses))) // the length is 12 or 36
	return append(header, addresses...)
}
