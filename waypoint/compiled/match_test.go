package compiled

import (
	"net/netip"
	"testing"
)

func matchAnyProtocolToChain(name string) *ProtocolMatch {
	return &ProtocolMatch{Chain: &Chain{Name: name}}
}

// TestAddressTableLookup verifies that the longest prefix wins, that the first
// of two equal prefixes wins, and that an IPv4-mapped address equals its IPv4
// form.
func TestAddressTableLookup(t *testing.T) {
	r := NewAddressTable(0)
	for _, e := range []struct{ prefix, name string }{
		{"10.0.0.0/8", "eight"}, {"10.1.0.0/16", "sixteen"}, {"10.1.2.3/32", "single"}, {"10.1.2.3/32", "too late"},
		{"::ffff:10.9.9.9/128", "mapped"}, {"fd00::/8", "six"}, {"10.1.77.1/16", "too late"},
	} {
		r.Add(netip.MustParsePrefix(e.prefix), &PortMatch{AnyPort: matchAnyProtocolToChain(e.name)})
	}
	for addr, want := range map[string]string{
		"10.1.2.3": "single", "10.1.2.4": "sixteen", "10.2.0.1": "eight", "fd12::1": "six", "10.9.9.9": "mapped",
	} {
		m := r.Lookup(netip.MustParseAddr(addr))
		if m == nil || m.AnyPort.Chain.Name != want {
			t.Errorf("Lookup(%s) = %+v, want %s", addr, m, want)
		}
	}
	if m := r.Lookup(netip.MustParseAddr("192.0.2.1")); m != nil {
		t.Errorf("Lookup() of an unknown address = %+v, want nil", m)
	}
	var none *AddressTable
	if none.Lookup(netip.MustParseAddr("10.0.0.1")) != nil {
		t.Error("Lookup() in a nil table matched, want nil")
	}
}

// TestInternalListenerLookup verifies that ports are matched exactly and that
// the chain can depend on the sniffed protocol.
func TestInternalListenerLookup(t *testing.T) {
	l := &InternalListener{
		Addresses:             NewAddressTable(0),
		HTTPInspector:         true,
		HTTPInspectorDisabled: PortSet{{80, 81}, {443, 444}},
	}
	sniffed := &ProtocolMatch{HTTP11: &Chain{Name: "http"}, H2C: &Chain{Name: "http"}, Default: &Chain{Name: "tcp"}}
	l.Addresses.Add(netip.MustParsePrefix("10.96.0.1/32"), &PortMatch{
		Ports: map[uint16]*ProtocolMatch{80: matchAnyProtocolToChain("web"), 7000: sniffed},
	})
	l.Authorities = map[string]*PortMatch{"svc.test:80": {AnyPort: matchAnyProtocolToChain("by name")}}
	for _, c := range []struct {
		authority, local string
		protocol         SniffedProtocol
		want             string
	}{
		{"10.96.0.1:80", "10.96.0.1:80", NotSniffed, "web"},
		{"10.96.0.1:7000", "10.96.0.1:7000", HTTP11, "http"},
		{"10.96.0.1:7000", "10.96.0.1:7000", H2C, "http"},
		{"10.96.0.1:7000", "10.96.0.1:7000", HTTP10, "tcp"},
		{"10.96.0.1:7000", "10.96.0.1:7000", UnknownProtocol, "tcp"},
		{"svc.test:80", "10.96.0.1:80", NotSniffed, "by name"},
		{"10.96.0.1:81", "10.96.0.1:81", NotSniffed, ""},
		{"10.96.0.2:80", "10.96.0.2:80", NotSniffed, ""},
	} {
		got := ""
		if m := l.Lookup(c.authority, netip.MustParseAddrPort(c.local)); m != nil {
			if chain := m.ForProtocol(c.protocol); chain != nil {
				got = chain.Name
			}
		}
		if got != c.want {
			t.Errorf("Lookup(%s, %s, %d) = %q, want %q", c.authority, c.local, c.protocol, got, c.want)
		}
	}
	if l.Lookup("svc.other:80", netip.AddrPort{}) != nil {
		t.Error("Lookup() of an unknown name without an address matched, want nil")
	}
	for port, want := range map[uint16]bool{79: true, 80: false, 81: true, 443: false, 444: true} {
		if l.InspectsHTTP(port) != want {
			t.Errorf("InspectsHTTP(%d) = %v, want %v", port, !want, want)
		}
	}
}
