package guard

import (
	"net/netip"
	"testing"
)

// FuzzClientAddress verifies that nothing that a client writes in x-forwarded-for
// changes its address, whether it connects directly or through trusted proxies.
// A trusted client's own header must yield an address or an error.
func FuzzClientAddress(f *testing.F) {
	for _, s := range []string{"", ",", "10.0.0.9", "198.51.100.1:80, 10.0.0.9", "[::ffff:10.0.0.9]:1", "fe80::1%", `"`} {
		f.Add(s)
	}
	isTrusted := netip.MustParsePrefix("10.0.0.0/8").Contains
	client, proxy := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("10.0.0.1")
	f.Fuzz(func(t *testing.T, sent string) {
		check := func(peer netip.Addr, header ...string) {
			if got, err := ClientAddress(peer, header, isTrusted); err != nil || got != client {
				t.Errorf("ClientAddress(%v, %q) = %v, %v, want %v", peer, header, got, err, client)
			}
		}
		check(client, sent)
		check(proxy, sent+",192.0.2.1")
		check(proxy, sent, "192.0.2.1:4000, 10.0.0.2")
		if got, err := ClientAddress(proxy, []string{sent}, isTrusted); got.IsValid() != (err == nil) {
			t.Errorf("ClientAddress(%v, %q) = %v, %v, want an address or an error", proxy, sent, got, err)
		}
	})
}
