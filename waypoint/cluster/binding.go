package cluster

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Binding is what a connection was made for, beside its endpoint. A request goes only on a connection with an equal Binding. Most
// clusters have none, which is nil: all requests share their connections.
type Binding struct {
	// Server is the name of the server that the client asked for, in lower case and without a port.
	ServerName string
	// SNI: Server is sent as the server name of TLS. Verify: the server's certificate has to have it.
	SendSNI, VerifyName bool
	// Client and Local are the two ends of the client's connection, for a PROXY header.
	Client, Local netip.AddrPort
}

// Bind returns the Binding of an HTTP request to the cluster. The name of the server is the request's authority, after rewrites of its
// route, or the value of override_auto_sni_header. client and local are the ends of the client's connection.
func (c *Cluster) BindRequest(q *message.Head, client, local netip.AddrPort) *Binding {
	cfg := c.Config()
	if !cfg.NeedsDedicatedConns() {
		return nil
	}
	authority := q.Authority
	if cfg.SNIHeader != "" {
		if v, ok := q.Joined(cfg.SNIHeader); ok && v != "" {
			authority = v
		}
	}
	return newBinding(cfg, authority, client, local)
}

// BindSession returns the Binding of a TCP session. It has no authority: the name of the server is that of the service. Envoy sends and
// verifies none, so that with the roots of the system anybody's certificate would do.
func (c *Cluster) BindSession(client, local netip.AddrPort) *Binding {
	cfg := c.Config()
	if !cfg.NeedsDedicatedConns() {
		return nil
	}
	return newBinding(cfg, cfg.Service.Host, client, local)
}

func newBinding(cfg *compiled.Cluster, authority string, client, local netip.AddrPort) *Binding {
	b := &Binding{}
	if cfg.AutoSNI || cfg.AutoSANValidation {
		b.ServerName, _ = splitAuthority(authority)
		_, err := netip.ParseAddr(b.ServerName)
		b.SendSNI = cfg.AutoSNI && b.ServerName != "" && err != nil // an address is no server name (RFC 6066, 3)
		b.VerifyName = cfg.AutoSANValidation
	}
	if cfg.SendsProxyHeader {
		b.Client, b.Local = client, local
	}
	return b
}

// splitAuthority returns the host of an authority in lower case, without the brackets of an IPv6 address, and its port, "" if it has none.
func splitAuthority(authority string) (host, port string) {
	host = authority
	if end := strings.LastIndexByte(host, ']'); end > 0 && host[0] == '[' {
		host, port = host[1:end], strings.TrimPrefix(host[end+1:], ":")
	} else if i := strings.IndexByte(host, ':'); i >= 0 && strings.LastIndexByte(host, ':') == i {
		host, port = host[:i], host[i+1:]
	}
	return strings.ToLower(host), port
}

// keep returns a copy for a connection, which lives longer than the request whose text b refers to.
func (b *Binding) clone() *Binding {
	if b == nil {
		return nil
	}
	own := *b
	own.ServerName = strings.Clone(b.ServerName)
	return &own
}

// same tells whether a connection that was made for a may carry a request with b.
func sameBinding(a, b *Binding) bool { return a == b || a != nil && b != nil && *a == *b }

// key is equal for equal Bindings, and empty for none.
func (b *Binding) poolKey() string {
	if b == nil {
		return ""
	}
	key := "|" + b.ServerName
	if b.SendSNI {
		key += "|sni"
	}
	if b.VerifyName {
		key += "|verified"
	}
	if b.Client.IsValid() {
		key += "|" + b.Client.String() + "|" + b.Local.String()
	}
	return key
}

// names are those that the TLS handshake with an endpoint is about.
func (b *Binding) tlsOptions(hostname string) identity.ConnectionOptions {
	o := identity.ConnectionOptions{HostName: hostname}
	if b != nil && b.SendSNI {
		o.SNI = b.ServerName
	}
	if b != nil && b.VerifyName {
		o.VerifyHosts = []string{b.ServerName}
	}
	return o
}

// proxySignature begins a PROXY header of version 2.
const proxyV2Signature = "\r\n\r\n\x00\r\nQUIT\n"

// proxyHeader is the PROXY header (HAProxy's "The PROXY protocol", 2.1 and 2.2) that tells an endpoint of the client's connection. Without
// a client, as on connections of this proxy's own, it says that the connection is the proxy's.
func proxyProtocolHeader(v compiled.ProxyProtocol, b *Binding) []byte {
	if b == nil || !b.Client.IsValid() || !b.Local.IsValid() {
		if v == compiled.ProxyV1 {
			return []byte("PROXY UNKNOWN\r\n")
		}
		return append([]byte(proxyV2Signature), 0x20, 0, 0, 0) // LOCAL, UNSPEC, nothing follows
	}
	from, to := b.Client.Addr().Unmap(), b.Local.Addr().Unmap()
	v4 := from.Is4() && to.Is4()
	if !v4 { // of two families both are written as IPv6
		from, to = netip.AddrFrom16(from.As16()), netip.AddrFrom16(to.As16())
	}
	if v == compiled.ProxyV1 {
		family := "TCP6"
		if v4 {
			family = "TCP4"
		}
		return fmt.Appendf(nil, "PROXY %s %s %s %d %d\r\n", family, from.WithZone(""), to.WithZone(""),
			b.Client.Port(), b.Local.Port())
	}
	addresses := append(from.AsSlice(), to.AsSlice()...)
	addresses = binary.BigEndian.AppendUint16(addresses, b.Client.Port())
	addresses = binary.BigEndian.AppendUint16(addresses, b.Local.Port())
	family := byte(0x21) // IPv6, TCP
	if v4 {
		family = 0x11
	}
	header := append([]byte(proxyV2Signature), 0x21, family)               // PROXY
	header = binary.BigEndian.AppendUint16(header, uint16(len(addresses))) //nolint:gosec // 12 or 36
	return append(header, addresses...)
}
