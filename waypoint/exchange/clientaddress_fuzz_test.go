package exchange

import (
	"net/netip"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// FuzzForwardedFor verifies that nothing that a client writes in
// X-Forwarded-For changes the address that trusted proxies append for it.
func FuzzForwardedFor(f *testing.F) {
	f.Add("10.0.0.9", "::1%a, ")
	f.Add("", `",`)
	client := netip.MustParseAddr("192.0.2.1")
	proxy := netip.MustParseAddr("10.0.0.1")
	detectors := []compiled.AddressDetector{
		{TrustedHops: 1},
		{TrustedRanges: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}},
	}
	f.Fuzz(func(t *testing.T, firstLine, secondLine string) {
		var fields header.Fields
		fields.Append("x-forwarded-for", firstLine)
		fields.Append("x-forwarded-for", secondLine+", "+client.String()+","+proxy.String())
		for i := range detectors {
			if got, ok := runAddressDetector(&detectors[i], &fields, proxy); !ok || got != client {
				t.Errorf("detector %d after %q and %q = %v, %v, want %v", i, firstLine, secondLine, got, ok, client)
			}
		}
	})
}
