package gen

import (
	"net/netip"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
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
		URISANs: []string{sampleValuesByKind[kindPrincipal][6]},
		DNSSANs: []string{"web.example.com"},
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

func (g Generator) randomPort() uint16 { return pickRandom(g, samplePorts) }

// randomProxyProtocolAddr returns an address and port that are valid in a PROXY
// header, which means neither unspecified nor broadcast.
func (g Generator) randomProxyProtocolAddr(v6 bool) netip.AddrPort {
	broadcast := netip.AddrFrom4([4]byte{255, 255, 255, 255})
	for {
		if a := pickRandom(g, sampleAddrs); a.Is6() == v6 && !a.IsUnspecified() && a != broadcast {
			return netip.AddrPortFrom(a, g.randomPort())
		}
	}
}

// RandomConn returns a random connection to the listener l, or to the TCP
// listener if l is nil.
func (g Generator) RandomConn(l *pair.EnvoyListener) *pair.ConnSettings {
	c := &pair.ConnSettings{Listener: l}
	if l != nil && l.UnixSocket {
		return c
	}
	for {
		c.Source = pickRandom(g, loopbackAddrs)
		c.Destination = pickRandom(g, loopbackAddrs)
		if c.Source.Is6() == c.Destination.Is6() {
			break
		}
	}
	switch {
	case l != nil && l.TLS:
		if g.chanceOneIn(6) {
			c.ServerName = ""
		} else {
			c.ServerName = g.randomServerName()
		}
		if !g.chanceOneIn(4) {
			client := pickRandom(g, ClientCertIdentities)
			c.ClientCert = &client
		}
	case l == nil || g.chanceOneIn(2):
		v6 := g.chanceOneIn(3)
		c.ProxyProtocolSource = g.randomProxyProtocolAddr(v6)
		c.ProxyProtocolDestination = g.randomProxyProtocolAddr(v6)
	}
	return c
}

// randomServerName returns a name that a TLS client can send as SNI.
func (g Generator) randomServerName() string {
	return pickRandom(g, append(sampleValuesByKind[kindServerName], "b.example.com", "shop.example.co",
		"example.com.evil.example", "xample.com"))
}
