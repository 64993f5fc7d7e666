package gen

import (
	"net/netip"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/differential/pair"
)

// sampleAddrs lists the addresses that both policies and connections draw from.
var sampleAddrs = mustParseAddrs(
	"127.0.0.1", "127.0.0.2", "127.1.2.3", "127.1.2.4", "127.255.255.254", "::1",
	"10.0.0.1", "10.0.0.2", "10.0.1.1", "10.1.0.1", "192.168.255.255", "0.0.0.0", "255.255.255.255",
	"2001:db8::1", "2001:db8::2", "2001:db8:0:1::", "fe80::1", "::", "::ffff:10.0.0.1", "64:ff9b::a00:1",
)

// loopbackAddrs is the subset of sampleAddrs that a local socket can use.
var loopbackAddrs = sampleAddrs[:6]

var samplePorts = []uint16{80, 8080, 443, 79, 81, 9000, 1, 65535, 0}

// ClientCertIdentities lists the identities of the client certificates that
// package reference issues. The last ones have only a subject and no SANs.
var ClientCertIdentities = []authz.Peer{
	{URISANs: []string{sampleValuesByKind[kindPrincipal][0]}},
	{URISANs: []string{sampleValuesByKind[kindPrincipal][1], sampleValuesByKind[kindPrincipal][3]}},
	{
		URISANs: []string{sampleValuesByKind[kindPrincipal][6]}, DNSSANs: []string{"web.example.com"},
		Subject: "CN=web,O=shop",
	},
	{DNSSANs: []string{"web.example.com", "api.example.com"}},
	{Subject: "CN=web,O=shop"},
	{Subject: "CN=api"},
}

func mustParseAddrs(list ...string) []netip.Addr {
	var all []netip.Addr
	for _, s := range list {
		all = append(all, netip.MustParseAddr(s))
	}
	return all
}

func (w Generator) randomPort() uint16 { return pickRandom(w, samplePorts) }

// randomProxyProtocolAddr returns an address and port that are valid in a PROXY
// header, which means neither unspecified nor broadcast.
func (w Generator) randomProxyProtocolAddr(v6 bool) netip.AddrPort {
	broadcast := netip.AddrFrom4([4]byte{255, 255, 255, 255})
	for {
		if a := pickRandom(w, sampleAddrs); a.Is6() == v6 && !a.IsUnspecified() && a != broadcast {
			return netip.AddrPortFrom(a, w.randomPort())
		}
	}
}

// RandomConn returns a random connection to the listener l, or to the TCP
// listener if l is nil.
func (w Generator) RandomConn(l *pair.EnvoyListener) *pair.ConnSettings {
	c := &pair.ConnSettings{Listener: l}
	if l != nil && l.UnixSocket {
		return c
	}
	for {
		c.Source, c.Destination = pickRandom(w, loopbackAddrs), pickRandom(w, loopbackAddrs)
		if c.Source.Is6() == c.Destination.Is6() {
			break
		}
	}
	switch {
	case l != nil && l.TLS:
		if w.chanceOneIn(6) {
			c.ServerName = ""
		} else {
			c.ServerName = w.randomServerName()
		}
		if !w.chanceOneIn(4) {
			client := pickRandom(w, ClientCertIdentities)
			c.ClientCert = &client
		}
	case l == nil || w.chanceOneIn(2):
		v6 := w.chanceOneIn(3)
		c.ProxyProtocolSource, c.ProxyProtocolDestination = w.randomProxyProtocolAddr(v6), w.randomProxyProtocolAddr(v6)
	}
	return c
}

// randomServerName returns a name that a TLS client can send as SNI.
func (w Generator) randomServerName() string {
	return pickRandom(w, append(sampleValuesByKind[kindServerName], "b.example.com", "shop.example.co",
		"example.com.evil.example", "xample.com"))
}
